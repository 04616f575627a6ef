//! Replays the records of Kafka's topic `__remote_log_metadata`.

use std::collections::BTreeMap;
use std::ops::Range;

use uuid::Uuid;

use super::Fields;
use crate::TierKey;
use dohle_base::cold::ColdSort;
use dohle_base::types::{LeaderEpoch, Offset, PartitionId, TimestampMs, TopicId};

pub const TOPIC: &str = "__remote_log_metadata";

const FRAME_VERSION: u32 = 1;
const SEGMENT_RECORD: u32 = 0;
const UPDATE_RECORD: u32 = 1;
const PARTITION_DELETE_RECORD: u32 = 2;
/// The tags in the custom metadata of Aiven's plugin.
const PREFIX_TAG: u32 = 1;
const PATH_TAG: u32 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SegmentState {
    CopyStarted,
    CopyFinished,
    DeleteStarted,
    DeleteFinished,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KafkaSegment {
    pub offsets: Range<Offset>,
    pub bytes: u64,
    /// The largest record timestamp, or the time of the last write if the records have no timestamps.
    pub max_timestamp: TimestampMs,
    /// Each leader epoch with its first offset, in order.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
    pub state: SegmentState,
    /// Whether the state has ever been `CopyFinished`.
    pub was_copied: bool,
    /// The key of the objects, without the prefix and the suffix.
    pub path: String,
    /// The plugin's `key.prefix` at the time of the upload, if the plugin recorded it.
    pub prefix: Option<String>,
}

impl KafkaSegment {
    /// The key of the objects without the suffix, relative to `url`. `default_prefix` is also relative to `url`, but a recorded prefix is relative
    /// to the root of the bucket.
    pub fn stem(&self, url: &str, default_prefix: &str) -> String {
        let prefix = self.prefix.as_deref().map_or(default_prefix, |prefix| {
            let mut slashes = prefix.rmatch_indices('/');
            let below_url = slashes.find_map(|(at, _)| {
                let directory = prefix.get(..at)?.trim_start_matches('/');
                let is_in_url = url.strip_suffix(directory)?.ends_with('/');
                prefix.get(at + 1..).filter(|_| is_in_url)
            });
            below_url.unwrap_or(prefix)
        });
        format!("{prefix}{}", self.path)
    }

    /// Reads the two fields with which both kinds of record end.
    fn update(&mut self, fields: &mut Fields<'_>) -> Option<()> {
        // The custom metadata of another plugin has another format.
        for (tag, mut value) in Fields(fields.compact()?).tags().unwrap_or_default() {
            match (tag, value.text()) {
                (PREFIX_TAG, Some(prefix)) => self.prefix = Some(prefix),
                (PATH_TAG, Some(path)) => self.path = path,
                _ => {}
            }
        }
        let state = match fields.u8()? {
            0 => SegmentState::CopyStarted,
            1 => SegmentState::CopyFinished,
            2 => SegmentState::DeleteStarted,
            3 => SegmentState::DeleteFinished,
            _ => return None,
        };
        self.state = self.state.max(state);
        self.was_copied |= state == SegmentState::CopyFinished;
        Some(())
    }
}

/// The segments of each partition, by their ids.
#[derive(Debug, Default)]
pub struct RemoteMetadata(BTreeMap<TierKey, BTreeMap<Uuid, KafkaSegment>>);

impl RemoteMetadata {
    /// Applies the value of a record. `None` if it is corrupt or has an unknown version.
    pub fn replay(&mut self, value: &[u8]) -> Option<()> {
        let mut fields = Fields(value);
        let kind = match (fields.varint()?, fields.varint()?, fields.varint()?) {
            // This record concerns a deleted topic, which is not imported.
            (FRAME_VERSION, PARTITION_DELETE_RECORD, _) => return Some(()),
            (FRAME_VERSION, kind @ (SEGMENT_RECORD | UPDATE_RECORD), 0) => kind,
            _ => return None,
        };
        let name = fields.text()?;
        let topic = TopicId(Uuid::from_bytes(fields.array()?));
        let partition = PartitionId(fields.i32()?);
        fields.tags()?;
        let id = Uuid::from_bytes(fields.array()?);
        fields.tags()?;
        let segments = self.0.entry((topic, partition)).or_default();
        if kind == UPDATE_RECORD {
            let (_broker, _event_time) = (fields.i32()?, fields.i64()?);
            return match segments.get_mut(&id) {
                Some(segment) => segment.update(&mut fields),
                None => Some(()),
            };
        }
        let (start, last, _broker) = (fields.i64()?, fields.i64()?, fields.i32()?);
        let (max_timestamp, _event_time) = (fields.i64()?, fields.i64()?);
        let mut epochs = Vec::new();
        for _ in 1..fields.varint()? {
            epochs.push((LeaderEpoch(fields.i32()?), Offset(fields.i64()?)));
            fields.tags()?;
        }
        epochs.cold_sort();
        let segment = KafkaSegment {
            offsets: Offset(start)..Offset(last.checked_add(1)?),
            bytes: u64::from(fields.u32()?),
            max_timestamp: TimestampMs(max_timestamp),
            epochs,
            state: SegmentState::CopyStarted,
            was_copied: false,
            path: format!("{name}-{topic}/{}/{start:020}-{}", partition.0, TopicId(id)),
            prefix: None,
        };
        segments.entry(id).or_insert(segment).update(&mut fields)
    }

    /// Removes and returns the segments of a partition.
    pub fn take(&mut self, key: TierKey) -> Vec<KafkaSegment> {
        let segments = self.0.remove(&key).unwrap_or_default();
        segments.into_values().collect()
    }
}
