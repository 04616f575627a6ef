//! The two clusters on one clock, with a producer, the workers, and the network between workers and leaders.

use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::oneshot::{self, Receiver};

use super::coordinator::{Call, Coordinators};
use super::history::History;
use super::leader::{Leader, LeaderContext, WorkerResponse};
use super::mutation::Mutation;
use super::worker::{Worker, WorkerRequest};
use crate::chance::Chance;
use crate::replication::cluster::Cluster;
use crate::replication::mutation::Mutation as ClusterMutation;
use dohle_base::error::ErrorCode;
use dohle_base::types::{NodeId, Offset};
use dohle_group::share::coordinator::StateOperation;
use dohle_group::share::partition::Limits;
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::BatchBuilder;

pub(super) const LOCK_MS: u64 = 600;
const WORKERS: u64 = 4;
/// A worker closes its connection after waiting this long.
const PATIENCE_MS: u64 = 1_000;

enum Stage {
    /// The request is in flight until the given time.
    InFlight(u64, WorkerRequest),
    AwaitingReply(Receiver<WorkerResponse>),
}

struct Request {
    since: u64,
    stage: Stage,
}

struct Client {
    worker: Worker,
    is_even: bool,
    /// The metadata version that this client knows.
    knows: usize,
    /// The index and crash count of the connected node.
    connection: Option<(usize, u64)>,
    request: Option<Request>,
    paused_until: u64,
}

impl Client {
    fn new(number: u64) -> Self {
        Self {
            worker: Worker::new(number),
            is_even: number.is_multiple_of(2),
            knows: 0,
            connection: None,
            request: None,
            paused_until: 0,
        }
    }
}

pub(super) struct World {
    /// The cluster that hosts the consumed partition.
    pub(super) cluster: Cluster,
    pub(super) around: LeaderContext,
    /// Indexed by node.
    leaders: Vec<Option<Leader>>,
    clients: Vec<Client>,
    born: u64,
    /// If set, half of the workers time out early, and reach the next leader while the others still wait for a paused one.
    has_hasty_workers: bool,
    /// How often a share partition started loading.
    pub(super) loads: u64,
}

impl World {
    pub(super) fn new(seed: u64, mutation: Mutation) -> Self {
        let mut chance = Chance::new(seed);
        let limits = Limits {
            lock_ms: LOCK_MS as i64,
            deliveries: chance.between(2, 5) as i16,
            locks: chance.between(15, 80) as i64,
            renews: true,
            buries: chance.permille(600),
            rest_ms: match chance.permille(500) || mutation == Mutation::LockForEver {
                true => (0, 0),
                false => (30, 200),
            },
        };
        // At most one of the two clusters has an ensemble.
        let [mut cluster, mut states] = [0, 2].map(|which| {
            let (own, durable) = (Chance::new(chance.next()), chance.permille(700));
            let cluster = Cluster::new(own, durable, ClusterMutation::None);
            match seed % 4 == which {
                true => cluster.with_ensemble(),
                false => cluster,
            }
        });
        states.trace_prefix = "share state: ";
        if mutation == Mutation::AcquireWithoutLease {
            cluster.leases = None;
        }
        Self {
            around: LeaderContext {
                coordinators: Coordinators::new(states, &cluster, mutation),
                history: History::new(limits),
                limits,
                mutation,
            },
            leaders: cluster.nodes.iter().map(|_| None).collect(),
            cluster,
            clients: (0..WORKERS).map(Client::new).collect(),
            born: WORKERS,
            has_hasty_workers: seed.is_multiple_of(5),
            loads: 0,
        }
    }

    pub(super) fn run(&mut self, steps: u64) -> Result<(), String> {
        self.initialize()?;
        for _ in 0..steps {
            self.step()?;
        }
        self.cluster.is_calm = true;
        self.around.coordinators.cluster.is_calm = true;
        for _ in 0..40_000 {
            self.step()?;
            if let Some(end) = self.finished_at() {
                return self.around.history.judge(end);
            }
        }
        let leaders = self.leaders.iter().flatten();
        let machines: Vec<_> = leaders.map(|leader| &leader.machine).collect();
        let (records, states) = (&self.cluster, &self.around.coordinators.cluster);
        let (records, states) = (records.describe(), states.describe());
        Err(format!(
            "the records are not finished: {machines:?}, {records}, {states}"
        ))
    }

    /// Initializes the share state, as the group coordinator does before it assigns the partition.
    fn initialize(&mut self) -> Result<(), String> {
        let operation = StateOperation::Initialize {
            state_epoch: 1,
            start_offset: -1,
        };
        let (mut call, mut knows) = (Call::new(operation.clone(), self.cluster.now), 0);
        for _ in 0..100_000 {
            self.step_clusters()?;
            match call.poll(&mut self.around.coordinators, &mut knows) {
                Some(Ok(_)) => return Ok(()),
                Some(Err(_)) => call = Call::new(operation.clone(), self.cluster.now),
                None => {}
            }
        }
        Err("the group cannot begin".to_owned())
    }

    /// The log end offset, if the group has finished all records.
    fn finished_at(&self) -> Option<i64> {
        let at = usize::try_from(self.cluster.state().leader.0 - 1).ok()?;
        let end = self.cluster.nodes[at].partition.as_ref()?.offsets().log_end;
        let has_finished = self.leaders[at].as_ref()?.has_finished(end.0);
        (has_finished && self.cluster.is_whole()).then_some(end.0)
    }

    fn step(&mut self) -> Result<(), String> {
        self.step_clusters()?;
        let states = &mut self.around.coordinators;
        match self.cluster.chance.below(2_000) {
            0..=2 => self.cluster.disturb_leader(),
            3 => states.cluster.disturb_leader(),
            _ => {}
        }
        let history = &self.around.history;
        states.look_at_changes(|stored| history.judge_stored(stored))?;
        let at = self.cluster.chance.below(WORKERS) as usize;
        let mut client = self.clients.swap_remove(at);
        match self.cluster.chance.below(600) {
            _ if self.cluster.is_calm => {}
            0 => {
                self.disconnect(&mut client);
                client = Client::new(self.born);
                self.born += 1;
            }
            1 => client.paused_until = self.cluster.now + self.cluster.chance.below(3 * LOCK_MS),
            _ => {}
        }
        let acted = self.act(&mut client);
        self.clients.push(client);
        acted
    }

    fn step_clusters(&mut self) -> Result<(), String> {
        let stepped = self.cluster.step();
        let states = &mut self.around.coordinators;
        states.cluster.pass(self.cluster.now - states.cluster.now);
        states.step();
        self.cluster.pass(states.cluster.now - self.cluster.now);
        for (node, leader) in self.cluster.nodes.iter().zip(&mut self.leaders) {
            leader.take_if(|leader| !node.is_running || !leader.serves());
        }
        let Some(at) = stepped else { return Ok(()) };
        if !self.cluster.is_calm && self.cluster.chance.permille(100) {
            self.produce(at);
        }
        let leader = self.leaders[at].as_mut();
        leader.map_or(Ok(()), |leader| leader.step(&mut self.around))
    }

    /// Tries to append at a node. A node that is not the leader rejects the write, and uncommitted records may be lost.
    fn produce(&mut self, at: usize) {
        let (topic, time) = (self.cluster.versions[0].topic, self.cluster.time());
        let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None);
        for _ in 0..self.cluster.chance.between(1, 4) {
            batch.append(time, None, Some(b"a job"), &[]);
        }
        let _ = self.cluster.nodes[at].produce(topic, &batch.build(), time);
    }

    fn act(&mut self, client: &mut Client) -> Result<(), String> {
        let now = self.cluster.now;
        if now < client.paused_until {
            return Ok(());
        }
        let (Some(request), Some((to, deaths))) = (client.request.take(), client.connection) else {
            self.send_request(client);
            return Ok(());
        };
        let Request { since, stage } = request;
        let is_lost = !self.cluster.is_calm && self.cluster.chance.permille(3);
        let is_hasty = self.has_hasty_workers && client.is_even && !self.cluster.is_calm;
        let patience = if is_hasty {
            PATIENCE_MS / 6
        } else {
            PATIENCE_MS
        };
        if is_lost || now > since + patience || self.cluster.nodes[to].deaths != deaths {
            self.disconnect(client);
            self.deliver_response(client, Err(ErrorCode::NetworkException));
            return Ok(());
        }
        let stage = match stage {
            Stage::InFlight(until, request) if now >= until && !self.cluster.is_paused(to) => {
                Stage::AwaitingReply(self.serve(to, &client.worker, request)?)
            }
            Stage::AwaitingReply(mut response) => match response.try_recv() {
                Err(TryRecvError::Empty) => Stage::AwaitingReply(response),
                response => {
                    self.deliver_response(
                        client,
                        response.unwrap_or(Err(ErrorCode::NotLeaderOrFollower)),
                    );
                    return Ok(());
                }
            },
            stage => stage,
        };
        client.request = Some(Request { since, stage });
        Ok(())
    }

    fn deliver_response(&mut self, client: &mut Client, response: WorkerResponse) {
        if response.is_err() {
            client.knows = self.cluster.refresh_metadata(client.knows);
        }
        let Cluster { now, chance, .. } = &mut self.cluster;
        client.worker.on_reply(response, *now, chance);
    }

    fn send_request(&mut self, client: &mut Client) {
        let cluster = &mut self.cluster;
        let leader = cluster.versions[client.knows].state.leader;
        if leader == NodeId::NONE || cluster.chance.permille(50) {
            client.knows = cluster.refresh_metadata(client.knows);
            return;
        }
        let to = leader.0 as usize - 1;
        client.connection = Some((to, cluster.nodes[to].deaths));
        let is_slow = !cluster.is_calm && cluster.chance.permille(10);
        let takes = cluster.chance.below(if is_slow { PATIENCE_MS } else { 3 });
        let request = client.worker.next(cluster.now, &mut cluster.chance);
        client.request = Some(Request {
            since: cluster.now,
            stage: Stage::InFlight(cluster.now + takes, request),
        });
    }

    /// Closes a worker's connection. The leader may or may not notice.
    fn disconnect(&mut self, client: &mut Client) {
        if let Some((at, _)) = client.connection.take()
            && !self.cluster.is_paused(at)
            && self.cluster.chance.permille(500)
            && let Some(leader) = &mut self.leaders[at]
        {
            leader.release(&client.worker.id, &mut self.around);
        }
    }

    /// Submits a request and returns the receiver for its response. The first request to a leader loads the share partition.
    fn serve(
        &mut self,
        at: usize,
        worker: &Worker,
        request: WorkerRequest,
    ) -> Result<Receiver<WorkerResponse>, String> {
        let (back, response) = oneshot::channel();
        let node = &self.cluster.nodes[at];
        let partition = node.partition.clone();
        let Some((partition, reign)) =
            partition.and_then(|one| one.reign().ok().map(|reign| (one, reign)))
        else {
            return Ok(response);
        };
        let leader = self.leaders[at].get_or_insert_with(|| {
            self.loads += 1;
            Leader::load(self.loads, partition, reign, &self.around)
        });
        match request {
            WorkerRequest::Fetch(wanted) => {
                let mut unheard = self.cluster.versions[node.applied..].iter();
                let me = NodeId(node.id);
                let is_moved_away = unheard.any(|version| !version.state.replicas.contains(&me));
                let _ = back.send(leader.fetch(&wanted, is_moved_away, &mut self.around)?);
            }
            WorkerRequest::Acknowledge(acks) => {
                leader.acknowledge(&worker.id, back, &acks, &mut self.around)?;
            }
        }
        Ok(response)
    }
}
