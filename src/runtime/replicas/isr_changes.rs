//! Sends ISR changes to the controller for the partitions that this node leads (AlterPartition, KIP-497).
//!
//! A partition queues itself when a follower catches up. Lagging followers are checked for at half the `replica.lag.time.max.ms` interval.
//! All pending changes are sent in one command, and they arrive as committed metadata before the response does.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use indexmap::IndexMap;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::lease::HeldLease;
use super::partition::Partition;
use super::partition::leading::WantedIsr;
use crate::monotonic_clock;
use crate::node::Node;
use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, PartitionId, TopicId, Zxid};
use dohle_controller::cluster_events::Partitions;
use dohle_controller::command::{AlterPartition, Command, InSyncReplica, PartitionIsr, Reply};
use dohle_controller::delta::MetadataDelta;
use dohle_controller::disk_health;
use dohle_controller::image::MetadataImage;
use dohle_controller::node_list::NodeList;
use dohle_controller::topic_image::PartitionState;

/// The most partitions per command.
const BATCH: usize = 2_000;
/// The pause after the controller was unreachable, or rejected a change that it will accept once this node has newer metadata.
const BACKOFF: Duration = Duration::from_millis(50);
/// Kafka's default session timeout, for which its clients continue to see a dead broker.
const DEAD_BROKER_LISTED_MS: i64 = 9_000;

/// The partitions whose ISR should change.
#[derive(Debug)]
pub struct IsrChanges {
    lag_ms: i64,
    /// Consumers fetch from followers, so followers are notified whenever the high watermark moves.
    followers_serve: bool,
    /// The lease on all partitions that this node leads.
    lease: Arc<HeldLease>,
    /// Brokers that are registered but not active.
    unavailable: Mutex<NodeList>,
    /// The current metadata, for the state of the other brokers' disks.
    image: ArcSwapOption<MetadataImage>,
    /// Until when each dead broker is still shown to clients. `None` before the first metadata image.
    died: Mutex<Option<BTreeMap<NodeId, Tick>>>,
    due: Mutex<IndexMap<(TopicId, PartitionId), Arc<Partition>>>,
    added: Notify,
    pub counts: IsrCounts,
    /// Partitions that this node leads after an unclean election that has not been logged yet.
    unclean: Mutex<Partitions>,
}

/// Counts since startup, for the partitions that this node led.
#[derive(Debug, Default)]
pub struct IsrCounts {
    pub(crate) shrinks: AtomicU64,
    pub(crate) expands: AtomicU64,
    pub(crate) unclean_elections: AtomicU64,
}

impl IsrCounts {
    /// A replica that was reassigned away does not count as a shrink.
    pub fn changed(&self, before: &NodeList, after: &PartitionState) {
        let lacks = |list: &NodeList, other: &NodeList| {
            let mut nodes = list.iter().filter(|node| after.replicas.contains(node));
            nodes.any(|node| !other.contains(node))
        };
        if lacks(before, &after.isr) {
            self.shrinks.fetch_add(1, Ordering::Relaxed);
        }
        if lacks(&after.isr, before) {
            self.expands.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Default for IsrChanges {
    fn default() -> Self {
        Self::new(30_000, false)
    }
}

impl IsrChanges {
    /// `lag_ms` is `replica.lag.time.max.ms`.
    pub fn new(lag_ms: i64, followers_serve: bool) -> Self {
        Self {
            lag_ms,
            followers_serve,
            lease: Arc::default(),
            unavailable: Mutex::new([].into()),
            image: ArcSwapOption::empty(),
            died: Mutex::default(),
            due: Mutex::default(),
            added: Notify::new(),
            counts: IsrCounts::default(),
            unclean: Mutex::default(),
        }
    }

    /// Records that this node leads a partition without having all its committed records.
    pub(crate) fn elected_uncleanly(&self, topic: &Arc<str>, partition: PartitionId) {
        let counted = &self.counts.unclean_elections;
        counted.fetch_add(1, Ordering::Relaxed);
        self.unclean.lock().add(topic, partition);
    }

    /// The unclean elections since the last call.
    pub(crate) fn take_unclean(&self) -> Partitions {
        std::mem::take(&mut *self.unclean.lock())
    }

    pub fn with_lease(mut self, lease: &Arc<HeldLease>) -> Self {
        self.lease = Arc::clone(lease);
        self
    }

    pub fn lease(&self) -> &HeldLease {
        &self.lease
    }

    pub fn lag_ms(&self) -> i64 {
        self.lag_ms
    }

    pub(crate) fn followers_serve(&self) -> bool {
        self.followers_serve
    }

    /// Returns whether a broker has become inactive since the last call.
    pub(crate) fn update_unavailable(&self, image: &MetadataImage) -> bool {
        self.update_dead(image, monotonic_clock());
        let away = image.brokers().filter(|broker| !broker.is_active());
        let away: NodeList = away.map(|broker| broker.id).collect();
        let before = std::mem::replace(&mut *self.unavailable.lock(), away.clone());
        away.iter().any(|node| !before.contains(node))
    }

    /// A broker that shuts down cleanly is hidden from clients immediately.
    fn update_dead(&self, image: &MetadataImage, now: Tick) {
        let mut died = self.died.lock();
        let before = died.take();
        let until = before
            .as_ref()
            .map_or(Tick(0), |_| now.plus_ms(DEAD_BROKER_LISTED_MS));
        let before = before.unwrap_or_default();
        let fenced = image.brokers().filter(|broker| broker.fenced);
        let ends = fenced.map(|broker| {
            let known = before.get(&broker.id).copied();
            let until = if broker.in_controlled_shutdown {
                Tick(0)
            } else {
                until
            };
            (broker.id, known.unwrap_or(until))
        });
        *died = Some(ends.collect());
    }

    /// Such a broker is still shown to clients, because some hang if a broker that they need is briefly missing.
    pub fn has_just_died(&self, node: NodeId) -> bool {
        let died = self.died.lock();
        let until = died.as_ref().and_then(|died| died.get(&node));
        until.is_some_and(|until| monotonic_clock() < *until)
    }

    pub fn is_unavailable(&self, node: NodeId) -> bool {
        self.unavailable.lock().contains(&node)
    }

    /// Called with every commit. Returns whether a broker has lost a log directory.
    pub(crate) fn see_disks(&self, image: &MetadataImage, delta: &MetadataDelta) -> bool {
        let before = self.image.swap(Some(Arc::new(image.clone())));
        let online = |image: &MetadataImage, id| image.broker(id).map(|it| it.directories.len());
        before.is_some_and(|before| {
            let mut changed = delta.brokers.iter();
            changed.any(|id| online(image, *id) < online(&before, *id))
        })
    }

    /// Whether the controller keeps a replica out of the ISR because its disk is slow, full or offline.
    pub(crate) fn is_sidelined(
        &self,
        (topic, index): (TopicId, PartitionId),
        node: NodeId,
        min_insync: i32,
    ) -> bool {
        self.image.load().as_deref().is_some_and(|image| {
            let state = image.topic_by_id(topic).and_then(|it| it.partition(index));
            state.is_some_and(|state| {
                let min_isr = usize::try_from(min_insync).unwrap_or(1);
                !image.is_in_online_dir(state, node)
                    || disk_health::is_sidelined(
                        image,
                        state,
                        node,
                        min_isr.min(state.replicas.len()),
                    )
            })
        })
    }

    pub fn add(&self, partition: &Arc<Partition>) {
        let mut due = self.due.lock();
        // A caught-up follower triggers this repeatedly while the controller request is in flight.
        let before = due.insert((partition.topic_id, partition.index), Arc::clone(partition));
        if before.is_none() {
            self.added.notify_one();
        }
    }

    fn take(&self) -> Vec<Arc<Partition>> {
        let due = std::mem::take(&mut *self.due.lock());
        due.into_values().collect()
    }
}

pub async fn run(node: Arc<Node>, mut shutdown: watch::Receiver<bool>) {
    let changes = Arc::clone(node.partitions.isr_changes());
    let half = u64::try_from(changes.lag_ms / 2).unwrap_or(0).max(1);
    let mut look = tokio::time::interval(Duration::from_millis(half));
    look.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let due = tokio::select! {
            () = changes.added.notified() => changes.take(),
            _ = look.tick() => {
                let mut all = node.partitions.all();
                all.retain(|partition| partition.leads_replicas());
                all
            }
            // A dropped sender also means shutdown.
            _ = shutdown.wait_for(|stopping| *stopping) => return,
        };
        for batch in due.chunks(BATCH) {
            if !change(&node, batch).await {
                // Partitions that still need a change are added again by the next fetch, or found by the next scan.
                tokio::time::sleep(BACKOFF).await;
            }
        }
    }
}

/// Requests the ISR changes of a batch. Returns false if a needed change was not made.
async fn change(node: &Node, batch: &[Arc<Partition>]) -> bool {
    let image = node.metadata();
    let Some(me) = image.broker(node.id) else {
        return false;
    };
    let (mut asking, mut partitions) = (Vec::new(), Vec::new());
    for partition in batch {
        if let Some(wanted) = partition.ask_for_isr(|node| image.is_active(node)) {
            partitions.push(in_command(partition, wanted));
            asking.push(partition);
        }
    }
    if partitions.is_empty() {
        return true;
    }
    let command = Command::AlterPartition(AlterPartition {
        broker: node.id,
        broker_epoch: me.epoch,
        partitions,
    });
    let results = match node.submit(command).await {
        Ok(Reply::AlterPartition(Ok(results))) => results,
        Ok(Reply::AlterPartition(Err(error))) => {
            dohle_base::warn!(%error, "the controller rejected this broker's ISR changes");
            Vec::new()
        }
        Ok(_) => Vec::new(),
        Err(error) => {
            dohle_base::warn!(%error, "failed to send ISR changes to the controller; retrying");
            for partition in asking {
                partition.isr_unanswered();
                node.partitions.isr_changes().add(partition);
            }
            return false;
        }
    };
    let mut results = results.into_iter();
    let mut all_changed = true;
    for partition in asking {
        partition.isr_answered();
        match results.next() {
            Some(Ok(_)) => continue,
            // The metadata that explains the rejection has already arrived.
            Some(Err(error)) if error.error == ErrorCode::FencedLeaderEpoch => {}
            Some(Err(error)) => dohle_base::debug!(%partition, %error, "ISR change rejected"),
            None => {}
        }
        all_changed = false;
    }
    all_changed
}

fn in_command(partition: &Partition, wanted: WantedIsr) -> PartitionIsr {
    let replicas = wanted.isr.into_iter().map(|(id, epoch)| InSyncReplica {
        id,
        epoch: u64::try_from(epoch).ok().map(Zxid),
    });
    PartitionIsr {
        topic_id: partition.topic_id,
        partition: partition.index,
        leader_epoch: wanted.leader_epoch,
        partition_epoch: wanted.partition_epoch,
        new_isr: replicas.collect(),
        recovering: false,
        on_disk: wanted.on_disk.then_some(true),
        lacks: wanted.lacks,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_controller::testing::{cluster_of, fence};

    #[test]
    fn clients_hear_for_a_while_of_who_has_died() {
        let until = |changes: &IsrChanges, node| {
            let died = changes.died.lock();
            died.as_ref().unwrap().get(&NodeId(node)).copied()
        };
        let changes = IsrChanges::default();
        let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
        fence(&mut image, 1);
        changes.update_dead(&image, Tick(50));
        assert_eq!(until(&changes, 1), Some(Tick(0)), "it was away before");
        fence(&mut image, 2);
        changes.update_dead(&image, Tick(100));
        fence(&mut image, 3);
        changes.update_dead(&image, Tick(200));
        let found = [1, 2, 3].map(|node| until(&changes, node));
        assert_eq!(found, [0, 9_100, 9_200].map(|at| Some(Tick(at))));
        let back = cluster_of(&[(1, None), (2, None), (3, None)]);
        changes.update_dead(&back, Tick(300));
        assert_eq!(until(&changes, 2), None);
    }
}
