//! `quorum.acks` with the bucket transport. Each zone has a producer and a consumer, whose proxy may be the member that the quorum leaves out.
//!
//! The real routing, forwarder, uploader and cache run on the real partitions. Besides the checks of `history` and `consumer`, forwarded records must be
//! stored once and in order, and each zone must see one leader per epoch. These producers never retry; `crate::zones` covers retries and transactions.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use tokio::sync::oneshot::Receiver;
use tokio::sync::oneshot::error::TryRecvError;

use super::ZONES;
use super::transfers::Transfers;
use crate::chance::Chance;
use crate::replication::cluster::Cluster;
use crate::replication::consumer::Consumer;
use crate::replication::world::World;
use crate::runner::{Check, Simulation, count, soak_and_replay};
use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Tick;
use dohle_base::types::{LeaderEpoch, NodeId, Offset, PartitionId};
use dohle_partition_driver::partition::Appended;
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::BatchBuilder;
use dohle_zones_logic::admission::PointerResolver;
use dohle_zones_logic::forwarder::{Action, Batch, Forwarder, Path};
use dohle_zones_logic::pointer::Pointer;
use dohle_zones_logic::routing::View;

const STEPS: u64 = 6_000;
const MAX_RECOVERY_STEPS: u64 = 40_000;
const REQUEST_TIMEOUT_MS: u64 = 1_000;
/// Between the values of the plain producer and those of the idempotent producers.
const FIRST_VALUE: u64 = 1 << 31;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Mutation {
    #[default]
    None,
    /// An object waits for all receivers despite `quorum.acks`.
    WaitForAllReceivers,
    /// A proxy acknowledges a batch as soon as the leader has appended it.
    AcknowledgeAppend,
}

/// The batches that a forwarder has sent to a leader. A batch's request is the value of its record.
struct Round {
    leader: NodeId,
    in_transit: VecDeque<Batch<u64>>,
    resolver: PointerResolver,
    waiting: VecDeque<(Batch<u64>, LeaderEpoch, Result<Appended, ErrorCode>)>,
    completed: Vec<(Batch<u64>, ErrorCode)>,
}

impl Round {
    /// Delivers the next batch. If the leader has restarted meanwhile, its cache is empty.
    fn deliver(&mut self, cluster: &Cluster) {
        let at = self.leader.0 as usize - 1;
        let Some(batch) = self.in_transit.pop_front_if(|_| !cluster.is_paused(at)) else {
            return;
        };
        let (node, mut payload) = (&cluster.nodes[at], batch.payload(self.leader));
        count(
            "forwarded pointers",
            Pointer::decode(&payload).is_some().into(),
        );
        let resolved = self
            .resolver
            .resolve([&mut payload], |pointer| node.cache.get(pointer));
        let result =
            resolved.and_then(|()| node.produce(batch.partition.0, &payload, cluster.time()));
        self.waiting
            .push_back((batch, cluster.reign_known_to(at).1, result));
    }

    /// The offset of the oldest waiting batch, or `None` until the leader responds.
    fn poll(&mut self, mutation: Mutation) -> Option<Result<i64, ErrorCode>> {
        let appended = match &mut self.waiting.front_mut()?.2 {
            Ok(appended) => appended,
            Err(error) => return Some(Err(*error)),
        };
        match appended.commit.as_mut().map(Receiver::try_recv) {
            Some(Err(TryRecvError::Empty)) if mutation != Mutation::AcknowledgeAppend => None,
            Some(Err(TryRecvError::Closed)) => Some(Err(ErrorCode::NetworkException)),
            Some(Ok(Err(error))) => Some(Err(error)),
            _ => Some(Ok(appended.info.first_offset.0)),
        }
    }
}

/// A producer's connection to the node that it sees as the leader.
#[derive(Default)]
struct Connection {
    at: usize,
    deaths: u64,
    /// The producer reconnects at this time, unless a record is acknowledged first.
    expires: u64,
    forwarder: Forwarder<u64>,
    round: Option<Round>,
    /// The value and offset of the last acknowledged record.
    last: Option<(u64, i64)>,
}

impl Connection {
    fn forward(&mut self, world: &mut World, mutation: Mutation) -> Check {
        let World {
            cluster, history, ..
        } = world;
        let leader = cluster.versions[cluster.nodes[self.at].applied]
            .state
            .leader;
        let leader_of = |_| (leader != NodeId::NONE).then_some(leader);
        for action in self.forwarder.poll(Tick(cluster.now), leader_of, |_| false) {
            if let Action::Send(leader, batches) = action {
                self.round = Some(Round {
                    leader,
                    in_transit: batches.into(),
                    resolver: PointerResolver::default(),
                    waiting: VecDeque::new(),
                    completed: Vec::new(),
                });
            }
        }
        let Some(round) = &mut self.round else {
            return Ok(());
        };
        if cluster.chance.permille(500) {
            round.deliver(cluster);
        }
        while let Some(result) = round.poll(mutation) {
            let (batch, reign, _) = round.waiting.pop_front().unwrap();
            if let Ok(offset) = result {
                let value = batch.request;
                if self
                    .last
                    .replace((value, offset))
                    .is_some_and(|last| last.0 >= value || last.1 >= offset)
                {
                    return Err(format!("{value} was acknowledged out of order at {offset}"));
                }
                history.acknowledge(batch.partition.0, reign, offset, value)?;
                count(
                    "records through proxies",
                    u64::from(round.leader.0 != cluster.nodes[self.at].id),
                );
                self.expires = cluster.now + REQUEST_TIMEOUT_MS;
            }
            round
                .completed
                .push((batch, result.err().unwrap_or(ErrorCode::None)));
        }
        if let Some(round) = self
            .round
            .take_if(|round| round.in_transit.is_empty() && round.waiting.is_empty())
        {
            self.forwarder.on_response(round.leader, round.completed);
        }
        Ok(())
    }
}

struct ZoneWorld {
    world: World,
    mutation: Mutation,
    /// By node.
    transfers: Vec<Transfers>,
    /// By zone.
    connections: [Connection; ZONES.len()],
    next_value: u64,
}

impl ZoneWorld {
    fn step(&mut self) -> Check {
        self.world.step()?;
        let World {
            cluster,
            history,
            consumers,
            ..
        } = &mut self.world;
        for (at, transfers) in self.transfers.iter_mut().enumerate() {
            if transfers.deaths != cluster.nodes[at].deaths {
                *transfers = Transfers::new(cluster, at);
            }
            for (id, holders) in transfers.step(cluster)? {
                for connection in &mut self.connections {
                    connection.forwarder.on_settled(id, &holders);
                }
            }
        }
        let zone = cluster.chance.below(ZONES.len() as u64) as usize;
        // Only a consumer near the end of the log can be ahead of its next proxy.
        if cluster.chance.permille(200) {
            consumers[zone].step(cluster, history)?;
        }
        let connection = &mut self.connections[zone];
        let node = &cluster.nodes[connection.at];
        if !node.is_running || node.deaths != connection.deaths || cluster.now >= connection.expires
        {
            let known = cluster.refresh_metadata(0);
            let shown = cluster.versions[known].leader_for(ZONES[zone]);
            if let Ok(at) = usize::try_from(shown.0 - 1) {
                let (deaths, expires) =
                    (cluster.nodes[at].deaths, cluster.now + REQUEST_TIMEOUT_MS);
                *connection = Connection {
                    at,
                    deaths,
                    expires,
                    ..Connection::default()
                };
            }
        } else if !cluster.is_paused(connection.at) {
            if cluster.chance.permille(40) {
                self.produce(zone);
            }
            self.connections[zone].forward(&mut self.world, self.mutation)?;
        }
        Ok(())
    }

    fn produce(&mut self, zone: usize) {
        let (cluster, connection) = (&self.world.cluster, &mut self.connections[zone]);
        let (node, transfers) = (
            &cluster.nodes[connection.at],
            &mut self.transfers[connection.at],
        );
        let (known, now) = (&cluster.versions[node.applied], Tick(cluster.now));
        let (state, partition) = (&known.state, (known.topic, PartitionId(0)));
        self.next_value += 1;
        let mut builder = BatchBuilder::new(Offset::ZERO, Compression::None);
        builder.append(
            cluster.time(),
            None,
            Some(&self.next_value.to_be_bytes()),
            &[],
        );
        let records = Bytes::from(builder.build());
        let view = View {
            me: NodeId(node.id),
            leader: state.leader,
            is_leading: node
                .partition
                .as_ref()
                .is_some_and(|replica| replica.leader_epoch().is_ok()),
            isr: &state.isr,
            spans_zones: state
                .isr
                .iter()
                .any(|id| cluster.zone_of(id.0) != cluster.zone_of(state.leader.0)),
            uses_bucket: true,
            proxy: known.proxy(ZONES[zone]),
            is_exempt: false,
            // A leader forwards all batches to itself.
            is_ordering: true,
        };
        let route = view.route(records.len(), || {
            transfers
                .uploader
                .choose_path(now, records.len(), &state.isr, REQUEST_TIMEOUT_MS)
        });
        let Some(receivers) = route.receivers else {
            // NOT_LEADER_OR_FOLLOWER
            connection.expires = 0;
            return;
        };
        let mut path = Path::Direct;
        if !receivers.is_empty() {
            let pointer =
                transfers
                    .uploader
                    .stage(now, partition, receivers.clone(), records.clone());
            if state.quorum_set().is_some() {
                count("batches staged for a quorum set", 1);
                transfers.quorum_objects.entry(pointer.object).or_default();
                if self.mutation != Mutation::WaitForAllReceivers {
                    transfers.uploader.settle_at_quorum(pointer.object);
                }
            }
            path = Path::Staged(pointer, receivers);
        }
        let (expires, request) = (Tick(now.0 + REQUEST_TIMEOUT_MS), self.next_value);
        connection.forwarder.push(Batch {
            partition,
            records,
            path,
            expires,
            request,
        });
    }

    /// After the faults, every zone must be able to produce.
    fn recover(&mut self) -> Check {
        self.world.cluster.is_calm = true;
        let newest = Some((self.next_value, i64::MAX));
        for _ in 0..MAX_RECOVERY_STEPS {
            self.step()?;
            if self
                .connections
                .iter()
                .all(|connection| connection.last > newest)
            {
                return self.world.run_until_stable();
            }
        }
        Err(format!(
            "a zone cannot produce: {}",
            self.world.cluster.describe()
        ))
    }
}

fn run(seed: u64, mutation: Mutation) -> Check {
    let mut cluster = Cluster::new(Chance::new(seed), true, Default::default());
    cluster.enable_quorum_acks(true);
    let first_version = cluster.versions.len() - 1;
    let transfers = (0..cluster.nodes.len())
        .map(|at| Transfers::new(&mut cluster, at))
        .collect();
    let mut world = World::with(cluster);
    world.consumers = ZONES
        .map(|zone| Consumer::in_zone(zone, first_version))
        .into();
    let mut zones = ZoneWorld {
        world,
        mutation,
        transfers,
        connections: Default::default(),
        next_value: FIRST_VALUE,
    };
    (0..STEPS).try_for_each(|_| zones.step())?;
    zones.recover()?;

    let (cluster, mut leaders, mut values) =
        (&zones.world.cluster, BTreeMap::new(), BTreeSet::new());
    for version in &cluster.versions[first_version..] {
        let shown = ZONES.map(|zone| version.leader_for(zone));
        if *leaders.entry(version.state.leader_epoch).or_insert(shown) != shown {
            return Err(format!(
                "a zone sees two leaders in one epoch: {:?}",
                version.state
            ));
        }
    }
    let records = cluster.replicas()[0].records(0, i64::MAX);
    match records.iter().find(|record| !values.insert(record.value)) {
        Some(record) => Err(format!("{record:?} is a duplicate")),
        None => Ok(()),
    }
}

static SIMULATION: Simulation<Mutation> = Simulation::new(&run);
soak_and_replay!(SIMULATION);

#[test]
fn lagging_proxies_lose_no_record_and_reset_no_consumer() {
    SIMULATION.cover(
        1..=12,
        &[
            ("records through proxies", 20),
            ("batches staged for a quorum set", 10),
            ("forwarded pointers", 10),
            ("fetches with stubs", 10),
            ("fetches from proxies", 100),
            ("lagging members", 100),
        ],
    );
}

#[test]
fn every_mutation_is_detected() {
    SIMULATION.detect(&[
        (Mutation::WaitForAllReceivers, 1, "slowest receiver"),
        (Mutation::AcknowledgeAppend, 1, "acknowledged"),
    ]);
}
