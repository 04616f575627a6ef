//! Injects faults, ends them, and checks that the ensemble recovers.

use uuid::Uuid;

use crate::clients::Purpose;
use crate::disk::CrashOutcome;
use crate::history::{Property, Violation, violated};
use crate::network::Notice;
use crate::plan::{Fault, InitialCluster};
use crate::runner::count;
use crate::server::{Running, Server};
use crate::world::{Event, World};
use dohle_base::types::NodeId;
use dohle_member::leader_requests::{AddVoter, LeaderRequest, RemoveVoter};
use dohle_zab::{Peer, Voters};

/// The allowed number of voters.
const VOTERS: std::ops::RangeInclusive<usize> = 1..=7;

impl World {
    pub(crate) fn fault(&mut self) -> Result<(), Violation> {
        if self.faults_over {
            return Ok(());
        }
        let interval = self.plan.fault_interval;
        let next = self.now + self.chance.latency(interval);
        self.schedule(next, Event::Fault);
        let nodes = self.nodes();
        let (Some(fault), Some(node)) = (
            self.plan.pick_fault(&mut self.chance),
            self.chance.pick(&nodes),
        ) else {
            return Ok(());
        };
        self.note(|| format!("fault: {fault:?} of {node}"));
        self.apply(fault, node)
    }

    /// Injects a fault at a node that is about to make a ZAB promise, such as accepting an epoch.
    pub(crate) fn ambush(&mut self, node: NodeId) -> Result<(), Violation> {
        let Some(fault) = self.plan.pick_fault(&mut self.chance) else {
            return Ok(());
        };
        if self.faults_over {
            return Ok(());
        }
        self.note(|| format!("ambush: {fault:?} of {node}"));
        self.apply(fault, node)
    }

    /// A random fault duration in microseconds, which may be shorter or longer than the timeouts.
    pub(crate) fn a_while(&mut self) -> u64 {
        let timeout = self.plan.settings.timeout_ms * 1000;
        let spread = self.chance.between(1, 40);
        timeout * spread / 10
    }

    fn another(&mut self, node: NodeId) -> NodeId {
        let others: Vec<NodeId> = self.nodes().into_iter().filter(|n| *n != node).collect();
        self.chance.pick(&others).unwrap_or(node)
    }

    fn apply(&mut self, fault: Fault, node: NodeId) -> Result<(), Violation> {
        let other = self.another(node);
        match fault {
            Fault::Kill => self.crash(node, CrashOutcome::Everything),
            Fault::PowerCut => self.cut_power(node),
            Fault::PowerCutOfAll => {
                for node in self.nodes() {
                    self.cut_power(node);
                }
            }
            Fault::KillLeader | Fault::PauseLeader | Fault::IsolateLeader => {
                let leader = self.leader();
                match fault {
                    Fault::KillLeader => self.cut_power(leader.unwrap_or(node)),
                    Fault::PauseLeader => self.pause(leader.unwrap_or(node)),
                    _ => self.isolate(leader.unwrap_or(node)),
                }
            }
            Fault::Pause => self.pause(node),
            Fault::CutOneWay => self.cut(node, other),
            Fault::CutBoth => {
                self.cut(node, other);
                self.cut(other, node);
            }
            Fault::Partition => self.partition(None),
            Fault::Bridge => self.partition(Some(node)),
            Fault::Swing => self.swing(),
            Fault::Isolate => self.isolate(node),
            Fault::SlowLink => {
                let (times, until) = (self.chance.between(5, 100), self.now + self.a_while());
                self.network.slow_down(node, other, times);
                self.schedule(until, Event::LinkSpeed(node, other, 1));
            }
            Fault::SlowDisk => {
                let (times, until) = (self.chance.between(5, 50), self.now + self.a_while());
                let latency = self.plan.disk_latency;
                let most = self.plan.settings.timeout_ms * 1000 / 2;
                self.server(node).disk_latency = (latency * times).min(most);
                self.schedule(until, Event::DiskSpeed(node, latency));
            }
            Fault::Reset => {
                let notices = [self.notice(), self.notice()];
                self.network
                    .reset(node, other, notices, self.now, &mut self.chance);
                self.connect_soon(node, other);
            }
            Fault::Duplicate => {
                let is_responsive = |node: &NodeId| !self.servers[node].is_busy(self.now);
                if is_responsive(&node)
                    && is_responsive(&other)
                    && self.network.is_open(node, other)
                {
                    self.shake_hands(node, other)?;
                }
            }
            Fault::Reconfigure => {
                for _ in 0..self.chance.between(1, 3) {
                    self.reconfigure()?;
                }
            }
            Fault::Wipe if self.plan.beginning != InitialCluster::Given => self.exchange_disk(node),
            Fault::Wipe => self.wipe(node),
        }
        Ok(())
    }

    fn notice(&mut self) -> Notice {
        let later = self.a_while();
        let notices = [
            Notice::Soon,
            Notice::Soon,
            Notice::After(later),
            Notice::Never,
        ];
        self.chance.pick(&notices).expect("there are some")
    }

    pub(crate) fn cut_power(&mut self, node: NodeId) {
        let outcome = [
            CrashOutcome::Some,
            CrashOutcome::Some,
            CrashOutcome::Nothing,
            CrashOutcome::Everything,
        ];
        let outcome = self.chance.pick(&outcome).expect("there are some");
        self.crash(node, outcome);
    }

    pub(crate) fn crash(&mut self, node: NodeId, outcome: CrashOutcome) {
        if self.servers[&node].running.is_none() {
            return;
        }
        count("crashes", 1);
        self.note(|| format!("{node} crashes, of what was not synced is left: {outcome:?}"));
        let mut chance = self.chance.clone();
        self.server(node).crash(outcome, &mut chance);
        self.chance = chance;
        let notice = self.notice();
        self.network.crash(node, notice, self.now, &mut self.chance);
        let at = self.now + self.a_while();
        self.schedule(at, Event::Start(node));
    }

    /// A node that considers itself the leader. There may be several, if an old leader has not noticed its successor.
    fn leader(&mut self) -> Option<NodeId> {
        let leads = |node: &NodeId| {
            let running = self.servers[node].running.as_ref();
            running.is_some_and(|running| running.peer().is_leading())
        };
        let leaders: Vec<NodeId> = self.nodes().into_iter().filter(leads).collect();
        self.chance.pick(&leaders)
    }

    pub(crate) fn isolate(&mut self, node: NodeId) {
        for other in self.nodes() {
            self.cut(node, other);
            self.cut(other, node);
        }
    }

    fn pause(&mut self, node: NodeId) {
        let until = self.now + self.a_while();
        self.server(node).paused_until = until;
        self.schedule(until, Event::Resume(node));
    }

    fn cut(&mut self, from: NodeId, to: NodeId) {
        if from == to {
            return;
        }
        self.network.cut(from, to);
        let until = self.now + self.a_while();
        self.schedule(until, Event::Heal(from, to));
        if self.chance.permille(300) {
            // One side times out before the network partition heals.
            let notices = [self.notice(), self.notice()];
            self.network
                .reset(from, to, notices, self.now, &mut self.chance);
            self.connect_soon(from, to);
        }
    }

    /// Connects one fixed node with enough random others to form a majority, and isolates the rest. The fixed node is the same each time, so the
    /// nodes of the previous majority must continue without it.
    fn swing(&mut self) {
        let mut nodes = self.nodes();
        let swinging = nodes.remove(self.plan.swinging % nodes.len());
        while nodes.len() > self.plan.voters as usize / 2 {
            let left = self.chance.below(nodes.len() as u64) as usize;
            nodes.remove(left);
        }
        nodes.push(swinging);
        for from in self.nodes() {
            for to in self.nodes().into_iter().filter(|to| *to != from) {
                if nodes.contains(&from) && nodes.contains(&to) {
                    self.network.heal(from, to);
                    self.connect_soon(from, to);
                } else {
                    self.cut(from, to);
                }
            }
        }
    }

    /// Splits the network in two, sometimes in only one direction. Both sides can reach `bridge`, if given.
    fn partition(&mut self, bridge: Option<NodeId>) {
        let nodes = self.nodes();
        let side: Vec<bool> = nodes.iter().map(|_| self.chance.permille(500)).collect();
        let one_way = bridge.is_none() && self.chance.permille(250);
        for (a, side_a) in nodes.iter().zip(&side) {
            for (b, side_b) in nodes.iter().zip(&side) {
                let on_bridge = bridge.is_some_and(|bridge| [*a, *b].contains(&bridge));
                if side_a != side_b && !on_bridge && (*side_a || !one_way) {
                    self.cut(*a, *b);
                }
            }
        }
    }

    /// Wipes a node's disk, but only if every node has a committed, durable record of that node's directory id. Otherwise the new disk could go
    /// unnoticed, because uncommitted changes may be lost.
    fn wipe(&mut self, node: NodeId) {
        let directory = self.servers[&node].directory;
        let knows = |peer: &Peer| {
            let status = peer.status();
            let committed = peer.voters_at(status.committed).get(node);
            let is_recorded = [committed, status.voters.get(node)]
                .iter()
                .all(|voter| voter.is_none_or(|v| v.directory == Some(directory)));
            // The remaining voters must form a quorum that can remove the node.
            let enough = status.voters.len() > 2 || !status.voters.contains(node);
            is_recorded && enough && !peer.is_new() && status.durable == status.last_zxid
        };
        let all_know = self.servers.values().all(|server| {
            let running = server.running.as_ref();
            running.is_some_and(|running| knows(running.peer()))
        });
        let others_lost = self.nodes().iter().any(|other| self.is_refused(*other));
        if !all_know || others_lost {
            return;
        }
        count("wipes", 1);
        self.note(|| format!("{node} loses its disk"));
        self.crash(node, CrashOutcome::Nothing);
        self.history.forget(node);
        let mut chance = self.chance.clone();
        self.server(node).wipe(&mut chance);
        self.chance = chance;
    }

    /// Whether any node's latest configuration assigns this node's vote to a different disk.
    fn is_refused(&self, node: NodeId) -> bool {
        let directory = self.servers[&node].directory;
        self.servers.values().any(|server| {
            let voters = server.running.as_ref().map(|r| r.peer().status().voters);
            let recorded = voters.and_then(|voters| voters.get(node)?.directory);
            recorded.is_some_and(|recorded| recorded != directory)
        })
    }

    /// Simulates an operator who changes the voters, usually at the leader, and sometimes with the wrong directory id.
    fn reconfigure(&mut self) -> Result<(), Violation> {
        let nodes = self.nodes();
        let [any, node] = [(); 2].map(|()| self.chance.pick(&nodes).expect("there are servers"));
        let at = self
            .leader()
            .filter(|_| self.chance.permille(800))
            .unwrap_or(any);
        let directory = match self.chance.permille(100) {
            true => Uuid::from_u64_pair(self.chance.next(), 1),
            false => self.servers[&node].directory,
        };
        if self.servers[&at].is_busy(self.now) {
            return Ok(());
        }
        let voters = self.process(at).peer().voters();
        let is_added = !voters.contains(node);
        if VOTERS.contains(&(voters.len() + 2 * usize::from(is_added) - 1)) {
            self.request_change(at, node, is_added, directory);
        }
        self.settle(at)
    }

    pub(crate) fn request_change(
        &mut self,
        at: NodeId,
        node: NodeId,
        is_added: bool,
        directory: Uuid,
    ) {
        let address = self.servers[&node].address();
        let request = match is_added {
            true => LeaderRequest::AddVoter(AddVoter {
                node,
                directory,
                host: address.host,
                port: address.port,
            }),
            false => LeaderRequest::RemoveVoter(RemoveVoter { node, directory }),
        };
        // A request that waited for a leader could undo a later one.
        if self
            .running(at)
            .is_some_and(|it| it.member.leader().is_some())
        {
            self.note(|| format!("{at} is asked for {request:?}"));
            self.submit(at, Some(request), Purpose::VoterChange);
        }
    }

    /// Call this when `leader` has accepted a change.
    pub(crate) fn check_change(
        &mut self,
        leader: NodeId,
        voters: &Voters,
    ) -> Result<(), Violation> {
        count("reconfigurations", 1);
        let running = self.process(leader);
        let hellos = running.connected.values().map(|(_, hello)| hello);
        let counted = hellos.chain([&running.identity.hello]).filter(|hello| {
            let recorded = voters.get(hello.node).and_then(|voter| voter.directory);
            recorded.is_none_or(|recorded| recorded == hello.directory)
        });
        if voters.is_quorum(counted.map(|hello| hello.node)) {
            return Ok(());
        }
        let reason = format!("{leader} has accepted {voters} without a majority of them");
        violated(Property::ChangeKeepsQuorum, reason)
    }

    pub(crate) fn keep_away(&mut self, node: NodeId, until: u64) {
        self.crash(node, CrashOutcome::Everything);
        self.server(node).away_until = until;
        self.schedule(until, Event::Start(node));
    }

    pub(crate) fn retire(&mut self, node: NodeId) {
        self.crash(node, CrashOutcome::Everything);
        self.server(node).is_retired = true;
    }

    /// Ends all faults for the rest of the run.
    pub(crate) fn faults_end(&mut self) -> Result<(), Violation> {
        self.empty_former_disks();
        self.end_faults();
        self.write_to_all_nodes()?;
        self.schedule(self.now, Event::Look);
        Ok(())
    }

    pub(crate) fn end_faults(&mut self) {
        self.note(|| "the faults are over".into());
        self.faults_over = true;
        self.network.heal_all();
        for node in self.nodes() {
            let latency = self.plan.settings.timeout_ms;
            let server = self.server(node);
            server.disk_latency = latency;
            server.paused_until = 0;
            self.network.wake_up(node);
            self.wake_at(node, self.now);
            self.schedule(self.now, Event::Start(node));
        }
        let nodes = self.nodes();
        for a in &nodes {
            for b in nodes.iter().filter(|b| *b > a) {
                self.connect_soon(*a, *b);
            }
        }
    }

    /// Checks whether all nodes have caught up and no request is pending. After that, no further election may occur.
    pub(crate) fn look(&mut self) -> Result<(), Violation> {
        let elections = self.elections;
        let timeout = self.plan.settings.timeout_ms * 1000;
        match (self.health_problem(), self.healthy_since) {
            (None, None) => {
                self.note(|| "all is well".into());
                self.healthy_since = Some((self.now, elections));
                self.schedule(self.now + 6 * timeout, Event::Look);
            }
            (None, Some((_, before))) if before == elections => {
                self.check_final_state()?;
                self.settled = true;
            }
            (None, Some(_)) => return violated(Property::Progress, "an election for no reason"),
            (Some(what), Some(_)) => {
                let reason = format!("all was well, and then: {what}");
                return violated(Property::Progress, reason);
            }
            (Some(what), None) => {
                let standings = self.standings();
                self.note(|| format!("not yet: {what}; {standings}"));
                self.schedule(self.now + timeout / 4, Event::Look);
                if self.is_quorum_lost() {
                    // Without a quorum, making no progress is correct.
                    self.settled = true;
                }
            }
        }
        Ok(())
    }

    /// Call this when the ensemble has been healthy for a while.
    fn check_final_state(&self) -> Result<(), Violation> {
        let all = self.servers.values().filter_map(|it| it.running.as_ref());
        let all: Vec<&Running> = all.collect();
        if let Some(running) = all.iter().find(|it| !it.open.is_empty()) {
            let reason = format!(
                "{} has not responded to {:?}",
                running.peer().id,
                running.open
            );
            return violated(Property::AnsweredOnce, reason);
        }
        let first = all[0].member.image().to_snapshot();
        if all
            .iter()
            .any(|it| it.member.image().to_snapshot() != first)
        {
            return violated(Property::Agreement, "the metadata images differ");
        }
        self.check_brokers()
    }

    pub(crate) fn describe_health(&self) -> String {
        let what = self
            .health_problem()
            .unwrap_or_else(|| "nobody looked".into());
        format!("{what}; {}", self.standings())
    }

    /// Describes each node's state and its view of the voters.
    fn standings(&self) -> String {
        let of = |(node, server): (&NodeId, &Server)| {
            let Some(running) = server.running.as_ref() else {
                return format!("{node} does not run");
            };
            let status = running.peer().status();
            let voters: Vec<String> = status.voters.nodes().map(|v| v.to_string()).collect();
            format!(
                "{node} is {:?} in {:?} with {:#x} and voters {}",
                status.role,
                status.phase,
                status.last_zxid,
                voters.join("+")
            )
        };
        self.servers.iter().map(of).collect::<Vec<_>>().join(", ")
    }

    fn health_problem(&self) -> Option<String> {
        let mut leaders = 0;
        for (node, server) in self.servers.iter().filter(|(_, it)| !it.is_retired) {
            let Some(running) = server.running.as_ref() else {
                return Some(format!("{node} does not run"));
            };
            if !running.member.has_joined() {
                return Some(format!("{node} has not joined"));
            }
            if running.open.values().any(|it| *it == Purpose::VoterChange) {
                return Some(format!("{node} is changing the voters"));
            }
            leaders += usize::from(running.peer().is_leading());
            if self.damages.is_forked {
                if let Some(other) = self.differs_from(&running.app) {
                    return Some(format!("{node} and {other} have different states"));
                }
            } else if !self.history.has_all(*node) {
                let (has, last) = (running.app.zxid, self.history.last());
                return Some(format!("{node} has delivered {has:#x}, not {last:#x}"));
            }
        }
        if leaders != 1 {
            return Some(format!("{leaders} lead"));
        }
        let waiting = self
            .clients
            .iter()
            .filter(|client| client.is_waiting())
            .count();
        (waiting > 0).then(|| format!("{waiting} clients wait"))
    }
}
