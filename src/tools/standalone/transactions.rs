//! Ends the open transactions of a recovered node that no coordinator will end. They would block `read_committed` consumers and compaction forever.
//!
//! The logs of `__transaction_state` may be missing, stale or strays, so each transaction is looked up in their records. It is committed only
//! if one of them has that decision.

use std::collections::HashMap;
use std::io;

use dohle_base::cold::ColdSort;
use dohle_base::types::{LeaderEpoch, NodeId, Offset, ProducerEpoch, ProducerId, TopicPartition};
use dohle_controller::MetadataImage;
use dohle_controller::records::ConfigResourceType;
use dohle_controller::topics::TRANSACTION_STATE;
use dohle_group::partition_for;
use dohle_log::{LogConfig, LogFolder, OpenError, PartitionLog, StoppedLogs};
use dohle_protocol::end_txn_marker::EndTxnMarker;
use dohle_txn::records::Record;
use dohle_txn::{TransactionMetadata, TransactionState};

use super::RecoveredNode;

/// A directory as it was found, and the partition that it becomes.
pub(super) type Adopted<'a> = (&'a LogFolder, &'a TopicPartition);

const FIND_HANGING: &str = "After the start, run `kafka-transactions.sh find-hanging`";

pub(super) fn unchecked(error: &dyn std::fmt::Display) -> String {
    format!("cannot check for open transactions: {error}. {FIND_HANGING}")
}

fn has_partition(image: &MetadataImage, folder: &LogFolder) -> bool {
    let TopicPartition { topic, partition } = &folder.name;
    !folder.is_stray
        && image.topic_id(topic) == Some(folder.topic_id)
        && image.partition(topic, *partition).is_some()
}

/// The first offset, the producer and the coordinator epoch of each, oldest first.
fn open_transactions(log: &PartitionLog) -> Vec<(Offset, (ProducerId, ProducerEpoch), i32)> {
    let producers = log.producers().entries().into_iter();
    let mut open: Vec<_> = producers
        .filter_map(|(id, entry)| {
            let first = entry.current_txn_first_offset?;
            Some((first, (id, entry.epoch), entry.coordinator_epoch.max(0)))
        })
        .collect();
    open.cold_sort();
    open
}

/// The contents of the logs of `__transaction_state`.
#[derive(Debug, Default)]
pub(super) struct KnownTransactions {
    /// Each with whether a coordinator will load it.
    incomplete: HashMap<ProducerId, Vec<(TransactionMetadata, bool)>>,
    /// Exceeds the ids that the coordinators will load.
    pub(super) next_producer_id: Option<ProducerId>,
}

impl KnownTransactions {
    /// Whether a coordinator will load this transaction's decision, and write the marker itself.
    fn is_ending(&self, (id, epoch): (ProducerId, ProducerEpoch), name: &TopicPartition) -> bool {
        let mut all = self.incomplete.get(&id).into_iter().flatten();
        all.any(|(known, is_loaded)| {
            *is_loaded
                && known.state.decision().is_some()
                && known.partitions.contains(name)
                && i32::from(known.epoch.0) - i32::from(epoch.0) == i32::from(known.bumps_epochs())
        })
    }

    /// Whether to commit an open transaction, or `None` to leave it to its coordinator. Coordinators know only a partition's `original` name.
    fn decide(
        &self,
        (id, epoch): (ProducerId, ProducerEpoch),
        original: &TopicPartition,
        is_renamed: bool,
    ) -> Option<bool> {
        let mut outcome = Some(false);
        let all = self.incomplete.get(&id).into_iter().flatten();
        for (known, is_loaded) in all.filter(|(known, _)| known.partitions.contains(original)) {
            let bumps = i32::from(known.epoch.0) - i32::from(epoch.0);
            match known.state {
                TransactionState::PrepareCommit if bumps == i32::from(known.bumps_epochs()) => {
                    return Some(true);
                }
                TransactionState::Ongoing if bumps == 0 && *is_loaded && !is_renamed => {
                    outcome = None
                }
                _ => {}
            }
        }
        outcome
    }
}

impl RecoveredNode {
    /// `image` includes the adopted partitions. Call this before their directories are renamed.
    pub(super) fn known_transactions(
        &self,
        image: &MetadataImage,
        adopted: &[Adopted<'_>],
    ) -> Result<KnownTransactions, OpenError> {
        let (mut known, topic) = (KnownTransactions::default(), image.topic(TRANSACTION_STATE));
        let count = topic.and_then(|topic| i32::try_from(topic.partition_count()).ok());
        for folder in self
            .folders
            .iter()
            .filter(|folder| &*folder.name.topic == TRANSACTION_STATE)
        {
            let is_used = match adopted.iter().find(|(other, _)| other.path == folder.path) {
                Some((_, name)) => **name == folder.name,
                None => !folder.is_stray && topic.is_some_and(|topic| topic.id == folder.topic_id),
            };
            let mut incomplete = HashMap::new();
            let read = self.logs.store_of(&folder.path).and_then(|store| {
                store.visit_records(folder, |key, value| {
                    if let Ok(Ok(record)) = Record::decode(key, value) {
                        let loaded = record.value.as_ref().filter(|_| is_used);
                        let next =
                            loaded.map(|value| ProducerId(value.producer_id.0.saturating_add(1)));
                        known.next_producer_id = known.next_producer_id.max(next);
                        match record.value.filter(|value| !value.state.is_over()) {
                            Some(value) => incomplete.insert(record.transactional_id, value),
                            None => incomplete.remove(&record.transactional_id),
                        };
                    }
                })
            });
            read.map_err(OpenError::at(&folder.path))?;
            for (id, value) in incomplete {
                let is_placed =
                    count.is_some_and(|count| partition_for(&id, count) == folder.name.partition.0);
                known
                    .incomplete
                    .entry(value.producer_id)
                    .or_default()
                    .push((value, is_used && is_placed));
            }
        }
        Ok(known)
    }

    /// The directories must have their new names. Returns a line for each transaction that was ended or may hang.
    pub(super) fn end_transactions(
        &self,
        image: &MetadataImage,
        adopted: &[Adopted<'_>],
        known: &KnownTransactions,
        has_other_coordinators: bool,
    ) -> Result<Vec<String>, OpenError> {
        let (logs, now, mut report) = (
            StoppedLogs::read(&self.logs)?,
            dohle_host::wall_clock(),
            Vec::new(),
        );
        for (folder, name) in adopted {
            let Some(state) = image.partition(&name.topic, name.partition) else {
                continue;
            };
            let tier = image
                .topic_id(&name.topic)
                .and_then(|id| image.tier((id, name.partition)));
            let tier_end = tier.filter(|head| !head.is_retired).map(|head| head.end());
            let is_adopted = !has_partition(&self.history.draft.image, folder);
            let obstacle = match has_other_coordinators {
                true => Some("its coordinator may be on another broker"),
                false => (tier_end.is_some() && !self.are_tiers_current)
                    .then_some("the bucket may have its marker"),
            };
            // No leader uses a skipped epoch. If another replica leads, this one therefore truncates the marker.
            let leader_epoch =
                LeaderEpoch(state.leader_epoch.0 - i32::from(state.replicas.len() > 1));
            let mut end_all = || -> io::Result<()> {
                let path = folder.path.with_file_name(name.to_string());
                let mut log = logs.open(&path, name, self.log_config(image, &name.topic))?;
                if tier_end > Some(log.log_end_offset()) {
                    // The log will restart at the end of the tier, without open transactions.
                    return Ok(());
                }
                for (first, producer, coordinator_epoch) in open_transactions(&log) {
                    let outcome = known.decide(producer, &folder.name, folder.name != **name);
                    let Some(committed) =
                        outcome.filter(|_| is_adopted || !known.is_ending(producer, name))
                    else {
                        continue;
                    };
                    if let Some(reason) = obstacle {
                        report.push(format!("{name}: kept the open transaction at offset {first}, because {reason}. {FIND_HANGING}"));
                        continue;
                    }
                    let marker = EndTxnMarker {
                        committed,
                        coordinator_epoch,
                    };
                    let marker = marker.to_batch(producer.0, producer.1, now);
                    logs.append_marker(&mut log, &marker, leader_epoch, now)?;
                    report.push(match committed {
                        true => format!("{name}: committed the open transaction at offset {first}, as its coordinator had decided"),
                        false => format!("{name}: aborted the open transaction at offset {first}, because no coordinator can complete it"),
                    });
                }
                Ok(())
            };
            if let Err(error) = end_all() {
                report.push(format!("{name}: {}", unchecked(&error)));
            }
        }
        Ok(report)
    }

    /// Whether a broker that may keep its disk has a replica of `__transaction_state`. The other voters are assumed to be lost.
    fn has_other_coordinators(&self, image: &MetadataImage) -> bool {
        let mut voters: Vec<NodeId> = self
            .history
            .voters
            .iter()
            .flat_map(|voters| voters.nodes())
            .collect();
        // The metadata is lost, or an earlier run has removed the other voters.
        if voters.len() <= 1 {
            voters.extend(
                self.config
                    .ensemble_voters
                    .iter()
                    .map(|voter| NodeId(voter.node)),
            );
        }
        voters.push(self.node);
        image.topic(TRANSACTION_STATE).is_some_and(|topic| {
            topic
                .partitions()
                .any(|(_, state)| state.replicas.iter().any(|node| !voters.contains(node)))
        })
    }

    /// The logs that `dohle standalone` adds to `image`.
    pub(super) fn adopted_logs(&self, image: &MetadataImage) -> Vec<Adopted<'_>> {
        self.folders
            .iter()
            .filter(|folder| {
                has_partition(image, folder) && !has_partition(&self.history.draft.image, folder)
            })
            .map(|folder| (folder, &folder.name))
            .collect()
    }

    /// Checks all replicas, because any of them may be older or newer than the replicas of `__transaction_state`. A mirror gets its markers from
    /// its source.
    pub(super) fn end_recovered_transactions(
        &self,
        image: &MetadataImage,
        known: &KnownTransactions,
    ) -> Result<Vec<String>, OpenError> {
        let has_transactions = image.topic(TRANSACTION_STATE).is_some() || self.history.has_loss();
        let is_checked = |folder: &&LogFolder| {
            let state = image.partition(&folder.name.topic, folder.name.partition);
            has_partition(image, folder)
                && state.is_some_and(|state| {
                    state.replicas.contains(&self.node) && !state.is_mirrored()
                })
                && (has_transactions || !has_partition(&self.history.draft.image, folder))
        };
        let folders = self.folders.iter().filter(is_checked);
        let logs: Vec<_> = folders.map(|folder| (folder, &folder.name)).collect();
        match logs.is_empty() {
            true => Ok(Vec::new()),
            false => self.end_transactions(image, &logs, known, self.has_other_coordinators(image)),
        }
    }

    pub(super) fn log_config(&self, image: &MetadataImage, topic: &str) -> LogConfig {
        let options = image.configs(ConfigResourceType::Topic, topic);
        LogConfig::from(&dohle_base::config::topic::resolve(&self.config, options))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use TransactionState::{Ongoing, PrepareAbort, PrepareCommit};
    use dohle_base::types::TimestampMs;

    #[test]
    fn only_the_record_of_the_same_transaction_prevents_an_abort() {
        let (id, name) = (ProducerId(7), TopicPartition::new("t", 0));
        // The log has epoch 5.
        for (state, client_version, epoch, is_loaded, is_renamed, expected) in [
            (Ongoing, 2, 5, true, false, None),
            (Ongoing, 2, 4, true, false, Some(false)),
            (Ongoing, 2, 5, false, false, Some(false)),
            (Ongoing, 2, 5, true, true, Some(false)),
            (PrepareCommit, 2, 6, false, true, Some(true)),
            (PrepareCommit, 2, 5, true, false, Some(false)),
            (PrepareCommit, 0, 5, true, false, Some(true)),
            (PrepareAbort, 2, 6, true, false, Some(false)),
        ] {
            let stored = TransactionMetadata {
                state,
                client_version,
                epoch: ProducerEpoch(epoch),
                partitions: [name.clone()].into(),
                ..TransactionMetadata::new(id, 1, TimestampMs(0))
            };
            let known = KnownTransactions {
                incomplete: [(id, vec![(stored, is_loaded)])].into(),
                next_producer_id: None,
            };
            let decide =
                |name: &TopicPartition| known.decide((id, ProducerEpoch(5)), name, is_renamed);
            assert_eq!(decide(&name), expected, "{known:?}");
            assert_eq!(decide(&TopicPartition::new("t", 1)), Some(false));
        }
    }
}
