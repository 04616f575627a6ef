//! The queue of partitions whose ISR should change, and what their leaders know about the other brokers. `isr_sender` empties the queue.
//!
//! Invariant: a partition whose ISR or high watermark can change without an append, a fetch or a change of its own metadata has a timer here
//! (`Replicas::next_review`). An idle, healthy partition has none.

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use indexmap::IndexMap;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::partition::Partition;
use crate::silent_followers::SilentFollowers;
use dohle_base::cold::CollectMap;
use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, PartitionId, TopicId};
use dohle_controller::cluster_events::Partitions;
use dohle_controller::delta::MetadataDelta;
use dohle_controller::disk_health;
use dohle_controller::image::MetadataImage;
use dohle_controller::node_list::NodeList;
use dohle_controller::topic_image::PartitionState;
use dohle_host::monotonic_clock;
use dohle_metadata_driver::lease::HeldLease;

/// How long a dead broker is still shown to clients. This matches Kafka's default session timeout, during which Kafka's clients also continue to see
/// a dead broker.
const DEAD_BROKER_LISTED_MS: i64 = 9_000;

/// The pause after the controllers have rejected quorum sets.
const QUORUM_RETRY_MS: i64 = 30_000;

/// The longest sleep of the sender while no timer is due.
const MAX_SLEEP_MS: u64 = 3_600_000;

type ReviewTimers = BTreeMap<(Tick, TopicId, PartitionId), Weak<Partition>>;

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
    dead_visible_until: Mutex<Option<BTreeMap<NodeId, Tick>>>,
    due: Mutex<IndexMap<(TopicId, PartitionId), Arc<Partition>>>,
    timers: Mutex<ReviewTimers>,
    broker_version: AtomicU64,
    longest_lease_ms: AtomicI64,
    /// Until when leaders request no quorum sets.
    quorum_suspended_until: AtomicU64,
    added: Notify,
    pub counts: IsrCounts,
    pub silent: SilentFollowers,
    /// Partitions that this node leads after an unclean election that has not been logged yet.
    unclean: Mutex<Partitions>,
}

/// Counts since startup, for the partitions that this node led.
#[derive(Debug, Default)]
pub struct IsrCounts {
    pub shrinks: AtomicU64,
    pub expands: AtomicU64,
    pub unclean_elections: AtomicU64,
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
            dead_visible_until: Mutex::default(),
            due: Mutex::default(),
            timers: Mutex::default(),
            broker_version: AtomicU64::new(0),
            longest_lease_ms: AtomicI64::new(0),
            quorum_suspended_until: AtomicU64::new(0),
            added: Notify::new(),
            counts: IsrCounts::default(),
            silent: SilentFollowers::default(),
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
    pub fn take_unclean(&self) -> Partitions {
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

    /// Called with every commit, before the partitions apply it.
    pub(crate) fn on_metadata(&self, image: &MetadataImage, delta: &MetadataDelta) {
        self.image.store(Some(Arc::new(image.clone())));
        if !delta.brokers.is_empty() {
            self.update_dead(image, monotonic_clock());
            let away = image.brokers().filter(|broker| !broker.is_active());
            *self.unavailable.lock() = away.map(|broker| broker.id).collect();
            let lease_ms = dohle_controller::lease::patience_ms(image, 0);
            self.longest_lease_ms.store(lease_ms, Ordering::Relaxed);
            self.broker_version.fetch_add(1, Ordering::SeqCst);
        }
    }

    pub(crate) fn longest_lease_ms(&self) -> i64 {
        self.longest_lease_ms.load(Ordering::Relaxed)
    }

    /// Makes leaders use plain ISR changes for a while, because a request for a quorum set would block them.
    pub(crate) fn suspend_quorum_acks(&self, reason: &str) {
        dohle_base::warn!(
            reason,
            "quorum.acks has no effect until all controllers support it"
        );
        let until = monotonic_clock().plus_ms(QUORUM_RETRY_MS);
        self.quorum_suspended_until
            .store(until.0, Ordering::Relaxed);
    }

    pub(crate) fn is_quorum_suspended(&self, now: Tick) -> bool {
        now.0 < self.quorum_suspended_until.load(Ordering::Relaxed)
    }

    /// The number of commits that have changed a broker's registration.
    pub(crate) fn broker_version(&self) -> u64 {
        self.broker_version.load(Ordering::SeqCst)
    }

    /// Reviews the partitions that have a timer. No other partition is waiting for a broker.
    pub fn review_after_broker_change(&self) {
        let timers = std::mem::take(&mut *self.timers.lock());
        for partition in timers.values().filter_map(Weak::upgrade) {
            partition.review();
            self.add(&partition);
        }
    }

    pub(crate) fn move_timer(
        &self,
        partition: &Arc<Partition>,
        from: Option<Tick>,
        to: Option<Tick>,
    ) {
        let key = |at| (at, partition.topic_id, partition.index);
        let mut timers = self.timers.lock();
        if let Some(from) = from {
            timers.remove(&key(from));
        }
        if let Some(to) = to {
            if timers.keys().next().is_none_or(|(first, ..)| to < *first) {
                self.added.notify_one();
            }
            timers.insert(key(to), Arc::downgrade(partition));
        }
    }

    /// A broker that shuts down cleanly is hidden from clients immediately.
    fn update_dead(&self, image: &MetadataImage, now: Tick) {
        let mut died = self.dead_visible_until.lock();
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
        *died = Some(ends.collect_map());
    }

    /// Whether the broker died only recently. Such a broker is still shown to clients, because some clients hang if a broker that they need is
    /// briefly missing.
    pub fn has_just_died(&self, node: NodeId) -> bool {
        let died = self.dead_visible_until.lock();
        let until = died.as_ref().and_then(|died| died.get(&node));
        until.is_some_and(|until| monotonic_clock() < *until)
    }

    pub fn is_unavailable(&self, node: NodeId) -> bool {
        self.unavailable.lock().contains(&node)
    }

    /// Whether the committed ISR is large enough for writes with `acks=all`.
    pub(crate) fn has_min_isr(&self, topic: TopicId, index: PartitionId, min_insync: i32) -> bool {
        self.image.load().as_deref().is_some_and(|image| {
            let state = image.topic_by_id(topic).and_then(|t| t.partition(index));
            let min_isr = usize::try_from(min_insync).unwrap_or(1).max(1);
            state.is_some_and(|state| state.isr.len() >= min_isr)
        })
    }

    /// Whether the controller keeps a replica out of the ISR because its disk is slow, full or offline.
    pub(crate) fn is_sidelined(
        &self,
        topic: TopicId,
        index: PartitionId,
        node: NodeId,
        min_insync: i32,
    ) -> bool {
        self.image.load().as_deref().is_some_and(|image| {
            let state = image
                .topic_by_id(topic)
                .and_then(|topic_activity| topic_activity.partition(index));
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
        // The partition may be queued already: a caught-up follower queues it on every fetch while the controller request is in flight.
        let before = due.insert((partition.topic_id, partition.index), Arc::clone(partition));
        if before.is_none() {
            self.added.notify_one();
        }
    }

    /// Waits until `take_due` may return a partition.
    pub(crate) async fn wait(&self) {
        let first = self.timers.lock().keys().next().map(|(at, ..)| at.0);
        let remaining = first
            .unwrap_or(u64::MAX)
            .saturating_sub(monotonic_clock().0);
        let sleep = Duration::from_millis(remaining.min(MAX_SLEEP_MS));
        let _ = tokio::time::timeout(sleep, self.added.notified()).await;
    }

    /// Takes the queued partitions, and those whose timers have expired. The caller must call `Partition::review` on each.
    pub fn take_due(&self, now: Tick) -> Vec<Arc<Partition>> {
        let queued = std::mem::take(&mut *self.due.lock());
        let mut due: Vec<_> = queued.into_values().collect();
        let mut timers = self.timers.lock();
        while let Some(timer) = timers.first_entry().filter(|timer| timer.key().0 <= now) {
            due.extend(timer.remove().upgrade());
        }
        drop(timers);
        let mut seen = HashSet::new();
        due.retain(|partition| seen.insert(Arc::as_ptr(partition)));
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_controller::testing::{cluster_of, fence};

    #[test]
    fn dead_brokers_stay_visible_to_clients_for_a_while() {
        let until = |changes: &IsrChanges, node| {
            let died = changes.dead_visible_until.lock();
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
