//! Decides how a partition is rebuilt from its remote tier and its backup.
//!
//! Tiered segments stay in the bucket up to the backup's last stable offset. Later segments are downloaded into the local log, because they may end
//! within a transaction, and only the local log can abort it.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};

use super::catalog::Found;
use super::manifest::Manifest;
use super::{list_all, missing};
use crate::list::{self, ListEdit, Root, Segment};
use crate::objects::Objects;
use crate::{ErrorKind, ObjectId, TierError, TierHead, layout};
use dohle_base::types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, TimestampMs};
use dohle_protocol::end_txn_marker::EndTxnMarker;
use dohle_protocol::record_batch::{Batches, stored_prefix};

/// A former owner of the directory that is still running can never reach the restored revision, so it notices the takeover.
const SKIPPED_REVISIONS: u64 = 1 << 32;

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct PartitionPlan {
    /// The common start of the keys of the manifest's pieces.
    #[n(0)]
    pub prefix: String,
    #[n(1)]
    pub manifest: Option<Manifest>,
    /// The directory of the remote tier.
    #[n(2)]
    pub tier: Option<String>,
    /// The highest revision of any object in the remote tier.
    #[n(3)]
    pub revision: u64,
    #[n(4)]
    pub log_start: Offset,
    /// The segments of the restored tier.
    #[n(5)]
    pub remote: Vec<Segment>,
    /// The tiered segments with which the local log starts.
    #[n(6)]
    pub downloaded: Vec<Segment>,
    /// The segments without a `.log` object in the tier's directory. Only their tables can show whether they are adopted or lost.
    #[n(7)]
    pub without_log: Vec<Segment>,
    #[n(8)]
    pub warnings: Vec<String>,
}

async fn load_list(
    store: &impl Objects,
    directory: &str,
    id: ObjectId,
) -> Result<(Offset, Vec<Segment>), TierError> {
    let root = list::load_root(store, directory, id).await?;
    let mut segments = Vec::new();
    for page in &root.pages {
        segments.extend(list::load_page(store, directory, page.id).await?);
    }
    segments.extend(root.tail);
    Ok((root.start, segments))
}

/// `keys` is the sorted listing of `directory`.
fn check_segments(directory: &str, keys: &[String], segments: &[Segment]) -> Result<(), TierError> {
    let mut needed = segments.iter().flat_map(|one| {
        let [log, indexes, manifest] = layout::segment_keys(directory, one.start, one.id);
        // An adopted segment has only its table here.
        let is_own = keys.binary_search(&manifest).is_ok();
        [indexes].into_iter().chain(is_own.then_some(log))
    });
    let absent = needed.find(|key| keys.binary_search(key).is_err());
    absent.map_or(Ok(()), |key| Err(missing(&key)))
}

/// The ids of the roots, newest first, and the highest revision of any object.
fn roots(directory: &str, keys: &[String]) -> (Vec<ObjectId>, u64) {
    let id = |key: &String| Some(layout::parse(directory, key)?.id);
    let is_root = |key: &&String| key.trim_end_matches(".copy").ends_with(layout::ROOT);
    let mut roots: Vec<ObjectId> = keys.iter().filter(is_root).filter_map(id).collect();
    roots.sort_by_key(|id| std::cmp::Reverse(*id));
    roots.dedup();
    let revision = keys.iter().filter_map(id).map(|id| id.revision).max();
    (roots, revision.unwrap_or(0))
}

impl PartitionPlan {
    /// `tier` is the directory that the backup of the metadata names. Downloads no records.
    pub async fn load(
        store: &impl Objects,
        found: Found,
        tier: Option<String>,
    ) -> Result<Self, TierError> {
        let Found {
            prefix,
            manifest,
            skipped,
            warnings,
        } = found;
        if let (None, Some(error)) = (&manifest, skipped.first()) {
            return Err(error.clone());
        }
        let bounds = manifest.as_ref().map(|manifest| manifest.bounds.clone());
        let mut plan = Self {
            prefix,
            warnings,
            manifest,
            tier: bounds
                .as_ref()
                .and_then(|bounds| bounds.tier.clone())
                .or(tier),
            log_start: bounds
                .as_ref()
                .map_or(Offset::ZERO, |bounds| bounds.log_start),
            ..Self::default()
        };
        plan.warn_of(&skipped);
        plan.load_tier(store).await?;
        if let Some(start) = bounds.as_ref().map(|bounds| bounds.start) {
            plan.check_gap(start)?;
        }
        let stable = bounds.map_or(Offset::ZERO, |bounds| bounds.stable);
        let split = plan.remote.partition_point(|segment| segment.end <= stable);
        plan.downloaded = plan.remote.split_off(split);
        Ok(plan)
    }

    fn warn_of(&mut self, skipped: &[TierError]) {
        let warnings = skipped
            .iter()
            .map(|error| format!("{error}; using an earlier generation"));
        self.warnings.extend(warnings);
    }

    /// Uses the newest list whose objects all exist.
    async fn load_tier(&mut self, store: &impl Objects) -> Result<(), TierError> {
        let Some(directory) = self.tier.clone() else {
            return Ok(());
        };
        let keys = list_all(store, &directory).await?;
        let (ids, revision) = roots(&directory, &keys);
        self.revision = revision;
        if ids.is_empty() && keys.iter().any(|key| key.ends_with(layout::INDEXES)) {
            self.warnings.push(format!(
                "{directory} has segments but no segment list, so they are not restored; if the list-* objects were deleted, recover them first"
            ));
        }
        let mut skipped = Vec::new();
        for id in ids {
            let loaded =
                load_list(store, &directory, id)
                    .await
                    .and_then(|(start, mut segments)| {
                        let start = start.max(self.log_start);
                        segments.retain(|segment| segment.end > start);
                        check_segments(&directory, &keys, &segments).map(|()| (start, segments))
                    });
            match loaded {
                Ok(list) => {
                    (self.log_start, self.remote) = list;
                    let lacks_log = |one: &Segment| {
                        let log = layout::segment_key(&directory, one.start, one.id, layout::LOG);
                        keys.binary_search(&log).is_err()
                    };
                    self.without_log = self.remote.iter().copied().filter(lacks_log).collect();
                    self.warn_of(&skipped);
                    return Ok(());
                }
                Err(error) if error.is_loss() => skipped.push(error),
                Err(error) => return Err(error),
            }
        }
        skipped.into_iter().next().map_or(Ok(()), Err)
    }

    /// `start` is the offset from which the backup has the records.
    fn check_gap(&mut self, start: Offset) -> Result<(), TierError> {
        let (end, tier) = (self.local_start(), self.tier.as_deref().unwrap_or_default());
        if end >= start {
            return Ok(());
        }
        let gap = format!("the offsets from {end} to {start} are missing in {tier}");
        if !self.remote.is_empty() {
            return Err(TierError::new(ErrorKind::Missing, gap));
        }
        self.warnings.push(format!(
            "{gap}, so the partition starts at offset {start}; this is expected only if retention or DeleteRecords removed them after the backup"
        ));
        self.log_start = start;
        Ok(())
    }

    pub fn local_start(&self) -> Offset {
        self.remote.last().map_or(self.log_start, |last| last.end)
    }

    /// The offset after the last record of the restored log.
    pub fn end(&self) -> Offset {
        let tiered = self
            .downloaded
            .last()
            .map_or(self.local_start(), |last| last.end);
        let saved = self.manifest.as_ref().map(|manifest| manifest.bounds.end);
        saved.map_or(tiered, |saved| saved.max(tiered))
    }

    /// The size of the records that are downloaded into the local log.
    pub fn local_bytes(&self) -> u64 {
        let tiered = self
            .downloaded
            .last()
            .map_or(self.local_start(), |last| last.end);
        let pieces = self.manifest.iter().flat_map(Manifest::pieces);
        let pieces = pieces.filter(|piece| piece.end > tiered);
        let segments = self.downloaded.iter().map(|segment| segment.bytes);
        segments.chain(pieces.map(|piece| piece.bytes)).sum()
    }

    pub fn remote_bytes(&self) -> u64 {
        self.remote.iter().map(|segment| segment.bytes).sum()
    }

    /// Whether a download of this plan that has reached `offset` can take the remaining records from the plan `newer`.
    ///
    /// In a compacted topic, `newer` must still have the tombstones and markers that apply to the downloaded records. They are kept for `delete_retention_ms`.
    pub fn can_continue(&self, newer: &Self, offset: Offset, delete_retention_ms: i64) -> bool {
        let Some((old, new)) = self.manifest.as_ref().zip(newer.manifest.as_ref()) else {
            return false;
        };
        old.leader_epoch == new.leader_epoch
            && newer.log_start <= offset
            && newer.end() >= self.end()
            && new.time.0.saturating_sub(old.time.0) < delete_retention_ms
    }

    /// The segments of the tier that end at or before `end`, if the last one ends exactly there.
    pub fn segments_until(&self, end: Offset) -> Option<Vec<Segment>> {
        let all = self.remote.iter().chain(&self.downloaded);
        let segments: Vec<Segment> = all.filter(|one| one.start < end).copied().collect();
        segments
            .last()
            .is_none_or(|last| last.end == end)
            .then_some(segments)
    }

    pub fn last_epoch(&self) -> LeaderEpoch {
        let tiered = self
            .downloaded
            .last()
            .or(self.remote.last())
            .map(|last| last.last_epoch);
        let saved = self.manifest.as_ref().map(|manifest| manifest.leader_epoch);
        tiered.max(saved).unwrap_or(LeaderEpoch::UNKNOWN)
    }

    /// Puts the restored revision above those of earlier takeovers, which leave no object in an empty tier. `era` counts them.
    pub fn skip_takeovers(&mut self, era: u32) {
        self.revision += u64::from(era) * SKIPPED_REVISIONS;
    }

    /// Stores the list of the restored tier in `directory`, and returns its head. `segments` are in that directory: the copies of `remote`, or of its
    /// newest part if the rest has expired.
    pub async fn store_list(
        &self,
        store: &impl Objects,
        directory: String,
        segments: &[Segment],
        random: u64,
    ) -> Result<TierHead, TierError> {
        let first = segments
            .first()
            .map_or(self.local_start(), |first| first.start);
        let is_whole = self
            .remote
            .first()
            .is_none_or(|planned| planned.start >= first);
        let start = if is_whole {
            self.log_start
        } else {
            first.max(self.log_start)
        };
        let mut head = TierHead {
            directory,
            revision: self.revision + SKIPPED_REVISIONS,
            start,
            list: None,
            is_retired: false,
        };
        let root = Root {
            start,
            ..Root::default()
        };
        let mut edit = ListEdit::new(&head, root, random);
        for segment in segments {
            edit.append(*segment);
        }
        head.list = edit.store(store).await?.summary;
        head.revision += 1;
        Ok(head)
    }
}

/// Joins downloaded batches into one log, and tracks its open transactions.
#[derive(Debug)]
pub struct LogTail {
    pub end: Offset,
    pub epoch: LeaderEpoch,
    pub highest_producer: ProducerId,
    open: BTreeMap<ProducerId, ProducerEpoch>,
    /// The remaining pieces are from a leader whose log was replaced in an unclean election.
    has_diverged: bool,
    is_empty: bool,
}

impl LogTail {
    pub fn new(start: Offset) -> Self {
        Self {
            end: start,
            epoch: LeaderEpoch(0),
            highest_producer: ProducerId::NONE,
            open: BTreeMap::new(),
            has_diverged: false,
            is_empty: true,
        }
    }

    /// Returns the batches of `data` that continue the log. `data` has been verified.
    pub fn accept(&mut self, data: &[u8]) -> Vec<u8> {
        let mut accepted = Vec::with_capacity(data.len());
        for (header, batch) in Batches::new(data).map_while(Result::ok) {
            if header.next_offset() <= self.end {
                continue;
            }
            // DeleteRecords can start the log in the middle of its first batch.
            self.has_diverged |= !self.is_empty
                && (header.base_offset < self.end || header.leader_epoch < self.epoch);
            if self.has_diverged {
                break;
            }
            if header.is_control() {
                self.open.remove(&header.producer_id);
            } else if header.is_transactional() {
                self.open.insert(header.producer_id, header.producer_epoch);
            }
            self.highest_producer = self.highest_producer.max(header.producer_id);
            (self.end, self.epoch, self.is_empty) =
                (header.next_offset(), header.leader_epoch, false);
            accepted.extend_from_slice(batch);
        }
        accepted
    }

    /// Returns one abort marker for each open transaction.
    pub fn abort_open(&mut self, now: TimestampMs) -> Vec<Vec<u8>> {
        let mut markers = Vec::new();
        for (producer, epoch) in std::mem::take(&mut self.open) {
            let marker = EndTxnMarker {
                committed: false,
                coordinator_epoch: 0,
            };
            let mut batch = marker.to_batch(producer, epoch, now);
            let prefix = stored_prefix(&batch, self.end, self.epoch);
            batch
                .iter_mut()
                .zip(prefix)
                .for_each(|(byte, new)| *byte = new);
            self.end = self.end.plus(1);
            markers.push(batch);
        }
        markers
    }
}
