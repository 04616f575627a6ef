//! Faults of the switch between the nodes' network namespaces, some of which coincide with a killed or paused node.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, rngs::StdRng};

use super::diagnosis::UNREACHABLE;
use super::{Applied, Operator};
use crate::ensemble::Nodes as _;
use crate::swarm::checks::eventually;
use crate::swarm::plan::Feature;
use crate::switch::{Burst, Counts, Policy, Port, Switch};

/// The clients' port on the switch.
const CLIENTS: Port = 0;
const FAULTS_PER_STEP: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Two nodes cannot reach each other.
    Cut,
    CutOneWay,
    /// A node is cut off from the other nodes, but not from clients.
    Isolated,
    /// A node receives nothing from the other nodes.
    Deaf,
    /// A node cannot send to the other nodes.
    Mute,
    /// A partition between the largest minority and the majority.
    Split,
    /// Frames are lost, duplicated and reordered, sometimes also those of clients.
    Lossy,
    Slow,
    /// Bandwidth is limited to kilobytes per second.
    Narrow,
    /// A cut or an isolation that begins and ends repeatedly.
    Flapping,
    WithoutClients,
}

const KINDS: [Kind; 11] = [
    Kind::Cut,
    Kind::CutOneWay,
    Kind::Isolated,
    Kind::Deaf,
    Kind::Mute,
    Kind::Split,
    Kind::Lossy,
    Kind::Slow,
    Kind::Narrow,
    Kind::Flapping,
    Kind::WithoutClients,
];

/// These kinds always interrupt some traffic. A cut between two followers may not.
const SEPARATIONS: [Kind; 4] = [Kind::Isolated, Kind::Deaf, Kind::Mute, Kind::Split];

fn ms(random: &mut StdRng, from: u64, to: u64) -> Duration {
    Duration::from_millis(random.random_range(from..to))
}

fn one_way(from: &[Port], to: &[Port]) -> Vec<(Port, Port)> {
    let pairs = from
        .iter()
        .flat_map(|from| to.iter().map(|to| (*from, *to)));
    pairs.filter(|(from, to)| from != to).collect()
}

fn both_ways(some: &[Port], others: &[Port]) -> Vec<(Port, Port)> {
    [one_way(some, others), one_way(others, some)].concat()
}

impl Kind {
    /// The affected directions. The first of `nodes` is the victim.
    fn links(self, nodes: &[Port], random: &mut StdRng) -> Vec<(Port, Port)> {
        let (victim, others) = nodes.split_at(1);
        match self {
            Self::Cut => both_ways(victim, &others[..1]),
            Self::CutOneWay => vec![Self::Cut.links(nodes, random)[random.random_range(0..2)]],
            Self::Isolated => both_ways(victim, others),
            Self::Deaf => one_way(others, victim),
            Self::Mute => one_way(victim, others),
            Self::Split => {
                let (minority, majority) = nodes.split_at((nodes.len() - 1) / 2);
                both_ways(minority, majority)
            }
            Self::Lossy | Self::Slow | Self::Narrow => {
                let mut ports = nodes.to_vec();
                ports.extend((self == Self::Lossy && random.random_ratio(1, 3)).then_some(CLIENTS));
                both_ways(if random.random() { victim } else { nodes }, &ports)
            }
            Self::Flapping if random.random() => Self::Cut.links(nodes, random),
            Self::Flapping => Self::Isolated.links(nodes, random),
            Self::WithoutClients => both_ways(victim, &[CLIENTS]),
        }
    }

    fn policy(self, random: &mut StdRng) -> Policy {
        match self {
            Self::Lossy => Policy {
                loss: random.random_range(0.05..0.3),
                burst: Burst {
                    begin: if random.random_ratio(1, 3) { 0.02 } else { 0.0 },
                    end: 0.2,
                },
                delay: ms(random, 0, 30),
                jitter: ms(random, 0, 20),
                duplicate: random.random_range(0.0..0.05),
                overtake: random.random_range(0.0..0.2),
                ..Policy::default()
            },
            Self::Slow => Policy {
                delay: ms(random, 50, 200),
                jitter: ms(random, 0, 50),
                ..Policy::default()
            },
            Self::Narrow => Policy {
                bytes_per_second: Some(random.random_range(20_000..200_000)),
                delay: ms(random, 0, 20),
                ..Policy::default()
            },
            _ => Policy::CUT,
        }
    }
}

impl Operator<'_> {
    pub(super) fn disturb_network(&mut self) -> Result<Applied> {
        let mut kinds = KINDS;
        kinds.shuffle(&mut self.random);
        // Every step both cuts links and loses frames.
        let required = [self.pick(&SEPARATIONS)?, Kind::Lossy];
        kinds.sort_by_key(|kind| !required.contains(kind));
        for &kind in &kinds[..FAULTS_PER_STEP] {
            self.network_fault(kind)?;
            self.recover()?;
        }
        Ok(true)
    }

    /// Fails if the nodes' traffic bypasses the fault, which would make the step prove nothing.
    fn wait_for_effect(&self, kind: Kind, switch: &Switch, before: Counts) -> Result<()> {
        eventually(self.shared, "a network fault has no effect", || {
            let counts = switch.counts();
            let has_effect = match kind {
                Kind::Lossy => counts.lost > before.lost,
                _ => !SEPARATIONS.contains(&kind) || counts.cut > before.cut,
            };
            ensure!(has_effect, "{kind:?}: {counts:?}");
            Ok(())
        })
    }

    fn network_fault(&mut self, kind: Kind) -> Result<()> {
        let cluster = self.cluster;
        let switch = cluster.switch().context("the run has no switch")?;
        let mut nodes: Vec<Port> = (1..=cluster.nodes().into()).collect();
        nodes.shuffle(&mut self.random);
        // Failures of the active controller are the most likely to expose bugs.
        if self.random.random() {
            let leader = Port::from(cluster.leader()?);
            nodes.sort_by_key(|node| *node != leader);
        }
        let (links, policy) = (
            kind.links(&nodes, &mut self.random),
            kind.policy(&mut self.random),
        );
        cluster.note(&format!("network fault {kind:?} on {links:?}: {policy:?}"));
        let links: Vec<_> = links
            .into_iter()
            .map(|(from, to)| (from, to, policy))
            .collect();
        let before = switch.counts();
        switch.set(&links);
        self.wait_for_effect(kind, switch, before)?;
        if self.shared.has(Feature::LastingFaults)
            && (SEPARATIONS.contains(&kind) || kind == Kind::WithoutClients)
        {
            self.expect_finding(UNREACHABLE)?;
        }
        let (started, duration) = (Instant::now(), ms(&mut self.random, 500, 5000));
        let mut process_fault = self
            .random
            .random_ratio(1, 3)
            .then(|| duration.mul_f64(self.random.random()));
        let mut is_disturbed = false;
        while started.elapsed() < duration {
            if !is_disturbed {
                switch.set(&links);
                is_disturbed = true;
            } else if kind == Kind::Flapping {
                switch.heal();
                is_disturbed = false;
            }
            std::thread::sleep(ms(&mut self.random, 30, 700));
            if process_fault
                .take_if(|at| started.elapsed() >= *at)
                .is_some()
            {
                match self.random.random_ratio(2, 3) {
                    true => self.kill()?,
                    false => self.pause()?,
                };
            } else if self.random.random_ratio(1, 5) {
                cluster.restart_all()?;
            }
        }
        switch.heal();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    #[test]
    fn faults_affect_the_directions_that_they_name() {
        let links = |kind: Kind, nodes: &[Port]| kind.links(nodes, &mut StdRng::seed_from_u64(1));
        assert_eq!(links(Kind::Deaf, &[2, 1, 3]), [(1, 2), (3, 2)]);
        assert_eq!(links(Kind::Mute, &[2, 1, 3]), [(2, 1), (2, 3)]);
        assert_eq!(
            links(Kind::Isolated, &[2, 1, 3]),
            [(2, 1), (2, 3), (1, 2), (3, 2)]
        );
        let split = links(Kind::Split, &[1, 2, 3, 4, 5]);
        assert_eq!(split.len(), 12);
        assert!(split.iter().all(|(from, to)| (*from <= 2) != (*to <= 2)));
    }
}
