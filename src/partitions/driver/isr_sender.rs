//! Sends ISR changes to the controller for the partitions that this node leads (AlterPartition, KIP-497), and the reports of replicas that have lost records.
//!
//! A partition queues itself when a follower catches up, and sets a timer while a follower lacks records. All pending
//! changes are sent in one command, and they arrive as committed metadata before the response does.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::Replicas;
use crate::partition::Partition;
use crate::partition::leading::WantedIsr;
use dohle_base::error::ErrorCode;
use dohle_base::metrics::events::Event;
use dohle_base::types::Zxid;
use dohle_controller::command::{AlterPartition, InSyncReplica, PartitionIsr, Reply};
use dohle_controller::quorum::{AlterQuorum, QuorumChange};
use dohle_host::{long_work, monotonic_clock};

/// The most partitions per command.
const BATCH: usize = 2_000;
/// The pause after the controller was unreachable, or rejected a change that it will accept once this node has newer metadata.
const BACKOFF: Duration = Duration::from_millis(50);

pub async fn run(replicas: Arc<Replicas>, mut shutdown: watch::Receiver<bool>) {
    let changes = Arc::clone(replicas.partitions.isr_changes());
    loop {
        tokio::select! {
            () = changes.wait() => {}
            // A dropped sender also means shutdown.
            _ = shutdown.wait_for(|stopping| *stopping) => return,
        }
        for batch in changes.take_due(monotonic_clock()).chunks(BATCH) {
            if !change(&replicas, batch).await {
                // Partitions that still need a change have set their timers.
                tokio::time::sleep(BACKOFF).await;
            }
        }
    }
}

/// Requests the ISR changes of a batch. Returns false if a needed change was not made.
async fn change(replicas: &Replicas, batch: &[Arc<Partition>]) -> bool {
    let image = replicas.cluster.metadata();
    let Some(me) = image.broker(replicas.cluster.id) else {
        for partition in batch {
            replicas.partitions.isr_changes().add(partition);
        }
        return false;
    };
    let (mut requested, mut partitions, mut changes) = (Vec::new(), Vec::new(), Vec::new());
    long_work::for_partitions(batch.len(), || {
        for partition in batch {
            partition.review();
            if let Some((wanted, change)) = partition.propose_change(|node| image.is_active(node)) {
                let size = wanted.lacks.is_none().then_some(wanted.isr.len());
                requested.push((partition, size, change));
                changes.push(change);
                partitions.push(in_command(partition, wanted));
            }
        }
    });
    if partitions.is_empty() {
        return true;
    }
    let alter = AlterPartition {
        broker: replicas.cluster.id,
        broker_epoch: me.epoch,
        partitions,
    };
    let command = AlterQuorum { alter, changes }.into_command();
    let isr_changes = replicas.partitions.isr_changes();
    let results = match replicas.submit(command).await {
        Ok(Reply::AlterPartition(Ok(results))) => results,
        // A controller of release 0.6 rejects quorum sets until every dedicated controller has connected to it.
        Ok(Reply::AlterPartition(Err(error))) if error.error == ErrorCode::UnsupportedVersion => {
            isr_changes.suspend_quorum_acks(&error.to_string());
            Vec::new()
        }
        Ok(Reply::AlterPartition(Err(error))) => {
            dohle_base::warn!(%error, "the controller rejected this broker's ISR changes");
            Vec::new()
        }
        Ok(_) => {
            dohle_base::warn!("unexpected response type from the controller");
            Vec::new()
        }
        Err(error) => {
            dohle_base::warn!(%error, "failed to send ISR changes to the controller; retrying");
            for (partition, ..) in requested {
                partition.isr_unanswered();
                replicas.partitions.isr_changes().add(partition);
            }
            return false;
        }
    };
    let mut results = results.into_iter();
    let mut all_changed = true;
    for (partition, size_after, change) in requested {
        let hands_over = matches!(change, Some(QuorumChange::HandOver(_)));
        partition.isr_answered();
        match (results.next(), size_after) {
            // The leader counts the change that a follower's report causes.
            (Some(Ok(_)), None) => continue,
            (Some(Ok(_)), Some(size_after)) => {
                replicas.partitions.events.emit(|| {
                    let before = image.partition(&partition.topic, partition.index);
                    let size_before = before.map_or(size_after, |state| state.isr.len());
                    Event::IsrChanged {
                        size_before,
                        size_after,
                    }
                });
                continue;
            }
            (Some(Err(error)), _) if hands_over && error.error == ErrorCode::NewLeaderElected => {
                continue;
            }
            // The metadata that explains the rejection has already arrived.
            (Some(Err(error)), _) if error.error == ErrorCode::FencedLeaderEpoch => {}
            (Some(Err(error)), _) => dohle_base::debug!(%partition, %error, "ISR change rejected"),
            (None, _) => {}
        }
        all_changed = false;
    }
    all_changed
}

/// The partition's entry in an AlterPartition command.
pub fn in_command(partition: &Partition, wanted: WantedIsr) -> PartitionIsr {
    let members = wanted.isr.into_iter().map(|(id, epoch)| InSyncReplica {
        id,
        epoch: u64::try_from(epoch).ok().map(Zxid),
    });
    PartitionIsr {
        topic_id: partition.topic_id,
        partition: partition.index,
        leader_epoch: wanted.leader_epoch,
        partition_epoch: wanted.partition_epoch,
        new_isr: members.collect(),
        recovering: false,
        on_disk: wanted.on_disk.then_some(true),
        lacks: wanted.lacks,
    }
}
