//! Generates faults from a seed and applies them to a cluster. Generation is deterministic. A fault is a list of steps that ends by
//! restoring the cluster.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use rand::{RngExt as _, rngs::StdRng};
use rustix::process::Signal;
use serde::Serialize;

use super::records::{set_room, wipe};
use crate::ensemble::Nodes;
use crate::switch::{Burst, Policy, Port};

/// The clients' port on the switch.
const CLIENTS: Port = 0;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// `kill -9` and a restart.
    Killed,
    /// SIGSTOP for a while, then SIGCONT.
    Stopped,
    /// Two nodes cannot reach each other.
    Cut,
    /// Traffic between two nodes is dropped in one direction.
    CutOneWay,
    /// A node is cut off from the other nodes, but not from clients.
    Isolated,
    /// A node can send to the other nodes, but receives nothing from them.
    Deaf,
    /// A node receives from the other nodes, but cannot send to them.
    Mute,
    /// A network partition between a minority and a majority.
    Split,
    /// Frames are lost, duplicated and reordered. This affects all nodes or one, and sometimes clients too.
    Lossy,
    /// A delay of 50 to 200 ms in each direction.
    Slow,
    /// Bandwidth is limited to kilobytes per second.
    Narrow,
    /// A connection repeatedly fails and recovers.
    Flapping,
    /// Clients cannot reach a node.
    WithoutClients,
    /// kill -9 of all nodes at once.
    AllKilled,
    /// A node is killed and restarts without its records.
    Wiped,
    /// A node temporarily treats its disk as full.
    Full,
}

impl Kind {
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    Links(Vec<(Port, Port, Policy)>),
    Heal,
    Kill(u16),
    Restart(u16),
    KillAll,
    RestartAll,
    Stop(u16),
    Continue(u16),
    /// Deletes the records of a stopped node.
    Wipe(u16),
    Fill(u16),
    MakeRoom(u16),
}

#[derive(Debug, Clone, PartialEq)]
pub struct Fault {
    pub kind: Kind,
    /// The affected node, if there is only one.
    pub node: Option<u16>,
    /// Whether a process is also killed or paused during the fault.
    pub combined: bool,
    /// The steps, sorted by their time since the start of the fault.
    pub steps: Vec<(Duration, Step)>,
}

/// The facts about the cluster that are needed to choose a fault.
#[derive(Debug, Clone, Copy)]
pub struct Scene {
    pub nodes: u16,
    pub leader: u16,
    pub network: bool,
    pub records: bool,
}

fn ms(random: &mut StdRng, from: u64, to: u64) -> Duration {
    Duration::from_millis(random.random_range(from..to))
}

impl Scene {
    /// Chooses a node. Prefers the leader, whose failures are the most likely to expose bugs.
    fn node(&self, random: &mut StdRng) -> u16 {
        if random.random_ratio(1, 2) {
            self.leader
        } else {
            random.random_range(1..=self.nodes)
        }
    }

    fn others(&self, node: u16) -> impl Iterator<Item = u16> {
        (1..=self.nodes).filter(move |other| *other != node)
    }

    fn from(&self, node: u16, policy: Policy) -> Vec<(Port, Port, Policy)> {
        let others = self.others(node);
        others
            .map(|other| (node.into(), other.into(), policy))
            .collect()
    }

    fn around(&self, node: u16, policy: Policy) -> Vec<(Port, Port, Policy)> {
        let from = self.from(node, policy).into_iter();
        from.flat_map(|(a, b, policy)| [(a, b, policy), (b, a, policy)])
            .collect()
    }

    fn between(
        &self,
        random: &mut StdRng,
        policy: Policy,
        clients: bool,
    ) -> Vec<(Port, Port, Policy)> {
        let first = if clients { CLIENTS } else { 1 };
        if random.random_ratio(1, 2) {
            let node = self.node(random);
            let mut links = self.around(node, policy);
            if clients {
                links.extend([
                    (CLIENTS, node.into(), policy),
                    (node.into(), CLIENTS, policy),
                ]);
            }
            return links;
        }
        let ports = first..=usize::from(self.nodes);
        let pairs = ports
            .clone()
            .flat_map(|from| ports.clone().map(move |to| (from, to)));
        pairs
            .filter(|(from, to)| from != to)
            .map(|(from, to)| (from, to, policy))
            .collect()
    }

    pub fn draw(&self, random: &mut StdRng) -> Fault {
        if self.records && random.random_ratio(1, 4) {
            return self.of_disks(random);
        }
        if !self.network {
            return if random.random_ratio(1, 4) {
                self.stopped(random)
            } else {
                self.killed(random)
            };
        }
        match random.random_range(0..10) {
            0 | 1 => self.killed(random),
            2 => self.stopped(random),
            _ => self.of_network(random),
        }
    }

    fn killed(&self, random: &mut StdRng) -> Fault {
        let node = self.node(random);
        Fault {
            kind: Kind::Killed,
            node: Some(node),
            combined: false,
            steps: vec![
                (Duration::ZERO, Step::Kill(node)),
                (ms(random, 0, 1500), Step::Restart(node)),
            ],
        }
    }

    fn stopped(&self, random: &mut StdRng) -> Fault {
        let node = self.node(random);
        Fault {
            kind: Kind::Stopped,
            node: Some(node),
            combined: false,
            steps: vec![
                (Duration::ZERO, Step::Stop(node)),
                (ms(random, 100, 4000), Step::Continue(node)),
            ],
        }
    }

    /// Chooses a fault that is relevant only to runs with records.
    fn of_disks(&self, random: &mut StdRng) -> Fault {
        let node = self.node(random);
        let back = ms(random, 0, 1500);
        let (kind, node, steps) = match random.random_range(0..3) {
            0 => {
                let steps = vec![(Duration::ZERO, Step::KillAll), (back, Step::RestartAll)];
                (Kind::AllKilled, None, steps)
            }
            1 => {
                let steps = vec![
                    (Duration::ZERO, Step::Kill(node)),
                    (Duration::ZERO, Step::Wipe(node)),
                    (back, Step::Restart(node)),
                ];
                (Kind::Wiped, Some(node), steps)
            }
            _ => {
                let steps = vec![
                    (Duration::ZERO, Step::Fill(node)),
                    (back, Step::MakeRoom(node)),
                ];
                (Kind::Full, Some(node), steps)
            }
        };
        Fault {
            kind,
            node,
            combined: false,
            steps,
        }
    }

    fn of_network(&self, random: &mut StdRng) -> Fault {
        let node = self.node(random);
        let other = self
            .others(node)
            .nth(random.random_range(0..usize::from(self.nodes) - 1));
        let other = Port::from(other.unwrap_or(1));
        let port = Port::from(node);
        let pair = vec![(port, other, Policy::CUT), (other, port, Policy::CUT)];
        let long = ms(random, 500, 5000);
        let (kind, links, lasts) = match random.random_range(0..13) {
            0 => (Kind::Cut, pair, long),
            1 => {
                let way = vec![pair[random.random_range(0..2)]];
                (Kind::CutOneWay, way, long)
            }
            2 => (Kind::Isolated, self.around(node, Policy::CUT), long),
            3 => {
                // Long enough for a new leader to be elected, plus a margin.
                let lasts = ms(random, 3000, 5000);
                let links = self.around(self.leader, Policy::CUT);
                return self.finish(random, Kind::Isolated, Some(self.leader), links, lasts);
            }
            4 => {
                let mut links = self.around(node, Policy::CUT);
                links.retain(|(_, to, _)| *to == port);
                (Kind::Deaf, links, long)
            }
            5 => (Kind::Mute, self.from(node, Policy::CUT), long),
            6 => (Kind::Split, self.split(random, node), long),
            7 | 8 => {
                let clients = random.random_ratio(1, 3);
                let policy = lossy(random);
                (Kind::Lossy, self.between(random, policy, clients), long)
            }
            9 => {
                let policy = Policy {
                    delay: ms(random, 50, 200),
                    jitter: ms(random, 0, 50),
                    ..Policy::default()
                };
                (Kind::Slow, self.between(random, policy, false), long)
            }
            10 => {
                let policy = Policy {
                    bytes_per_second: Some(random.random_range(20_000..200_000)),
                    delay: ms(random, 0, 20),
                    ..Policy::default()
                };
                (Kind::Narrow, self.between(random, policy, false), long)
            }
            11 => {
                let whole = random.random_ratio(1, 2);
                let links = if whole {
                    self.around(node, Policy::CUT)
                } else {
                    pair
                };
                (Kind::Flapping, links, long)
            }
            _ => {
                let cut = [(CLIENTS, port), (port, CLIENTS)];
                let links = cut.map(|(from, to)| (from, to, Policy::CUT)).to_vec();
                (Kind::WithoutClients, links, long)
            }
        };
        let alone = matches!(kind, Kind::Isolated | Kind::Deaf | Kind::Mute);
        self.finish(random, kind, alone.then_some(node), links, lasts)
    }

    /// Returns the policies that separate a minority, including `node`, from the other nodes.
    fn split(&self, random: &mut StdRng, node: u16) -> Vec<(Port, Port, Policy)> {
        let mut small = vec![node];
        while small.len() < usize::from(self.nodes - 1) / 2 {
            let next = random.random_range(1..=self.nodes);
            if !small.contains(&next) {
                small.push(next);
            }
        }
        let large = (1..=self.nodes).filter(|node| !small.contains(node));
        large
            .flat_map(|a| small.iter().map(move |b| (Port::from(a), Port::from(*b))))
            .flat_map(|(a, b)| [(a, b, Policy::CUT), (b, a, Policy::CUT)])
            .collect()
    }

    /// Builds the fault's steps, and sometimes adds a process fault.
    fn finish(
        &self,
        random: &mut StdRng,
        kind: Kind,
        node: Option<u16>,
        links: Vec<(Port, Port, Policy)>,
        lasts: Duration,
    ) -> Fault {
        let mut steps = vec![(Duration::ZERO, Step::Links(links.clone()))];
        if kind == Kind::Flapping {
            let mut at = ms(random, 30, 500);
            while at < lasts {
                let healed = steps.len() % 2 == 1;
                let step = if healed {
                    Step::Heal
                } else {
                    Step::Links(links.clone())
                };
                steps.push((at, step));
                at += ms(random, 30, 700);
            }
        }
        steps.push((lasts, Step::Heal));
        let combined = random.random_ratio(1, 3);
        if combined {
            let victim = self.node(random);
            let at = lasts.mul_f64(random.random());
            // The process often comes back only after the network has recovered.
            let back = at + ms(random, 0, 2500);
            let (harm, undo) = if random.random_ratio(2, 3) {
                (Step::Kill(victim), Step::Restart(victim))
            } else {
                (Step::Stop(victim), Step::Continue(victim))
            };
            steps.extend([(at, harm), (back, undo)]);
            steps.sort_by_key(|(at, _)| *at);
        }
        Fault {
            kind,
            node,
            combined,
            steps,
        }
    }
}

fn lossy(random: &mut StdRng) -> Policy {
    let burst = Burst {
        begin: 0.02,
        end: 0.2,
    };
    Policy {
        loss: random.random_range(0.05..0.3),
        burst: if random.random_ratio(1, 3) {
            burst
        } else {
            Burst::default()
        },
        delay: ms(random, 0, 30),
        jitter: ms(random, 0, 20),
        duplicate: random.random_range(0.0..0.05),
        overtake: random.random_range(0.0..0.2),
        ..Policy::default()
    }
}

impl Fault {
    pub fn lasts(&self) -> Duration {
        self.steps.last().map_or(Duration::ZERO, |(at, _)| *at)
    }

    /// A human-readable description.
    pub fn summary(&self) -> String {
        let steps = self.steps.iter().map(|(at, step)| {
            let what = match step {
                Step::Links(links) => match links.first() {
                    Some((from, to, policy)) if policy.cut => {
                        format!("{} links as {from} to {to} cut", links.len())
                    }
                    Some((from, to, policy)) => {
                        format!("{} links as {from} to {to}: {policy:?}", links.len())
                    }
                    None => String::new(),
                },
                other => format!("{other:?}"),
            };
            format!("{} ms {what}", at.as_millis())
        });
        format!("{:?}: {}", self.kind, steps.collect::<Vec<_>>().join("; "))
    }

    /// Injects the fault and returns its start time.
    pub fn play(&self, cluster: &dyn Nodes) -> Result<Instant> {
        let started = Instant::now();
        for (at, step) in &self.steps {
            thread::sleep((started + *at).saturating_duration_since(Instant::now()));
            let switch = || cluster.switch().context("a network that cannot fail");
            match step {
                Step::Links(links) => switch()?.set(links),
                Step::Heal => switch()?.heal(),
                Step::Kill(node) => cluster.kill(*node)?,
                Step::Restart(node) => cluster.restart(*node)?,
                Step::KillAll => cluster.kill_all()?,
                Step::RestartAll => cluster.restart_all()?,
                Step::Stop(node) => cluster.signal(*node, Signal::STOP)?,
                Step::Continue(node) => cluster.signal(*node, Signal::CONT)?,
                Step::Wipe(node) => wipe(cluster, *node)?,
                Step::Fill(node) => set_room(cluster, *node, &i64::MAX.to_string())?,
                Step::MakeRoom(node) => set_room(cluster, *node, "-1")?,
            }
        }
        Ok(started)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::SeedableRng as _;

    use super::*;

    fn thousands(scene: Scene) -> Vec<Fault> {
        let mut random = StdRng::seed_from_u64(7);
        (0..5000).map(|_| scene.draw(&mut random)).collect()
    }

    const FIVE: Scene = Scene {
        nodes: 5,
        leader: 2,
        network: true,
        records: true,
    };

    #[test]
    fn every_fault_ends_with_everything_as_it_was() {
        for scene in [
            FIVE,
            Scene { nodes: 3, ..FIVE },
            Scene {
                network: false,
                ..FIVE
            },
        ] {
            for fault in thousands(scene) {
                assert!(fault.steps.is_sorted_by_key(|(at, _)| *at), "{fault:?}");
                assert!(fault.lasts() < Duration::from_secs(8), "{fault:?}");
                let (mut down, mut cut) = (BTreeSet::new(), false);
                for (_, step) in &fault.steps {
                    match step {
                        Step::Links(links) => {
                            assert!(!links.is_empty() && links.iter().all(|(a, b, _)| a != b));
                            cut = true;
                        }
                        Step::Heal => cut = false,
                        Step::KillAll => down.extend(1..=scene.nodes),
                        Step::RestartAll => down.clear(),
                        Step::Wipe(node) => assert!(down.contains(node)),
                        Step::Kill(node) | Step::Stop(node) | Step::Fill(node) => {
                            assert!(down.insert(*node));
                        }
                        Step::Restart(node) | Step::Continue(node) | Step::MakeRoom(node) => {
                            assert!(down.remove(node));
                        }
                    }
                }
                assert!(down.is_empty() && !cut, "{fault:?}");
            }
        }
    }

    #[test]
    fn every_kind_is_drawn_and_without_a_network_only_those_of_processes() {
        let kinds = |scene| {
            let faults = thousands(scene);
            faults
                .iter()
                .map(|fault| fault.kind)
                .collect::<BTreeSet<_>>()
        };
        assert_eq!(kinds(FIVE).len(), 16);
        let alone = kinds(Scene {
            network: false,
            records: false,
            ..FIVE
        });
        assert_eq!(alone, BTreeSet::from([Kind::Killed, Kind::Stopped]));
    }

    #[test]
    fn a_split_has_a_quorum_on_one_side() {
        for fault in thousands(FIVE)
            .iter()
            .filter(|fault| fault.kind == Kind::Split)
        {
            let Some((_, Step::Links(links))) = fault.steps.first() else {
                panic!("{fault:?}");
            };
            let alone = |node: &Port| links.iter().filter(|(from, _, _)| from == node).count();
            let counts: Vec<usize> = (1..=5).map(|node| alone(&node)).collect();
            assert_eq!(counts.iter().filter(|count| **count == 3).count(), 2);
            assert_eq!(counts.iter().filter(|count| **count == 2).count(), 3);
        }
    }

    #[test]
    fn an_isolated_node_still_has_clients() {
        let faults = thousands(FIVE);
        let isolated = faults.iter().filter(|fault| fault.kind == Kind::Isolated);
        for fault in isolated {
            let Some((_, Step::Links(links))) = fault.steps.first() else {
                panic!("{fault:?}");
            };
            assert_eq!(links.len(), 8);
            assert!(
                links
                    .iter()
                    .all(|(from, to, policy)| policy.cut && *from > 0 && *to > 0)
            );
        }
    }
}
