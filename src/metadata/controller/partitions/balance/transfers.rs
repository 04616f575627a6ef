//! Equalizes traffic or bytes by transferring leaderships or replicas between pairs of brokers.
//!
//! The broker that is farthest from its share goes first. Load flows from a surplus to a deficit wherever possible, so that no byte is copied
//! only to make room for another. Every transfer narrows the gap between its two brokers, so the search ends.

use std::collections::{BTreeMap, BTreeSet};

use super::load::{Goal, Level};
use super::overview::Reason;
use super::{BrokerIndex, Member, PlacedPartition, Spread};
use dohle_base::cold::ColdSort;

/// A plan aims for this deviation from the shares. It is well within `TOLERANCE`, so that small changes start no further rebalance.
pub(super) const TARGET: f64 = 0.05;
/// Up to this deviation, no copying starts, and none is wasted.
pub(super) const ACCEPTABLE: f64 = 0.08;
/// A transfer must gain this much for each byte that it copies, both relative to a broker's share.
const MIN_GAIN_PER_COST: f64 = 0.25;
/// A transfer must gain this fraction of a broker's share.
const MIN_GAIN: f64 = 0.002;
/// The number of partitions on each side that the search for a swap considers.
const MAX_SWAP_CANDIDATES: usize = 48;
/// The number of replicas that one call of `equalize` examines, after which it keeps the result so far.
const MAX_EXAMINED: usize = 5_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lever {
    Leaders,
    Replicas(Goal),
}

impl Lever {
    fn goal(self) -> Goal {
        match self {
            Self::Leaders => Goal::Traffic,
            Self::Replicas(goal) => goal,
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct Route {
    lever: Lever,
    from: BrokerIndex,
    to: BrokerIndex,
}

impl Route {
    fn reversed(self) -> Self {
        Self {
            from: self.to,
            to: self.from,
            ..self
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct Candidate {
    index: usize,
    topic: usize,
    position: usize,
    /// The load that moves with the partition.
    weight: f64,
    /// The gain that justifies the additional copying. It is negative if the transfer cancels a planned copy.
    threshold: f64,
}

impl Member<'_> {
    pub(super) fn level(&self, goal: Goal) -> Level {
        match goal {
            Goal::Traffic => self.traffic,
            Goal::Bytes => self.bytes,
        }
    }

    /// Lighter partitions are not worth a move: together, they have less than a twentieth of the broker's load.
    pub(super) fn min_weight(&self, goal: Goal) -> f64 {
        (self.level(goal).load / (20 * self.loaded.len().max(1)) as f64).max(f64::MIN_POSITIVE)
    }
}

impl Spread<'_> {
    fn level(&self, at: BrokerIndex, goal: Goal) -> Level {
        self.members
            .get(at)
            .map(|member| member.level(goal))
            .unwrap_or_default()
    }

    /// Returns whether the plan changed.
    pub(super) fn equalize(&mut self, lever: Lever) -> bool {
        let goal = lever.goal();
        let brokers = (0..self.members.len()).filter(|at| self.level(*at, goal).share > 0.0);
        let brokers: Vec<BrokerIndex> = brokers.collect();
        let (mut exhausted, mut has_changed, mut may_retry) = (BTreeSet::new(), false, false);
        self.examined = 0;
        while self.examined < MAX_EXAMINED {
            let bound = if has_changed || lever == Lever::Leaders {
                TARGET
            } else {
                ACCEPTABLE
            };
            let open = brokers.iter().filter(|at| !exhausted.contains(*at));
            let open = open.map(|at| (self.level(*at, goal).deviation().abs(), *at));
            match open
                .filter(|(deviation, _)| *deviation > bound)
                .max_by(|a, b| a.0.total_cmp(&b.0))
            {
                Some((_, at)) if self.improve(lever, at, &brokers) => {
                    (has_changed, may_retry) = (true, !exhausted.is_empty());
                }
                Some((_, at)) => drop(exhausted.insert(at)),
                None if std::mem::take(&mut may_retry) => exhausted.clear(),
                None => break,
            }
        }
        has_changed
    }

    /// Brings one broker closer to its share.
    fn improve(&mut self, lever: Lever, at: BrokerIndex, brokers: &[BrokerIndex]) -> bool {
        let deviation = self.level(at, lever.goal()).deviation();
        let may_waste = lever == Lever::Leaders || deviation.abs() > ACCEPTABLE;
        let partners = brokers.iter().map(|other| {
            let route = Route {
                lever,
                from: at,
                to: *other,
            };
            let route = if deviation > 0.0 {
                route
            } else {
                route.reversed()
            };
            (
                self.level(*other, lever.goal()).deviation() * deviation.signum(),
                route,
            )
        });
        let mut partners: Vec<(f64, Route)> = partners
            .filter(|(other, _)| deviation.abs() - other > TARGET / 2.0)
            .collect();
        partners.cold_sort_by(|a, b| a.0.total_cmp(&b.0));
        let mut opposite = partners.iter().filter(|(other, _)| *other < 0.0);
        opposite.any(|(_, route)| self.fill(*route, self.direct_amount(*route)))
            || may_waste
                && partners.iter().any(|(_, route)| {
                    // The transfer need not take the broker further than to its target.
                    let needed =
                        (deviation.abs() - TARGET / 2.0) * self.level(at, lever.goal()).share;
                    self.fill(*route, self.equalizing_amount(*route).min(needed))
                        || self.exchange(*route)
                })
    }

    fn ends(&self, route: Route) -> (Level, Level) {
        let goal = route.lever.goal();
        (self.level(route.from, goal), self.level(route.to, goal))
    }

    /// The load that can move without taking either broker past its share.
    fn direct_amount(&self, route: Route) -> f64 {
        let (from, to) = self.ends(route);
        (from.load - from.share).min(to.share - to.load)
    }

    /// The load that gives both brokers the same deviation.
    fn equalizing_amount(&self, route: Route) -> f64 {
        let (from, to) = self.ends(route);
        (from.load * to.share - to.load * from.share) / (from.share + to.share)
    }

    fn min_gain(&self, route: Route) -> f64 {
        let (from, to) = self.ends(route);
        MIN_GAIN * from.share.min(to.share)
    }

    /// Transfers up to `amount`, heaviest partitions first. Copies for the sake of traffic start with the most traffic per byte instead.
    fn fill(&mut self, route: Route, amount: f64) -> bool {
        let min_gain = self.min_gain(route);
        if amount < min_gain {
            return false;
        }
        let mut candidates = self.candidates(route);
        candidates.retain(|candidate| (candidate.threshold..=amount).contains(&candidate.weight));
        if candidates
            .iter()
            .map(|candidate| candidate.weight)
            .sum::<f64>()
            < min_gain
        {
            return false;
        }
        if route.lever == Lever::Replicas(Goal::Traffic) {
            let cost = |candidate: &Candidate| candidate.threshold.max(0.0) / candidate.weight;
            candidates.sort_by(|a, b| cost(a).total_cmp(&cost(b)));
        }
        let mut surpluses = self.topic_surpluses(route);
        let mut remaining = amount;
        // Prefer free transfers, and those that keep each topic spread out, because a topic's partitions tend to peak together.
        for (must_be_free, must_spread) in
            [(true, true), (true, false), (false, true), (false, false)]
        {
            candidates.retain(|candidate| {
                let surplus = surpluses.entry(candidate.topic).or_default();
                let is_taken = remaining >= min_gain.max(candidate.weight)
                    && (!must_be_free || candidate.threshold <= 0.0)
                    && (!must_spread || *surplus > 0)
                    && self.permits(route, candidate, None);
                if is_taken {
                    self.transfer(route, candidate);
                    remaining -= candidate.weight;
                    *surplus -= 2;
                }
                !is_taken
            });
        }
        remaining < amount
    }

    /// For each topic, how many more replicas or leaderships the source has than the destination.
    fn topic_surpluses(&self, route: Route) -> BTreeMap<usize, i32> {
        let mut surpluses = BTreeMap::new();
        for (at, sign) in [(route.from, 1), (route.to, -1)] {
            let held = self
                .members
                .get(at)
                .into_iter()
                .flat_map(|member| &member.loaded);
            for placed in held.filter_map(|index| self.partitions.get(*index)) {
                if route.lever.goal() == Goal::Bytes || placed.position(at) == Some(0) {
                    *surpluses.entry(placed.topic).or_default() += sign;
                }
            }
        }
        surpluses
    }

    /// Transfers one partition that is too heavy for `fill`, possibly in exchange for a lighter one.
    fn exchange(&mut self, route: Route) -> bool {
        let sample = |all: Vec<Candidate>| -> Vec<Candidate> {
            let step = all.len().div_ceil(MAX_SWAP_CANDIDATES).max(1);
            all.into_iter().step_by(step).collect()
        };
        let (outgoing, incoming) = (
            sample(self.candidates(route)),
            sample(self.candidates(route.reversed())),
        );
        self.examined += outgoing.len() * incoming.len();
        let (amount, min_gain) = (self.equalizing_amount(route), self.min_gain(route));
        let (mut best, mut best_score) = (None, 0.0);
        for sent in &outgoing {
            for returned in std::iter::once(None).chain(incoming.iter().map(Some)) {
                let net = sent.weight - returned.map_or(0.0, |returned| returned.weight);
                let gain = net.min(2.0 * amount - net);
                let score =
                    gain - sent.threshold - returned.map_or(0.0, |returned| returned.threshold);
                if gain >= min_gain
                    && score > best_score
                    && self.permits(route, sent, returned)
                    && returned
                        .is_none_or(|returned| self.permits(route.reversed(), returned, Some(sent)))
                {
                    (best, best_score) = (Some((sent, returned)), score);
                }
            }
        }
        if let Some((sent, returned)) = best {
            self.transfer(route, sent);
            if let Some(returned) = returned {
                self.transfer(route.reversed(), returned);
            }
        }
        best.is_some()
    }

    /// The partitions that can take the route, heaviest first.
    fn candidates(&mut self, route: Route) -> Vec<Candidate> {
        let Some(source) = self.members.get(route.from) else {
            return Vec::new();
        };
        self.examined += source.loaded.len() + 1;
        let goal = route.lever.goal();
        let min_weight = source.min_weight(goal);
        let threshold_per_byte = match source.bytes.share > 0.0 {
            true => MIN_GAIN_PER_COST * source.level(goal).share / source.bytes.share,
            false => 0.0,
        };
        let candidates = source.loaded.iter().filter_map(|index| {
            let placed = self.partitions.get(*index)?;
            let position = placed.position(route.from)?;
            let weight = match goal {
                Goal::Traffic => placed.traffic_at(position),
                Goal::Bytes => placed.bytes as f64,
            };
            if weight < min_weight {
                return None;
            }
            let copies = self.added_copies(route, placed, position)?;
            let threshold = copies * placed.bytes as f64 * threshold_per_byte;
            Some(Candidate {
                index: *index,
                topic: placed.topic,
                position,
                weight,
                threshold,
            })
        });
        let mut candidates: Vec<Candidate> = candidates.collect();
        candidates.sort_by(|a, b| b.weight.total_cmp(&a.weight));
        candidates
    }

    /// The change in the plan's number of copies: -1, 0 or 1. `None` if the partition cannot take the route.
    fn added_copies(&self, route: Route, placed: &PlacedPartition, position: usize) -> Option<f64> {
        let may_change = !placed.is_fixed && !placed.is_cooling_down();
        if route.lever == Lever::Leaders {
            return ((may_change || placed.loses_leader) && placed.replicas.contains(&route.to))
                .then_some(0.0);
        }
        let is_new = |at| !placed.original.contains(&at);
        let may_move = match is_new(route.from) {
            true => is_new(route.to) || !placed.reason.is_some_and(Reason::is_mandatory),
            false => may_change && !placed.outruns_copy,
        };
        (may_move && self.keeps_racks(placed, position, route.to))
            .then(|| f64::from(is_new(route.to)) - f64::from(is_new(route.from)))
    }

    /// Checks the conditions that earlier transfers affect. `returned` takes the opposite route at the same time.
    fn permits(&self, route: Route, candidate: &Candidate, returned: Option<&Candidate>) -> bool {
        let Some(placed) = self.partitions.get(candidate.index) else {
            return false;
        };
        // A leader change can usually correct the traffic that moves with a replica, unless the partition has no followers.
        let tied_traffic = |candidate: &Candidate| {
            let placed = self.partitions.get(candidate.index);
            placed
                .filter(|placed| placed.replicas.len() == 1 || self.has_copied_for_traffic)
                .map_or(0.0, |placed| placed.traffic_at(candidate.position))
        };
        let keeps_traffic = || {
            let traffic = tied_traffic(candidate) - returned.map_or(0.0, tied_traffic);
            let (from, to) = (
                self.level(route.from, Goal::Traffic),
                self.level(route.to, Goal::Traffic),
            );
            to.share == 0.0
                || traffic <= MIN_GAIN * to.share
                || to.load + traffic <= (1.0 + ACCEPTABLE) * to.share
                    && from.load - traffic >= (1.0 - ACCEPTABLE) * from.share
        };
        match route.lever {
            Lever::Leaders => true,
            Lever::Replicas(goal) => {
                self.has_room(placed, route.from, route.to)
                    && (goal == Goal::Traffic || keeps_traffic())
            }
        }
    }

    fn transfer(&mut self, route: Route, candidate: &Candidate) {
        let reason = match route.lever.goal() {
            Goal::Traffic => Reason::Traffic,
            Goal::Bytes => Reason::Bytes,
        };
        match route.lever {
            Lever::Leaders => self.turn(candidate.index, route.to, reason),
            Lever::Replicas(_) => {
                self.replace(candidate.index, candidate.position, route.to, reason)
            }
        }
    }
}
