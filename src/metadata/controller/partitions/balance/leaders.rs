//! Balances preferred leaders by reordering replica lists. No data moves.

use std::collections::VecDeque;

use super::overview::Reason;
use super::{BrokerIndex, PlacedPartition, Spread};
use dohle_base::cold::ColdSort;

/// Partitions indexed by preferred leader and follower. Stale entries are dropped when a lookup meets them.
struct Turns {
    members: usize,
    partitions: Vec<Vec<usize>>,
    may_change: fn(&PlacedPartition) -> bool,
}

impl Turns {
    fn of(spread: &Spread<'_>, may_change: fn(&PlacedPartition) -> bool) -> Self {
        let members = spread.members.len();
        let mut turns = Self {
            members,
            partitions: vec![Vec::new(); members * members],
            may_change,
        };
        for index in 0..spread.partitions.len() {
            turns.add(spread, index);
        }
        turns
    }

    fn add(&mut self, spread: &Spread<'_>, index: usize) {
        let Some(placed) = spread
            .partitions
            .get(index)
            .filter(|placed| (self.may_change)(placed))
        else {
            return;
        };
        let Some((leader, others)) = placed.replicas.split_first() else {
            return;
        };
        for other in others {
            let of_both = self.partitions.get_mut(leader * self.members + other);
            if let Some(of_both) = of_both {
                of_both.push(index);
            }
        }
    }

    /// A partition that could be led by `to` instead of `from`.
    fn find(&mut self, spread: &Spread<'_>, from: BrokerIndex, to: BrokerIndex) -> Option<usize> {
        let of_both = self.partitions.get_mut(from * self.members + to)?;
        while let Some(index) = of_both.last().copied() {
            let replicas = spread.partitions.get(index).map(|placed| &placed.replicas);
            if replicas.is_some_and(|all| all.first() == Some(&from) && all.contains(&to)) {
                return Some(index);
            }
            of_both.pop();
        }
        None
    }
}

impl Spread<'_> {
    /// Reorders the replicas of the partitions that `may_change` accepts. Stops when no broker can pass a preferred leadership, directly or through
    /// other brokers, to a broker that has at least two fewer.
    pub(super) fn even_leaders(&mut self, may_change: fn(&PlacedPartition) -> bool) {
        let mut turns = Turns::of(self, may_change);
        loop {
            let mut by_load: Vec<BrokerIndex> = (0..self.members.len()).collect();
            by_load.cold_sort_by_key(|at| std::cmp::Reverse(self.leaders(*at)));
            let mut paths = by_load.into_iter();
            let Some(path) = paths.find_map(|from| self.path_to_less_loaded(&mut turns, from))
            else {
                return;
            };
            for (from, to) in path {
                if let Some(index) = turns.find(self, from, to) {
                    self.turn(index, to, Reason::LeaderCount);
                    turns.add(self, index);
                }
            }
        }
    }

    fn leaders(&self, at: BrokerIndex) -> u32 {
        self.members.get(at).map_or(0, |member| member.leaders)
    }

    /// The shortest path to a broker with at least two fewer leaderships. Each step passes on one partition.
    fn path_to_less_loaded(
        &self,
        turns: &mut Turns,
        from: BrokerIndex,
    ) -> Option<Vec<(BrokerIndex, BrokerIndex)>> {
        let mut came_from: Vec<Option<BrokerIndex>> = vec![None; self.members.len()];
        let mut next = VecDeque::from([from]);
        while let Some(at) = next.pop_front() {
            if self.leaders(at) + 2 <= self.leaders(from) {
                let mut steps = Vec::new();
                let mut to = at;
                while to != from {
                    let before = came_from.get(to).copied().flatten()?;
                    steps.push((before, to));
                    to = before;
                }
                return Some(steps);
            }
            for (to, member) in self.members.iter().enumerate() {
                let known = to == from || came_from.get(to).is_none_or(Option::is_some);
                if member.stays
                    && !member.is_suspect
                    && !known
                    && turns.find(self, at, to).is_some()
                {
                    if let Some(before) = came_from.get_mut(to) {
                        *before = Some(at);
                    }
                    next.push_back(to);
                }
            }
        }
        None
    }

    pub(super) fn turn(&mut self, index: usize, to: BrokerIndex, reason: Reason) {
        let Some(placed) = self.partitions.get_mut(index) else {
            return;
        };
        let Some(position) = placed.replicas.iter().position(|at| *at == to) else {
            return;
        };
        let from = placed.replicas.first().copied();
        placed.replicas.swap(0, position);
        placed.leader_reason = Some(reason);
        for (at, change) in [(from, -1), (Some(to), 1)] {
            if let Some(member) = at.and_then(|at| self.members.get_mut(at)) {
                member.leaders = member.leaders.saturating_add_signed(change);
                member.traffic.load += f64::from(change) * placed.traffic;
            }
        }
    }
}
