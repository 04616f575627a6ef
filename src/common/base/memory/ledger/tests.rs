//! The ledger's rules, and a seeded simulation of tasks with nested leases.

use super::*;
use Purpose::{Decompression, Partitions, Replication, Requests, Responses};

const MIB: usize = 1 << 20;

fn grants(ledger: &mut Ledger, purpose: Purpose, bytes: usize) -> usize {
    (0..1000)
        .filter(|_| ledger.request(purpose, bytes).1)
        .count()
}

#[test]
fn small_leases_overtake_large_ones() {
    let mut ledger = Ledger::new(256 * MIB);
    assert_eq!(grants(&mut ledger, Requests, MIB), 32);
    assert_eq!(grants(&mut ledger, Requests, MIB / 16), 64);
}

#[test]
fn charges_above_the_budget_leave_the_guarantees_and_the_reserve() {
    let mut ledger = Ledger::new(256 * MIB);
    ledger.resize(Partitions, None, 0, 300 * MIB);
    assert_eq!(ledger.available(Requests), 0);
    assert_eq!(grants(&mut ledger, Requests, MIB), 4);
    assert_eq!(grants(&mut ledger, Replication, MIB), 32);
}

#[test]
fn a_full_pool_leaves_room_for_requests_and_caches() {
    let mut ledger = Ledger::new(256 * MIB);
    ledger.resize(Purpose::ProducerState, None, 0, 224 * MIB);
    assert_eq!(
        (ledger.available(Requests), ledger.cache_room()),
        (32 * MIB, 32 * MIB)
    );
}

#[test]
fn leases_above_the_budget_are_granted_one_at_a_time() {
    assert_eq!(grants(&mut Ledger::new(MIB), Requests, 9 * MIB), 1);
}

/// A task acquires these purposes in order, and then releases all of them.
const STAGES: [Purpose; 3] = [Requests, Decompression, Responses];

struct Simulation {
    seed: u64,
    random: u64,
    ledger: Ledger,
    tasks: Vec<Vec<(Ticket, usize)>>,
    charged: usize,
}

impl Simulation {
    fn below(&mut self, bound: usize) -> usize {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.random >> 33) as usize % bound
    }

    fn leases(&self) -> impl Iterator<Item = (Ticket, usize)> {
        self.tasks.iter().flatten().copied()
    }

    fn granted(&self, filter: impl Fn(Ticket) -> bool) -> usize {
        let granted = self
            .leases()
            .filter(|(ticket, _)| filter(*ticket) && !self.ledger.is_waiting(*ticket));
        granted.map(|(_, bytes)| bytes).sum()
    }

    fn check_grant(&self, ticket: Ticket) {
        let (seed, limit) = (self.seed, self.ledger.limit);
        let same_queue =
            |other: Ticket| (other.purpose, other.class) == (ticket.purpose, ticket.class);
        let overtook = self
            .ledger
            .waiting
            .keys()
            .any(|other| same_queue(*other) && *other < ticket);
        assert!(!overtook, "seed {seed}: a lease overtook its queue");
        let total = self.charged + self.granted(|_| true);
        assert_eq!(total, self.ledger.used, "seed {seed}");
        let uncounted = self.charged.saturating_sub(limit / 8 * 5).min(limit / 4);
        let fits = total - uncounted <= limit / 8 * 7
            && self.granted(|other| other.purpose == ticket.purpose)
                <= ticket.purpose.share_of(limit);
        let is_alone = self.granted(|other| same_queue(other) && other != ticket) == 0;
        assert!(
            fits || is_alone || self.granted(same_queue) <= limit / 64,
            "seed {seed}: over the limit"
        );
    }

    fn end_task(&mut self, task: usize) {
        for (ticket, bytes) in self.tasks.swap_remove(task) {
            if !self.ledger.dequeue(ticket) {
                self.ledger.resize(ticket.purpose, Some(ticket), bytes, 0);
            }
        }
    }

    fn run_a_task(&mut self) {
        let is_ready = |task: &usize| {
            self.tasks[*task]
                .last()
                .is_none_or(|(ticket, _)| !self.ledger.is_waiting(*ticket))
        };
        let ready: Vec<usize> = (0..self.tasks.len()).filter(is_ready).collect();
        assert!(!ready.is_empty(), "seed {}: deadlock", self.seed);
        let task = ready[self.below(ready.len())];
        let Some(purpose) = STAGES.get(self.tasks[task].len()) else {
            return self.end_task(task);
        };
        let magnitude = 14 + self.below(13);
        let bytes = 1 + self.below(1 << magnitude);
        let (ticket, is_granted) = self.ledger.request(*purpose, bytes);
        self.tasks[task].push((ticket, bytes));
        if is_granted {
            self.check_grant(ticket);
        }
    }

    fn step(&mut self) {
        match self.below(30) {
            0 => {
                let canceled = self.below(self.tasks.len());
                self.end_task(canceled);
            }
            1 => {
                let charged = self.below(self.ledger.limit / 2 * 3);
                self.ledger.resize(Partitions, None, self.charged, charged);
                self.charged = charged;
            }
            _ => self.run_a_task(),
        }
        while let Some(ticket) = self.ledger.grant_next() {
            self.check_grant(ticket);
        }
    }
}

#[test]
fn simulated_tasks_all_finish_in_order_and_within_the_limits() {
    let mut waits = 0;
    for seed in 0..200 {
        let mut simulation = Simulation {
            seed,
            random: seed,
            ledger: Ledger::new(MIB << (seed % 9)),
            tasks: vec![Vec::new(); 50],
            charged: 0,
        };
        while !simulation.tasks.is_empty() {
            simulation.step();
        }
        assert_eq!(simulation.ledger.used, simulation.charged, "seed {seed}");
        waits += simulation.ledger.usage(Responses).waits;
    }
    assert!(waits > 100, "only {waits} nested leases had to wait");
}
