//! The share partitions that this node leads: for each group and partition, which member holds which record.
//!
//! A share partition is loaded on a member's first request. It is unloaded when no member of the group is connected and no record is
//! delayed; the share coordinator stores the durable state. When a member's connection closes, its records are released immediately.
//!
//! Invariants: a share partition serves a single leadership term, and the next leader fences it before reading its state. Records are
//! handed out only while no other broker can be the leader.

mod connection;
mod dead_letter_records;
mod dead_letters;
mod fetch;
mod share_partition;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

pub use connection::ShareConnection;
pub use fetch::{Fetched, ShareFetch, share_fetch};
pub use share_partition::LedShare;

use self::dead_letters::DeadLetterOutcome;
use crate::coordinator::memory::log_rejection;
use crate::{HasShareContext, ShareContext};
use dohle_base::cold::CollectMap;
use dohle_base::config::{BrokerConfig, ConfigOverrides, GroupConfig, group};
use dohle_base::error::ErrorCode;
use dohle_base::memory::budget;
use dohle_base::metrics::{Samples, table};
use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, PartitionId};
use dohle_client::Client;
use dohle_controller::delta::MetadataDelta;
use dohle_controller::features::SHARE_VERSION;
use dohle_controller::image::MetadataImage;
use dohle_controller::records::ConfigResourceType;
use dohle_group::share::coordinator::ShareKey;
use dohle_group::share::partition::{Limits, Tally};
use dohle_group::share::session::{SessionKey, ShareSessions};
use dohle_group::share::{LOADED_PARTITION_BYTES, limits};
use dohle_host::clock;
use dohle_host::log_limit::LogLimit;
use dohle_partition_driver::partition::Partition;

/// The `share.version` level that enables dead letter queues.
const WITH_DEAD_LETTERS: i16 = 2;

#[derive(Debug)]
pub struct SharePartitions {
    me: NodeId,
    started: Instant,
    pub sessions: Mutex<ShareSessions>,
    led: Mutex<BTreeMap<ShareKey, Arc<LedShare>>>,
    tally: Mutex<Tally>,
    letters: Mutex<BTreeMap<DeadLetterOutcome, u64>>,
    /// Limits log messages about share partitions that fail to load.
    unloaded: LogLimit,
    /// The client that writes dead letters. Dropped when it fails or the brokers change.
    carrier: Mutex<Option<Arc<Client>>>,
    dead_letter_log_limit: LogLimit,
}

impl SharePartitions {
    pub fn new(me: NodeId) -> Arc<Self> {
        Arc::new(Self {
            me,
            started: Instant::now(),
            sessions: Mutex::default(),
            led: Mutex::default(),
            tally: Mutex::default(),
            letters: Mutex::new(
                DeadLetterOutcome::ALL
                    .into_iter()
                    .map(|outcome| (outcome, 0))
                    .collect_map(),
            ),
            unloaded: LogLimit::default(),
            carrier: Mutex::default(),
            dead_letter_log_limit: LogLimit::default(),
        })
    }

    /// The clock for acquisition locks.
    pub fn now(&self) -> Tick {
        clock::now_since(self.started).tick
    }

    /// Returns a group's share partition for a locally led partition. The first call starts loading it, or fails with COORDINATOR_NOT_AVAILABLE if there is no memory.
    pub fn lead(
        self: &Arc<Self>,
        owner: &impl HasShareContext,
        key: &ShareKey,
        partition: &Arc<Partition>,
    ) -> Result<Arc<LedShare>, ErrorCode> {
        let term_epoch = partition.reign()?;
        let mut led = self.led.lock();
        if let Some(known) = led.get(key).filter(|known| known.serves(term_epoch)) {
            return Ok(Arc::clone(known));
        }
        // Their groups are charged for them, but a client can fetch without being a member.
        if led.len() >= budget().limit_bytes() / LOADED_PARTITION_BYTES {
            log_rejection(&key.group, None);
            return Err(ErrorCode::CoordinatorNotAvailable);
        }
        let begun = Arc::new(LedShare::new(
            key.clone(),
            Arc::clone(partition),
            term_epoch,
        ));
        if let Some(before) = led.insert(key.clone(), Arc::clone(&begun)) {
            before.fence(ErrorCode::NotLeaderOrFollower);
        }
        let (shares, context) = (Arc::clone(self), Arc::clone(owner.share_context()));
        let supervisor = context.cluster.metadata.supervisor().clone();
        tokio::spawn(
            supervisor.until_done("share-partition", Arc::clone(&begun).run(shares, context)),
        );
        Ok(begun)
    }

    /// Returns the share partition only if it is already in memory.
    pub fn known(&self, key: &ShareKey) -> Option<Arc<LedShare>> {
        self.led.lock().get(key).cloned()
    }

    /// Removes a share partition, unless it has already been replaced.
    fn forget(&self, share: &Arc<LedShare>) {
        let mut led = self.led.lock();
        if led
            .get(&share.key)
            .is_some_and(|known| Arc::ptr_eq(known, share))
        {
            led.remove(&share.key);
        }
    }

    fn of_group(&self, group: &Arc<str>) -> Vec<Arc<LedShare>> {
        let led = self.led.lock();
        let first = ShareKey::new(group, dohle_base::types::TopicId::ZERO, i32::MIN);
        let own = led
            .range(first..)
            .take_while(|(key, _)| key.group == *group);
        own.map(|(_, share)| Arc::clone(share)).collect()
    }

    /// Called when a member opens a session. Discards state from an earlier group with the same id.
    pub async fn opened(&self, owner: &impl HasShareContext, member: &SessionKey) {
        let (context, shares) = (owner.share_context(), self.of_group(&member.group));
        join_all(shares.iter().map(|share| share.end_if_stale(context))).await;
    }

    pub fn close(&self, owner: &impl HasShareContext, member: &SessionKey) {
        self.sessions.lock().close(member);
        self.release(owner.share_context(), member);
    }

    /// Releases the records of a member whose session has ended.
    fn release(&self, context: &ShareContext, member: &SessionKey) {
        let limits = context.share_options(&member.group).limits;
        for share in self.of_group(&member.group) {
            share.release(&member.member, &limits);
        }
    }

    /// Removes an idle share partition if no member of its group is connected. Returns whether it did.
    fn retire(&self, share: &Arc<LedShare>) -> bool {
        let mut led = self.led.lock();
        // Checking for sessions is enough: a member that arrives later must open a session before it uses the share partition.
        let is_read = self.sessions.lock().has_group(&share.key.group);
        if is_read || !share.end_if_idle() {
            return false;
        }
        if led
            .get(&share.key)
            .is_some_and(|known| Arc::ptr_eq(known, share))
        {
            led.remove(&share.key);
        }
        true
    }

    /// Applies a metadata commit, after the partitions have applied it. Drops share partitions whose leadership has moved.
    pub fn apply(&self, image: &MetadataImage, delta: &MetadataDelta) {
        if !delta.brokers.is_empty() {
            self.carrier.lock().take();
        }
        if delta.topics.is_empty() {
            return;
        }
        let mut led = self.led.lock();
        led.retain(|key, share| {
            if !delta.topics.contains_key(&key.topic) {
                return true;
            }
            let topic = image.topic_by_id(key.topic);
            let state = topic.and_then(|topic| topic.partition(PartitionId(key.partition)));
            let is_led =
                state.is_some_and(|state| state.leader == self.me && share.serves(state.reign()));
            if !is_led {
                share.fence(match state {
                    Some(_) => ErrorCode::NotLeaderOrFollower,
                    None => ErrorCode::UnknownTopicOrPartition,
                });
            }
            is_led
        });
    }

    /// Visits each share partition with its number of in-flight offsets.
    pub fn for_each(&self, mut each: impl FnMut(&ShareKey, i64)) {
        for (key, share) in self.led.lock().iter() {
            each(key, share.in_flight());
        }
    }

    pub fn collect(&self, image: &MetadataImage, samples: &mut Samples) {
        let sessions = self.sessions.lock().len();
        samples.push(table::SHARE_SESSIONS, &[], sessions as f64);
        self.for_each(|key, count| {
            if let Some(topic) = image.topic_by_id(key.topic) {
                let labels: [&str; 3] = [&key.group, &topic.name, &key.partition.to_string()];
                samples.push(table::SHARE_RECORDS_IN_FLIGHT, &labels, count as f64);
            }
        });
        for (outcome, count) in self.tally.lock().named() {
            samples.push(table::SHARE_DELIVERIES, &[outcome], count as f64);
        }
        for (buried, count) in self.letters.lock().iter() {
            samples.push(table::DEAD_LETTERS, &[buried.name()], *count as f64);
        }
    }
}

/// A group's config, and the resulting limits for its share partitions.
#[derive(Debug)]
pub struct ShareOptions {
    pub config: GroupConfig,
    pub limits: Limits,
}

impl ShareContext {
    /// The current options of a share group.
    pub fn share_options(&self, group_id: &str) -> ShareOptions {
        let (image, broker) = (self.cluster.metadata(), self.cluster.config());
        let overrides = image.configs(ConfigResourceType::Group, group_id);
        let config = match overrides.is_empty() {
            true => self.default_options(&broker),
            false => group::resolve(&broker, overrides),
        };
        let mut limits = limits(&broker, overrides, &config);
        limits.buries &= image.feature(SHARE_VERSION) >= WITH_DEAD_LETTERS;
        ShareOptions { config, limits }
    }

    /// Starts loading a share partition, as a member's first fetch does, for a test cluster. Returns whether it has its start offset. Must be
    /// called in this node's runtime.
    pub fn load_share_partition(
        self: &Arc<Self>,
        group: &Arc<str>,
        partition: &Arc<Partition>,
    ) -> Result<bool, ErrorCode> {
        let key = ShareKey::new(group, partition.topic_id, partition.index.0);
        let share = self.shares.lead(self, &key, partition)?;
        Ok(share.with(|_| ())?.is_some())
    }

    /// Cached, because every fetch and every wake-up of a share partition needs them.
    fn default_options(&self, broker: &Arc<BrokerConfig>) -> GroupConfig {
        let mut cached = self.default_options.lock();
        cached.take_if(|(known, _)| !Arc::ptr_eq(known, broker));
        let resolve = || {
            (
                Arc::clone(broker),
                group::resolve(broker, &ConfigOverrides::new()),
            )
        };
        cached.get_or_insert_with(resolve).1.clone()
    }
}
