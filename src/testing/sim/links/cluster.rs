//! Models of a partition log and of committed offsets, for both clusters, and of the source cluster's limits and faults.

use std::collections::{BTreeMap, BTreeSet};

use dohle_base::types::{LeaderEpoch, TopicId, TopicPartition};
use dohle_controller::links::source::SourceTopic;
use dohle_links_logic::cutover::SourceEnd;
use dohle_links_logic::mirrored_commits::Commit;
use dohle_links_logic::reverse_resume::{LocalEntry, SourceRecord};
use uuid::Uuid;

pub(super) const TOPICS: [(&str, i32); 2] = [("a", 2), ("b", 1)];
pub(super) const REMOTE_LOG_METADATA: &str = "__remote_log_metadata";
pub(super) const GROUPS: [&str; 2] = ["g", "h"];
/// The source's `max.message.bytes` and `socket.request.max.bytes`.
pub(super) const MAX_BATCH_BYTES: usize = 1 << 20;
pub(super) const MAX_REQUEST_BYTES: usize = 2 << 20;

pub(super) fn partitions() -> Vec<TopicPartition> {
    let of_topic = |(name, count)| (0..count).map(move |index| TopicPartition::new(name, index));
    TOPICS.into_iter().flat_map(of_topic).collect()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Body {
    /// An offset that was deleted before it could be copied.
    Gap,
    /// A transactional record has a producer id and a sequence number.
    Data {
        value: u64,
        bytes: usize,
        transaction: Option<(i64, i32)>,
    },
    Marker {
        producer: i64,
        commits: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) body: Body,
    pub(super) epoch: i32,
    pub(super) time: u64,
    /// The record was first written on the destination cluster.
    pub(super) is_local: bool,
}

/// A record's index is its offset. Deleted records are kept for the producer state and the checks.
#[derive(Debug, Clone, Default)]
pub(super) struct Log {
    pub(super) records: Vec<Record>,
    pub(super) start: i64,
    pub(super) high_watermark: i64,
}

impl Log {
    pub(super) fn end(&self) -> i64 {
        self.records.len() as i64
    }

    pub(super) fn replicate(&mut self) {
        self.high_watermark = self.end();
    }

    pub(super) fn truncate(&mut self, end: i64) {
        self.records.truncate(end as usize);
        self.start = self.start.min(end);
        self.replicate();
    }

    /// The first offset of each producer's open transaction.
    pub(super) fn open_transactions(&self, below: i64) -> BTreeMap<i64, i64> {
        let mut open = BTreeMap::new();
        for (offset, record) in (0..below).zip(&self.records) {
            match record.body {
                Body::Data {
                    transaction: Some((producer, _)),
                    ..
                } => {
                    open.entry(producer).or_insert(offset);
                }
                Body::Marker { producer, .. } => {
                    open.remove(&producer);
                }
                _ => {}
            }
        }
        open
    }

    pub(super) fn ends(&self) -> SourceEnd {
        let open = self.open_transactions(self.high_watermark);
        SourceEnd {
            end: self.end(),
            stable: open.into_values().min().unwrap_or(self.high_watermark),
        }
    }

    /// The offset, value and size of each record that a `read_committed` consumer gets from `from` onward.
    pub(super) fn committed(&self, from: i64) -> Vec<(i64, u64, usize)> {
        let commits = |offset: i64, id: i64| {
            let mut later = self.records[offset as usize..].iter();
            later.find_map(|record| match record.body {
                Body::Marker { producer, commits } if producer == id => Some(commits),
                _ => None,
            })
        };
        let visible = |offset: i64| match self.records[offset as usize].body {
            Body::Data {
                value,
                bytes,
                transaction,
            } if transaction.is_none_or(|(id, _)| commits(offset, id) == Some(true)) => {
                Some((offset, value, bytes))
            }
            _ => None,
        };
        (from..self.ends().stable).filter_map(visible).collect()
    }

    pub(super) fn source_records(&self, from: i64) -> Vec<SourceRecord> {
        let records = self.committed(from.max(self.start)).into_iter();
        let records = records.map(|(offset, value, _)| SourceRecord {
            offset,
            is_copy: self.records[offset as usize].is_local,
            key: 0,
            contents: value,
        });
        records.collect()
    }

    pub(super) fn local_entries(&self, from: i64) -> Vec<LocalEntry> {
        let removed = (from < self.start).then_some(LocalEntry::Removed(from..self.start));
        let records = self.committed(from.max(self.start)).into_iter();
        let records = records.map(|(offset, contents, _)| LocalEntry::Record { offset, contents });
        removed.into_iter().chain(records).collect()
    }

    /// The latest leader epoch up to `epoch`, and the offset at which it ends.
    pub(super) fn end_of_epoch(&self, epoch: i32) -> (i32, i64) {
        let end = self.records.partition_point(|record| record.epoch <= epoch);
        let last = self.records[..end].last();
        (last.map_or(epoch, |record| record.epoch), end as i64)
    }
}

#[derive(Debug, Clone)]
pub(super) struct Stored {
    pub(super) commit: Commit,
    pub(super) time: u64,
}

pub(super) type GroupPartition = (&'static str, TopicPartition);
pub(super) type Offsets = BTreeMap<GroupPartition, Stored>;

#[derive(Debug, Default)]
pub(super) struct Source {
    pub(super) logs: BTreeMap<TopicPartition, Log>,
    pub(super) epochs: BTreeMap<TopicPartition, i32>,
    pub(super) offsets: Offsets,
    /// The offsets of the reverse link's group. They outlive the link.
    pub(super) checkpoints: BTreeMap<TopicPartition, Commit>,
    /// The groups that have members.
    pub(super) active: BTreeSet<&'static str>,
    pub(super) is_down: bool,
    /// Identifies the certificate authority. Clients need it in their trust store.
    pub(super) authority: u32,
    /// The throttle time of each fetch that returns records.
    pub(super) throttle_ms: i32,
}

impl Source {
    pub(super) fn new() -> Self {
        let all = || partitions().into_iter();
        Self {
            logs: all().map(|it| (it, Log::default())).collect(),
            epochs: all().map(|it| (it, 0)).collect(),
            ..Self::default()
        }
    }

    pub(super) fn topic_id(name: &str) -> TopicId {
        TopicId(Uuid::from_u128(u128::from(name.as_bytes()[0])))
    }

    pub(super) fn topics(&self) -> Vec<SourceTopic> {
        let all = TOPICS.into_iter().chain([(REMOTE_LOG_METADATA, 1)]);
        let topic = |(name, count): (&str, i32)| {
            let epoch = |index| self.epochs.get(&TopicPartition::new(name, index)).copied();
            let epochs = (0..count).map(|index| LeaderEpoch(epoch(index).unwrap_or(0)));
            SourceTopic {
                name: name.to_owned(),
                id: Self::topic_id(name),
                epochs: epochs.collect(),
                replicas: 3,
            }
        };
        all.map(topic).collect()
    }

    pub(super) fn append(
        &mut self,
        partition: &TopicPartition,
        body: Body,
        time: u64,
        is_local: bool,
    ) {
        let log = self.logs.get_mut(partition).unwrap();
        log.records.push(Record {
            body,
            epoch: self.epochs[partition],
            time,
            is_local,
        });
        log.replicate();
    }
}
