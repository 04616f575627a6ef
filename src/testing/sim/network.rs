//! Simulated peer connections, which are ordered but unreliable.
//!
//! Each end learns independently of a connection's opening, messages and closing. A connection may be slow. It may be blocked in one or both
//! directions, which delays its messages. It may be reset, which drops a suffix of the messages in flight, and one end may notice the reset only when
//! the next connection opens. When an end learns of a newer connection, it ignores the older one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::chance::Chance;
use dohle_base::types::NodeId;

/// An event at one end of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum NetworkEvent<M> {
    Connected,
    Message(M),
    Disconnected,
}

/// One direction of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LinkDirection {
    pub(crate) link: u64,
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
}

/// When an end learns that its connection has closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Notice {
    /// As soon as the earlier messages have arrived.
    Soon,
    /// After a timeout of this many microseconds, because no packet reports it.
    After(u64),
    /// Only when the next connection opens.
    Never,
}

#[derive(Debug)]
struct Stream<M> {
    /// The events with their delivery times, which never decrease.
    queue: VecDeque<(u64, NetworkEvent<M>)>,
}

#[derive(Debug)]
pub(crate) struct Network<M> {
    next_link: u64,
    /// The open connection of each pair of nodes, keyed with the smaller id first.
    open: BTreeMap<(NodeId, NodeId), u64>,
    /// The connection that each end believes to be current.
    ends: BTreeMap<(NodeId, NodeId), u64>,
    streams: BTreeMap<LinkDirection, Stream<M>>,
    /// The events in flight, by (sender, receiver).
    cuts: BTreeSet<(NodeId, NodeId)>,
    /// The slowdown factor, by (sender, receiver).
    slow: BTreeMap<(NodeId, NodeId), u64>,
    /// In microseconds.
    latency: u64,
    /// The delivery times that the scheduler has yet to collect.
    wakeups: Vec<(u64, LinkDirection)>,
}

fn pair(a: NodeId, b: NodeId) -> (NodeId, NodeId) {
    (a.min(b), a.max(b))
}

impl<M> Network<M> {
    pub(crate) fn new(latency: u64) -> Self {
        Self {
            next_link: 1,
            open: BTreeMap::new(),
            ends: BTreeMap::new(),
            streams: BTreeMap::new(),
            cuts: BTreeSet::new(),
            slow: BTreeMap::new(),
            latency,
            wakeups: Vec::new(),
        }
    }

    /// Returns the deliveries that have been scheduled since the last call.
    pub(crate) fn take_wakeups(&mut self) -> Vec<(u64, LinkDirection)> {
        std::mem::take(&mut self.wakeups)
    }

    pub(crate) fn is_open(&self, a: NodeId, b: NodeId) -> bool {
        self.open.contains_key(&pair(a, b))
    }

    pub(crate) fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.cuts.contains(&(from, to))
    }

    /// Opens a new connection, and closes the existing one, if any. Returns its number.
    pub(crate) fn connect(&mut self, a: NodeId, b: NodeId, now: u64, chance: &mut Chance) -> u64 {
        if self.is_open(a, b) {
            let notice = [Notice::Soon, Notice::Never];
            let notices = [(); 2].map(|()| chance.pick(&notice).unwrap_or(Notice::Soon));
            self.reset(a, b, notices, now, chance);
        }
        let link = self.next_link;
        self.next_link += 1;
        self.open.insert(pair(a, b), link);
        for (from, to) in [(a, b), (b, a)] {
            let way = LinkDirection { link, from, to };
            self.push(way, NetworkEvent::Connected, now, chance);
        }
        link
    }

    /// Refuses a connection between two running nodes. An end that still considers an older connection open sees it close, as after a TCP reset.
    pub(crate) fn refuse(&mut self, a: NodeId, b: NodeId, now: u64, chance: &mut Chance) {
        for (from, to) in [(a, b), (b, a)] {
            if let Some(link) = self.ends.get(&(to, from)).copied() {
                let way = LinkDirection { link, from, to };
                self.push(way, NetworkEvent::Disconnected, now, chance);
            }
        }
    }

    /// Closes the connection. `notices` determines when `a` and `b` notice.
    pub(crate) fn reset(
        &mut self,
        a: NodeId,
        b: NodeId,
        notices: [Notice; 2],
        now: u64,
        chance: &mut Chance,
    ) {
        let Some(link) = self.open.remove(&pair(a, b)) else {
            return;
        };
        for (from, to, notice) in [(b, a, notices[0]), (a, b, notices[1])] {
            let way = LinkDirection { link, from, to };
            let Some(stream) = self.streams.get_mut(&way) else {
                continue;
            };
            let kept = chance.between(0, stream.queue.len() as u64) as usize;
            stream.queue.truncate(kept);
            let is_known_link = self.ends.get(&(to, from)) == Some(&link)
                || matches!(stream.queue.front(), Some((_, NetworkEvent::Connected)));
            if !is_known_link {
                self.streams.remove(&way);
                continue;
            }
            match notice {
                Notice::Soon => self.push(way, NetworkEvent::Disconnected, now, chance),
                Notice::After(time) => {
                    self.push(way, NetworkEvent::Disconnected, now + time, chance)
                }
                Notice::Never => {}
            }
        }
    }

    /// Closes a crashed node's connections. `notice` determines when the other nodes notice.
    pub(crate) fn crash(&mut self, node: NodeId, notice: Notice, now: u64, chance: &mut Chance) {
        let others: Vec<NodeId> = self
            .open
            .keys()
            .filter(|(a, b)| *a == node || *b == node)
            .map(|(a, b)| if *a == node { *b } else { *a })
            .collect();
        for other in others {
            self.reset(node, other, [Notice::Never, notice], now, chance);
        }
        self.ends.retain(|(at, _), _| *at != node);
        self.streams.retain(|way, _| way.to != node);
    }

    /// Drops the message if the sender's connection is closed, whether or not the sender knows.
    pub(crate) fn send(
        &mut self,
        from: NodeId,
        to: NodeId,
        message: M,
        now: u64,
        chance: &mut Chance,
    ) {
        let Some(link) = self.ends.get(&(from, to)).copied() else {
            return;
        };
        if self.open.get(&pair(from, to)) == Some(&link) {
            let way = LinkDirection { link, from, to };
            self.push(way, NetworkEvent::Message(message), now, chance);
        }
    }

    fn push(&mut self, way: LinkDirection, event: NetworkEvent<M>, now: u64, chance: &mut Chance) {
        let slow = self.slow.get(&(way.from, way.to)).copied().unwrap_or(1);
        let queue = VecDeque::new();
        let stream = self.streams.entry(way).or_insert(Stream { queue });
        let after = stream.queue.back().map_or(0, |(at, _)| *at);
        let at = after.max(now + chance.latency(self.latency) * slow);
        stream.queue.push_back((at, event));
        if stream.queue.len() == 1 {
            self.wakeups.push((at, way));
        }
    }

    /// Returns the next event if it is due and the connection is not cut. Schedules a wakeup for the following event.
    pub(crate) fn receive(&mut self, way: LinkDirection, now: u64) -> Option<NetworkEvent<M>> {
        if self.is_cut(way.from, way.to) {
            return None;
        }
        let stream = self.streams.get_mut(&way)?;
        let (_, event) = stream.queue.pop_front_if(|(at, _)| *at <= now)?;
        if let Some((at, _)) = stream.queue.front() {
            self.wakeups.push((*at, way));
        }
        match event {
            NetworkEvent::Connected => {
                self.ends.insert((way.to, way.from), way.link);
                let is_older = |other: &LinkDirection| {
                    (other.from, other.to) == (way.from, way.to) && other.link < way.link
                };
                self.streams.retain(|other, _| !is_older(other));
            }
            NetworkEvent::Disconnected => {
                self.ends.remove(&(way.to, way.from));
                self.streams.remove(&way);
            }
            NetworkEvent::Message(_) => {}
        }
        Some(event)
    }

    pub(crate) fn cut(&mut self, from: NodeId, to: NodeId) {
        self.cuts.insert((from, to));
    }

    pub(crate) fn heal(&mut self, from: NodeId, to: NodeId) {
        if self.cuts.remove(&(from, to)) {
            self.wake(|way| (way.from, way.to) == (from, to));
        }
    }

    pub(crate) fn heal_all(&mut self) {
        for (from, to) in std::mem::take(&mut self.cuts) {
            self.wake(|way| (way.from, way.to) == (from, to));
        }
        self.slow.clear();
    }

    pub(crate) fn slow_down(&mut self, from: NodeId, to: NodeId, times: u64) {
        self.slow.insert((from, to), times);
    }

    /// Resumes delivery to a node after a pause.
    pub(crate) fn wake_up(&mut self, node: NodeId) {
        self.wake(|way| way.to == node);
    }

    /// Spurious wakeups are harmless.
    fn wake(&mut self, which: impl Fn(&LinkDirection) -> bool) {
        for (way, stream) in self.streams.iter().filter(|(way, _)| which(way)) {
            if let Some((at, _)) = stream.queue.front() {
                self.wakeups.push((*at, *way));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);

    /// Delivers all events, in wakeup order.
    fn drain(network: &mut Network<u32>) -> Vec<(NodeId, NetworkEvent<u32>)> {
        let mut heard = Vec::new();
        loop {
            let mut wakeups = network.take_wakeups();
            if wakeups.is_empty() {
                return heard;
            }
            wakeups.sort();
            for (at, way) in wakeups {
                heard.extend(network.receive(way, at).map(|what| (way.to, what)));
            }
        }
    }

    fn at_b(heard: &[(NodeId, NetworkEvent<u32>)]) -> Vec<NetworkEvent<u32>> {
        let at_b = heard.iter().filter(|(at, _)| *at == B);
        at_b.map(|(_, what)| what.clone()).collect()
    }

    fn connected() -> (Network<u32>, Chance) {
        let mut chance = Chance::new(1);
        let mut network = Network::new(1000);
        network.connect(A, B, 0, &mut chance);
        assert_eq!(drain(&mut network).len(), 2);
        (network, chance)
    }

    #[test]
    fn a_link_preserves_its_order() {
        let (mut network, mut chance) = connected();
        for number in 0..50 {
            network.send(A, B, number, 0, &mut chance);
        }
        let expected: Vec<_> = (0..50).map(NetworkEvent::Message).collect();
        assert_eq!(at_b(&drain(&mut network)), expected);
    }

    #[test]
    fn what_is_cut_waits() {
        let (mut network, mut chance) = connected();
        network.cut(A, B);
        network.send(A, B, 1, 0, &mut chance);
        network.send(B, A, 2, 0, &mut chance);
        assert_eq!(drain(&mut network), [(A, NetworkEvent::Message(2))]);
        network.heal(A, B);
        assert_eq!(drain(&mut network), [(B, NetworkEvent::Message(1))]);
    }

    #[test]
    fn a_reset_loses_an_end() {
        let (mut lost, mut kept) = (0, 0);
        for seed in 0..100 {
            let (mut network, _) = connected();
            let mut chance = Chance::new(seed);
            network.send(A, B, 1, 0, &mut chance);
            network.send(A, B, 2, 0, &mut chance);
            network.reset(A, B, [Notice::Soon; 2], 0, &mut chance);
            // Messages are dropped even if the ends have not noticed the reset.
            network.send(A, B, 3, 0, &mut chance);
            let heard = at_b(&drain(&mut network));
            let (last, before) = heard.split_last().unwrap();
            assert_eq!(last, &NetworkEvent::Disconnected);
            assert!([NetworkEvent::Message(1), NetworkEvent::Message(2)].starts_with(before));
            lost += usize::from(before.is_empty());
            kept += usize::from(before.len() == 2);
            network.send(A, B, 4, 0, &mut chance);
            assert!(drain(&mut network).is_empty());
        }
        assert!(lost > 10 && kept > 10);
    }

    #[test]
    fn nothing_of_an_older_link_comes_behind_a_newer_one() {
        for seed in 0..100 {
            let (mut network, _) = connected();
            let mut chance = Chance::new(seed);
            network.send(A, B, 1, 0, &mut chance);
            network.connect(A, B, 0, &mut chance);
            network.send(A, B, 2, 0, &mut chance);
            let heard = at_b(&drain(&mut network));
            let newer = heard
                .iter()
                .rposition(|what| *what == NetworkEvent::Connected);
            assert_eq!(newer, Some(heard.len() - 1), "{heard:?}");
        }
    }

    #[test]
    fn a_missed_disconnect_is_detected_when_the_next_link_is_refused() {
        let (mut network, mut chance) = connected();
        network.crash(A, Notice::Never, 0, &mut chance);
        assert_eq!(drain(&mut network), []);
        for heard in [vec![(B, NetworkEvent::Disconnected)], vec![]] {
            network.refuse(A, B, 10, &mut chance);
            assert_eq!(drain(&mut network), heard);
        }
    }

    #[test]
    fn a_crashed_node_receives_nothing_and_its_peers_notice() {
        let (mut network, mut chance) = connected();
        network.send(B, A, 1, 0, &mut chance);
        network.crash(A, Notice::After(5_000_000), 0, &mut chance);
        let woken = network.take_wakeups();
        assert!(woken.iter().any(|(at, way)| *at > 5_000_000 && way.to == B));
        network.wake_up(B);
        assert_eq!(drain(&mut network), [(B, NetworkEvent::Disconnected)]);
    }
}
