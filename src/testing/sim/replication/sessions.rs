//! Simulates the fetch sessions between many brokers, and counts their connections, messages and work.
//!
//! It runs the real controller, partitions, ISR timers, session cache, session watch, `Fetcher`, and the choice between the two kinds of fetcher. Nothing polls a partition, so a missed
//! notification or timer leaves the cluster stuck. Metadata arrives at once, and no broker crashes; `world` covers those faults.

mod connection;
mod runs;
mod throttles;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

use self::connection::{Connection, Leader};
use super::broker::format;
use crate::disk::new_disk;
use dohle_base::config::{BrokerConfig, Origin};
use dohle_base::state_machine::Tick;
use dohle_base::types::{AppendOrigin, NodeId, Offset, PartitionId, TimestampMs};
use dohle_controller::command::{AlterPartition, ChangeBroker, Command};
use dohle_controller::delta::TopicDelta;
use dohle_controller::testing::{CLUSTER_ID, cluster_of, commit, decided, topic};
use dohle_controller::{MetadataDelta, MetadataImage, PartitionState};
use dohle_host::clock::testing::SIMULATED;
use dohle_log::LogManager;
use dohle_partition_driver::isr_sender::in_command;
use dohle_partition_driver::partition::Partition;
use dohle_partition_driver::partitions::Partitions;
use dohle_partition_driver::storage::cold_reads::ColdReads;
use dohle_partition_logic::catch_up::FetcherKind;
use dohle_partition_logic::fetcher::FollowedPartition;
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::BatchBuilder;

/// The time that a request or a response is in flight.
const STEP_MS: u64 = 25;
const FETCH_WAIT_MS: u64 = 500;
const LAG_MS: u64 = 2_000;
/// In bytes per second. It applies only to topics that list throttled replicas.
const THROTTLED_RATE: &str = "200";
const TIME: TimestampMs = TimestampMs(1);

/// Totals over all brokers.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct Counts {
    /// Connections between brokers that already had one.
    reconnects: usize,
    fetches: usize,
    interrupts: usize,
    /// The partitions that requests have named.
    named: usize,
    reads: usize,
    reviews: usize,
    /// Partitions that have changed between the in-sync and the catch-up fetcher.
    handovers: usize,
    /// The bytes of records that in-sync fetchers have received.
    in_sync_bytes: usize,
}

struct World {
    now: Tick,
    config: BrokerConfig,
    image: MetadataImage,
    brokers: BTreeMap<NodeId, Rc<Leader>>,
    /// Those of the in-sync fetchers, by follower and leader.
    connections: BTreeMap<(NodeId, NodeId), Connection>,
    catch_up: BTreeMap<(NodeId, NodeId), Connection>,
    /// The followers whose fetchers are suspended. Their connections stay open.
    paused: BTreeSet<NodeId>,
    counts: Counts,
    /// Provides the timers of waiting fetches. It never runs: the simulation ends their waits.
    runtime: Rc<tokio::runtime::Runtime>,
}

impl World {
    fn new(brokers: i32) -> Self {
        SIMULATED.set(Some(Tick(0)));
        let image = cluster_of(&(1..=brokers).map(|id| (id, None)).collect::<Vec<_>>());
        let mut config = BrokerConfig::default();
        config
            .set_static("log.durable.acks", "false", Origin::File)
            .unwrap();
        for side in ["leader", "follower"] {
            let name = format!("{side}.replication.throttled.rate");
            config
                .set_static(&name, THROTTLED_RATE, Origin::File)
                .unwrap();
        }
        let cold = ColdReads::for_tests(1);
        let brokers = image.brokers().map(|broker| {
            let (disk, dir) = (new_disk(), PathBuf::from("/data"));
            format(&disk, &dir, broker.id, CLUSTER_ID, broker.directories[0]);
            let logs = LogManager::open(Arc::new(disk), vec![dir]).unwrap();
            logs.claim(broker.id, Some(CLUSTER_ID)).unwrap();
            let partitions = Partitions::new(broker.id, Arc::new(logs), Vec::new(), 0)
                .with_replica_lag(LAG_MS as i64, false, &Arc::default());
            partitions.apply(&image, &MetadataDelta::whole(&image), &config, TIME);
            partitions.put_strays_aside(TIME);
            (
                broker.id,
                Rc::new(Leader::new(partitions, cold.clone(), &config)),
            )
        });
        Self {
            now: Tick(0),
            brokers: brokers.collect(),
            config,
            image,
            connections: BTreeMap::new(),
            catch_up: BTreeMap::new(),
            paused: BTreeSet::new(),
            counts: Counts::default(),
            runtime: Rc::new(
                tokio::runtime::Builder::new_current_thread()
                    .enable_time()
                    .build()
                    .unwrap(),
            ),
        }
    }

    fn submit(&mut self, command: &Command) {
        let before = self.image.clone();
        let delta = commit(&mut self.image, &decided(&before, command).records);
        for broker in self.brokers.values() {
            broker
                .partitions
                .apply(&self.image, &delta, &self.config, TIME);
        }
        for (id, change) in &delta.topics {
            let topic = self.image.topic_by_id(*id).unwrap();
            let indexes: BTreeSet<PartitionId> = match change {
                TopicDelta::Changed(indexes) => indexes.clone(),
                _ => topic.partitions().map(|(index, _)| index).collect(),
            };
            for index in indexes {
                let old = before
                    .topic_by_id(*id)
                    .and_then(|topic| topic.partition(index));
                self.assign((*id, index), old);
            }
        }
    }

    fn assign(&mut self, key: FollowedPartition, old: Option<&PartitionState>) {
        let state = self.state(key);
        let is_same_epoch = old.is_some_and(|old| old.leader_epoch == state.leader_epoch);
        for &node in state.replicas.iter() {
            if is_same_epoch {
                self.follow_lag(node, key);
                continue;
            }
            for connections in [&mut self.connections, &mut self.catch_up] {
                let known = old.and_then(|old| connections.get_mut(&(node, old.leader)));
                if let Some(connection) = known {
                    connection.unfollow(key);
                }
            }
            if self.brokers.contains_key(&state.leader) && state.leader != node {
                self.follow(node, key);
            }
        }
    }

    fn follow(&mut self, node: NodeId, key: FollowedPartition) {
        let (replica, leader) = (self.replica(node, key), self.state(key).leader);
        let kind = replica.fetcher_kind();
        let connections = match kind {
            FetcherKind::InSync => &mut self.connections,
            FetcherKind::CatchUp => &mut self.catch_up,
        };
        connections
            .entry((node, leader))
            .or_insert_with(|| Connection::new(node, &self.brokers[&leader], kind))
            .follow(&replica, self.now);
    }

    /// Hands the partition to the other kind of fetcher if its lag requires that.
    fn follow_lag(&mut self, node: NodeId, key: FollowedPartition) {
        let pair = (node, self.state(key).leader);
        let wrong = match self.replica(node, key).fetcher_kind() {
            FetcherKind::InSync => self.catch_up.get_mut(&pair),
            FetcherKind::CatchUp => self.connections.get_mut(&pair),
        };
        if wrong.is_some_and(|connection| connection.unfollow(key)) {
            self.counts.handovers += 1;
            self.follow(node, key);
        }
    }

    /// Returns the work that was done in this time.
    fn run(&mut self, ms: u64) -> Counts {
        let runtime = Rc::clone(&self.runtime);
        let _context = runtime.enter();
        for _ in 0..ms / STEP_MS {
            self.now.0 += STEP_MS;
            SIMULATED.set(Some(self.now));
            let mut changed = Vec::new();
            for ((follower, _), connection) in self.connections.iter_mut().chain(&mut self.catch_up)
            {
                connection.step_leader(self.now, &mut self.counts);
                if !self.paused.contains(follower) {
                    let broker = &self.brokers[follower];
                    let keys = connection.take_response(broker, self.now, &mut self.counts);
                    changed.extend(keys.into_iter().map(|key| (*follower, key)));
                }
            }
            for (follower, key) in changed {
                self.follow_lag(follower, key);
            }
            for ((follower, _), connection) in self.connections.iter_mut().chain(&mut self.catch_up)
            {
                if !self.paused.contains(follower) {
                    connection.hold_back(&self.brokers[follower], self.now);
                    connection.send_fetch(self.now, &mut self.counts);
                }
            }
            for (id, broker) in self.brokers.clone() {
                self.counts.reads += broker.reads.take();
                self.change_isrs(id, &broker.partitions);
            }
        }
        std::mem::take(&mut self.counts)
    }

    /// Lets a partition's leader serve its followers' waiting fetches while the partition's log is detached.
    fn serve_while_detached(&mut self, key: FollowedPartition) {
        let runtime = Rc::clone(&self.runtime);
        let _context = runtime.enter();
        let node = self.state(key).leader;
        self.replica(node, key).with_log(|_| {
            for ((_, leader), connection) in &mut self.connections {
                if *leader == node {
                    connection.step_leader(self.now, &mut self.counts);
                }
            }
        });
    }

    fn change_isrs(&mut self, broker: NodeId, partitions: &Partitions) {
        for partition in partitions.isr_changes().take_due(self.now) {
            self.counts.reviews += 1;
            partition.review();
            if let Some(wanted) = partition.propose_isr(|node| self.image.is_active(node)) {
                self.submit(&Command::AlterPartition(AlterPartition {
                    broker,
                    broker_epoch: self.image.broker(broker).unwrap().epoch,
                    partitions: vec![in_command(&partition, wanted)],
                }));
                partition.isr_answered();
            }
        }
    }

    fn create(&mut self, name: &str, partitions: i32) -> Vec<FollowedPartition> {
        self.submit(&Command::create_topics(vec![topic(name, partitions, 3)]));
        let id = self.image.topic_id(name).unwrap();
        (0..partitions)
            .map(|index| (id, PartitionId(index)))
            .collect()
    }

    fn set_fenced(&mut self, id: NodeId, fenced: bool) {
        self.submit(&Command::ChangeBroker(ChangeBroker::set_fenced(
            id,
            self.image.broker(id).unwrap().epoch,
            fenced,
        )));
    }

    fn state(&self, (topic, index): FollowedPartition) -> PartitionState {
        self.image
            .topic_by_id(topic)
            .unwrap()
            .partition(index)
            .unwrap()
            .clone()
    }

    fn replica(&self, node: NodeId, (topic, index): FollowedPartition) -> Arc<Partition> {
        self.brokers[&node].partitions.by_id(topic, index).unwrap()
    }

    fn leader(&self, key: FollowedPartition) -> Option<Arc<Partition>> {
        let leader = self.state(key).leader;
        (leader != NodeId::NONE).then(|| self.replica(leader, key))
    }

    /// Does nothing if no broker accepts the record.
    fn produce(&self, key: FollowedPartition) {
        let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None);
        batch.append(TIME, None, Some(b"value"), &[]);
        if let Some(leader) = self.leader(key) {
            let _ = leader.append(&batch.build(), AppendOrigin::Client, true, TIME);
        }
    }

    fn committed(&self, key: FollowedPartition) -> i64 {
        self.leader(key).unwrap().offsets().high_watermark.0
    }
}

impl Drop for World {
    fn drop(&mut self) {
        SIMULATED.set(None);
    }
}
