//! Simulates `zab_link`: two nodes connect only if one of them dials the other's current address, and both accept the other's identity.

use crate::history::Violation;
use crate::network::{LinkDirection, NetworkEvent, Notice};
use crate::runner::count;
use crate::trace_format::brief;
use crate::world::{Event, World};
use dohle_base::types::NodeId;
use dohle_zab::admission::{admit, is_of_same_founding};
use dohle_zab::{Hello, Refusal, Voter};

impl World {
    /// Schedules a connection after the drivers' usual short delay.
    pub(crate) fn connect_soon(&mut self, a: NodeId, b: NodeId) {
        self.connect_in(1_000, a, b);
    }

    /// Schedules a connection after at least `least` microseconds.
    fn connect_in(&mut self, least: u64, a: NodeId, b: NodeId) {
        let at = self.now + self.chance.between(least, least * 20);
        if a != b && self.connecting.insert((a.min(b), a.max(b))) {
            self.schedule(at, Event::Connect(a, b));
        }
    }

    fn dials(&self, from: NodeId, to: NodeId) -> bool {
        let running = self.servers[&from].running.as_ref();
        let addresses = running.and_then(|running| running.targets.get(&to));
        addresses.is_some_and(|all| all.contains(&self.servers[&to].address()))
    }

    pub(crate) fn connect(&mut self, a: NodeId, b: NodeId) -> Result<(), Violation> {
        self.connecting.remove(&(a.min(b), a.max(b)));
        if self.network.is_open(a, b) {
            return Ok(());
        }
        let ends = [&self.servers[&a], &self.servers[&b]];
        if ends.iter().any(|it| it.running.is_none()) || !self.dials(a, b) && !self.dials(b, a) {
            // A start, or a new address to dial, schedules the next attempt.
            return self.refuse(a, b, None);
        }
        let is_paused = ends.iter().any(|it| self.now < it.paused_until);
        if is_paused || self.network.is_cut(a, b) || self.network.is_cut(b, a) {
            self.connect_in(10_000, a, b);
            return self.refuse(a, b, None);
        }
        self.shake_hands(a, b)
    }

    /// Replaces an open connection.
    pub(crate) fn shake_hands(&mut self, a: NodeId, b: NodeId) -> Result<(), Violation> {
        let hellos = [a, b].map(|node| self.process(node).identity.hello.clone());
        let admitted = self.admit(a, &hellos[1]).and(self.admit(b, &hellos[0]));
        if let Err(refusal) = admitted {
            count("refusals", 1);
            self.note(|| format!("{a} and {b} do not connect: {refusal:.60}"));
            if !self.network.is_open(a, b) {
                self.network.refuse(a, b, self.now, &mut self.chance);
            }
            self.connect_in(100_000, a, b);
            let is_other_cluster = matches!(refusal, Refusal::Cluster { .. });
            return self.refuse(a, b, is_other_cluster.then_some(&hellos));
        }
        self.note(|| format!("{a} and {b} connect"));
        let link = self.network.connect(a, b, self.now, &mut self.chance);
        (self.handshakes).extend(hellos.map(|hello| ((link, hello.node), hello)));
        Ok(())
    }

    pub(crate) fn admit(&self, node: NodeId, hello: &Hello) -> Result<(), Refusal> {
        let own = &self.servers[&node]
            .running
            .as_ref()
            .expect("it runs")
            .identity;
        admit(hello, node, own.hello.cluster_id.as_deref(), &own.voters)?;
        is_of_same_founding(hello, &own.hello)
    }

    /// Reports a failed attempt to each node that dials the other. `hellos` are given if the two belong to different clusters.
    fn refuse(
        &mut self,
        a: NodeId,
        b: NodeId,
        hellos: Option<&[Hello; 2]>,
    ) -> Result<(), Violation> {
        for (at, other, index) in [(a, b, 1), (b, a, 0)] {
            let cluster = hellos.and_then(|hellos| hellos[index].cluster_id.clone());
            if let Some(running) = self.running(at)
                && running.targets.contains_key(&other)
            {
                running.member.on_refused(other, cluster, String::new());
                self.wake_at(at, self.now);
            }
        }
        Ok(())
    }

    pub(crate) fn probe(&mut self, node: NodeId, address: &Voter) {
        let found = self.servers.values().find(|it| it.address() == *address);
        let hello = found.and_then(|it| Some(it.running.as_ref()?.identity.hello.clone()));
        let is_reached =
            |it: &Hello| !self.network.is_cut(node, it.node) && self.admit(node, it).is_ok();
        if let Some(hello) = hello.filter(is_reached) {
            self.process(node).member.on_probed(&hello);
            self.wake_at(node, self.now + self.plan.latency);
        }
    }

    pub(crate) fn close(&mut self, node: NodeId, other: NodeId) {
        self.note(|| format!("{node} closes its connection to {other}"));
        (self.network).reset(node, other, [Notice::Soon; 2], self.now, &mut self.chance);
    }

    pub(crate) fn receive(&mut self, way: LinkDirection) -> Result<(), Violation> {
        let LinkDirection { from, to, link } = way;
        if self.servers[&to].is_busy(self.now) {
            // The event is delivered when the node wakes up.
            return Ok(());
        }
        let Some(event) = self.network.receive(way, self.now) else {
            return Ok(());
        };
        self.note(|| format!("{to} hears of {from}: {}", brief(&event)));
        let now = self.clocks(to);
        match event {
            NetworkEvent::Connected => {
                self.disconnect(to, from, false);
                let mut outputs = Vec::new();
                let flushed = self.process(to).member.flush(|it| outputs.push(it));
                self.perform_all(to, outputs, flushed.map(drop))?;
                let hello = self.handshakes.remove(&(link, from));
                if let (Some(running), Some(hello)) = (self.running(to), hello) {
                    match running.member.on_connected(hello.clone(), now) {
                        Ok(()) => drop(running.connected.insert(from, (link, hello))),
                        Err(_) => self.close(to, from),
                    }
                }
            }
            NetworkEvent::Message(message) => {
                count("messages", 1);
                self.process(to).member.on_message(from, message, now);
            }
            NetworkEvent::Disconnected => {
                self.connect_soon(to, from);
                let theirs = self.running(from).and_then(|it| it.connected.get(&to));
                let by_other = theirs.is_none_or(|(open, _)| *open != link);
                self.disconnect(to, from, by_other);
            }
        }
        self.settle_soon(to)
    }

    fn disconnect(&mut self, node: NodeId, other: NodeId, by_other: bool) {
        let now = self.clocks(node);
        let running = self.process(node);
        let Some((_, hello)) = running.connected.remove(&other) else {
            return;
        };
        let was_leader = running.peer().leader() == Some(other);
        running.member.on_disconnected(other, by_other, now);
        if by_other || was_leader {
            self.note_reset(&hello);
        }
    }
}
