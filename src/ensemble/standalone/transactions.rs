//! Ends the open transactions of adopted logs that no coordinator will end. They would block `read_committed` consumers and compaction forever.
//!
//! The logs of `__transaction_state` may be missing, stale or strays, so each transaction is looked up in their records. It is committed only
//! if one of them has that decision.

use std::collections::HashMap;
use std::io;

use dohle_base::types::{ProducerEpoch, ProducerId, TopicPartition};
use dohle_controller::MetadataImage;
use dohle_controller::records::ConfigResourceType;
use dohle_controller::topics::TRANSACTION_STATE;
use dohle_group::partition_for;
use dohle_log::{LogConfig, LogFolder, OpenError, StoppedLogs};
use dohle_protocol::end_txn_marker::EndTxnMarker;
use dohle_txn::records::Record;
use dohle_txn::{TransactionMetadata, TransactionState};

use super::RecoveredNode;

/// A directory as it was found, and the partition that it becomes.
pub(super) type Adopted<'a> = (&'a LogFolder, &'a TopicPartition);

/// The incomplete transactions in the logs of `__transaction_state`, each with whether a coordinator will load it.
#[derive(Debug, Default)]
pub(super) struct KnownTransactions(HashMap<ProducerId, Vec<(TransactionMetadata, bool)>>);

impl KnownTransactions {
    /// Whether to commit an open transaction, or `None` to leave it to its coordinator. Coordinators know only a partition's `original` name.
    fn decide(
        &self,
        (id, epoch): (ProducerId, ProducerEpoch),
        original: &TopicPartition,
        is_renamed: bool,
    ) -> Option<bool> {
        let mut outcome = Some(false);
        let all = self.0.get(&id).into_iter().flatten();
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
                    .0
                    .entry(value.producer_id)
                    .or_default()
                    .push((value, is_used && is_placed));
            }
        }
        Ok(known)
    }

    /// The directories must have their new names. Returns a line for each transaction that was ended.
    pub(super) fn end_transactions(
        &self,
        image: &MetadataImage,
        adopted: &[Adopted<'_>],
        known: &KnownTransactions,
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
            let mut end_all = || -> io::Result<()> {
                let path = folder.path.with_file_name(name.to_string());
                let mut log = logs.open(&path, name, self.log_config(image, &name.topic))?;
                let producers = log.producers().entries().into_iter();
                let mut open: Vec<_> = producers
                    .filter_map(|(id, entry)| {
                        Some((
                            entry.current_txn_first_offset?,
                            id,
                            entry.epoch,
                            entry.coordinator_epoch.max(0),
                        ))
                    })
                    .collect();
                open.sort();
                for (first, id, epoch, coordinator_epoch) in open {
                    let Some(committed) =
                        known.decide((id, epoch), &folder.name, folder.name != **name)
                    else {
                        continue;
                    };
                    let marker = EndTxnMarker {
                        committed,
                        coordinator_epoch,
                    }
                    .to_batch(id, epoch, now);
                    logs.append_marker(&mut log, &marker, state.leader_epoch, now)?;
                    report.push(match committed {
                        true => format!("{name}: committed the open transaction at offset {first}, as its coordinator had decided"),
                        false => format!("{name}: aborted the open transaction at offset {first}, because no coordinator can complete it"),
                    });
                }
                Ok(())
            };
            if let Err(error) = end_all() {
                report.push(format!("{name}: cannot check for open transactions: {error}. After the start, run `kafka-transactions.sh find-hanging`"));
            }
        }
        Ok(report)
    }

    /// Handles the logs that `dohle standalone` adds to `image`. Does nothing if other brokers or a remote tier may know the outcome.
    pub(super) fn end_recovered_transactions(
        &self,
        image: &MetadataImage,
    ) -> Result<Vec<String>, OpenError> {
        let before = &self.history.draft.image;
        let is_adopted = |folder: &&LogFolder| {
            let (id, index) = (folder.topic_id, folder.name.partition);
            let is_in = |image: &MetadataImage| {
                image
                    .topic_by_id(id)
                    .is_some_and(|topic| topic.partition(index).is_some())
            };
            !folder.is_stray && is_in(image) && !is_in(before) && image.tier((id, index)).is_none()
        };
        let adopted: Vec<_> = self
            .folders
            .iter()
            .filter(is_adopted)
            .map(|folder| (folder, &folder.name))
            .collect();
        let mut coordinators = image
            .topic(TRANSACTION_STATE)
            .into_iter()
            .flat_map(|topic| topic.partitions());
        if adopted.is_empty()
            || coordinators.any(|(_, state)| state.replicas.iter().any(|node| *node != self.node))
        {
            return Ok(Vec::new());
        }
        self.end_transactions(image, &adopted, &self.known_transactions(image, &adopted)?)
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
            let known = KnownTransactions([(id, vec![(stored, is_loaded)])].into());
            let decide =
                |name: &TopicPartition| known.decide((id, ProducerEpoch(5)), name, is_renamed);
            assert_eq!(decide(&name), expected, "{known:?}");
            assert_eq!(decide(&TopicPartition::new("t", 1)), Some(false));
        }
    }
}
