//! Graceful shutdown of a node.
//!
//! First the node hands over leadership. Then coordinators redirect their clients, and long polls return the data available so
//! far. Writes that were already appended are acknowledged once they reach the requested durability. Then the services stop. Finally
//! the logs are flushed and marked clean, and the ZAB peer stops last. The caller enforces the overall time limit.

use std::path::PathBuf;
use std::time::Duration;

use super::Broker;
use dohle_base::types::{NodeId, Zxid};
use dohle_controller::command::{ChangeBroker, Command, Reply};
use dohle_controller::image::MetadataImage;
use dohle_log::CheckpointKind;
use dohle_partition_driver::partitions::Partitions;

/// A log directory that a shutdown has left without the clean shutdown marker.
#[derive(Debug, thiserror::Error)]
pub enum UncleanShutdown {
    #[error(
        "unclean shutdown: cannot close the logs in {}; the log has the cause. Keep the journal and all other files: the next start recovers the \
         acknowledged records from them", .0.display()
    )]
    Failed(PathBuf),
    #[error(
        "unclean shutdown: the log directory {} is offline, so its logs were not closed. Repair or replace its disk before the next start", .0.display()
    )]
    Offline(PathBuf),
}

impl Broker {
    /// Shuts down cleanly, unless a task has failed. The next start then recovers the logs as after a crash. Blocks on the disk.
    ///
    /// # Errors
    ///
    /// Fails if the logs of a directory could not be closed. The supervisor reports a failed task.
    pub async fn stop(self) -> Result<(), UncleanShutdown> {
        let supervisor = self.node.supervisor();
        supervisor.begin_shutdown();
        if supervisor.failure().is_some() {
            self.running.halt();
            self.node.metadata.close().await;
            return Ok(());
        }
        // Take a log directory offline if it was replaced while the node ran, so that no checkpoint is written into the replacement.
        self.node.partitions.log_dirs().fail_displaced();
        self.hand_over().await;
        self.node.transactions.retire();
        self.node.groups.retire();
        self.node.share_coordinators.retire();
        self.node.give_up_waits();
        self.running.signal_shutdown();
        if self.node.metadata.leader().is_none() {
            // Fails the requests that wait for a controller, so that their connections can close.
            self.node.metadata.close().await;
        }
        self.running.take_stop().run().await;
        let mut closed = Ok(());
        if supervisor.failure().is_none() {
            let image = self.node.metadata();
            let registered = image.broker(self.node.id);
            closed = close_logs(&self.node.partitions, registered.map(|broker| broker.epoch));
        }
        self.node.metadata.close().await;
        closed
    }

    /// Asks the controller to elect other leaders while this node still serves, so that its clients learn of them immediately. `Node::submit` first
    /// lets the pending produce requests finish. The leaders that this node follows also stop waiting for it.
    async fn hand_over(&self) {
        let (image, config) = (self.node.metadata(), self.node.config());
        let Some(broker) = image.broker(self.node.id) else {
            return;
        };
        if !has_other_in_sync(&image, self.node.id) {
            return;
        }
        let leaving = Command::ChangeBroker(ChangeBroker {
            in_controlled_shutdown: Some(true),
            ..ChangeBroker::new(self.node.id, broker.epoch)
        });
        let within_ms = config
            .request_timeout_ms
            .min(config.shutdown_timeout_ms / 4);
        let within = Duration::from_millis(u64::try_from(within_ms).unwrap_or(0));
        match tokio::time::timeout(within, self.node.submit(leaving)).await {
            Ok(Ok(Reply::ChangeBroker(Ok(())))) => {
                dohle_base::info!("leadership handover is complete");
            }
            Ok(outcome) => dohle_base::warn!(
                ?outcome,
                "leadership handover is incomplete; other brokers will take over after this broker stops"
            ),
            Err(_) => dohle_base::warn!(
                "leadership handover is incomplete: the controller did not respond in time"
            ),
        }
    }
}

/// Whether this node shares the ISR of any partition with another active broker, which leads it or can take over.
pub fn has_other_in_sync(image: &MetadataImage, me: NodeId) -> bool {
    let partitions = image.topics().flat_map(|topic| topic.partitions());
    let mut shared = partitions.filter(|(_, state)| state.isr.contains(&me));
    shared.any(|(_, state)| {
        let mut others = state.isr.iter().filter(|node| **node != me);
        others.any(|node| image.is_active(*node))
    })
}

/// Flushes and closes every log, and writes every checkpoint. Only then marks each directory as clean, independently of the others. `epoch` is
/// the broker epoch, if the broker was registered.
pub fn close_logs(partitions: &Partitions, epoch: Option<Zxid>) -> Result<(), UncleanShutdown> {
    let checkpoint = |kind| partitions.checkpoint(kind);
    for kind in [
        CheckpointKind::LogStartOffset,
        CheckpointKind::HighWatermark,
        CheckpointKind::Cleaner,
    ] {
        checkpoint(kind);
    }
    let unclean = partitions.close_all();
    checkpoint(CheckpointKind::RecoveryPoint);
    let (mut failed, mut offline) = (None, None);
    for store in partitions.logs().stores() {
        let dir = store.dir();
        let path = || dir.path().to_owned();
        if !dir.is_online() {
            // A directory that was offline from the start has no open logs.
            if dir.log_count() > 0 {
                offline = Some(UncleanShutdown::Offline(path()));
            }
        } else if unclean.contains(dir.path()) {
            failed = Some(UncleanShutdown::Failed(path()));
        } else if let Err(error) = partitions.logs().mark_clean(dir, epoch) {
            dohle_base::error!(dir = %dir.path().display(), %error, "cannot write the clean shutdown marker");
            failed = Some(UncleanShutdown::Failed(path()));
        } else {
            // The summary is optional, so it must not take the disk space or the time that the marker needs.
            partitions.write_summary(store);
        }
    }
    failed.or(offline).map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_controller::testing::{cluster_of, fence, partition_of};

    #[test]
    fn a_stopping_node_hands_over_if_the_cluster_can_continue_without_it() {
        let table: [(&[i32], &[i32], i32, bool); 6] = [
            (&[1, 2], &[1, 2], 1, true),
            (&[1, 2], &[1, 2], 2, true),
            (&[1, 2], &[2], 2, false),
            (&[1, 2], &[1], 1, false),
            (&[1], &[1], 1, false),
            (&[1, 3], &[1, 3], 1, false),
        ];
        for (replicas, isr, leader, expected) in table {
            let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
            fence(&mut image, 3);
            partition_of(&mut image, replicas, isr, leader);
            assert_eq!(
                has_other_in_sync(&image, NodeId(1)),
                expected,
                "{isr:?} {leader}"
            );
        }
    }
}
