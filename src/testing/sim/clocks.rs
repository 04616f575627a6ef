//! A partition's leader deletes by age while its clock steps in both directions, drifts, and stops in pauses of its virtual machine. It has up to two
//! peers with correct clocks, which come and go. Clients' timestamps are correct.
//!
//! No record and no tombstone may expire early. After a pause, retention must continue without waiting for the new time to count.

use std::collections::VecDeque;

use crate::chance::Chance;
use crate::runner::{Check, Simulation, count, soak_and_replay, trace};
use dohle_base::state_machine::{Now, Tick};
use dohle_base::types::{LeaderEpoch, NodeId, Offset, TimestampMs};
use dohle_partition_logic::clock_check::{CheckedTime, ClockCheck, SETTLE_MS, TOLERANCE_MS};
use dohle_partition_logic::record_age::RecordAges;

const START_MS: i64 = 1_800_000_000_000;
const STEP_MS: i64 = 30_000;
const RETENTION_MS: i64 = 600_000;
const HOUR_MS: i64 = 3_600_000;
/// Each of two agreeing clocks may be off by the tolerance.
const SLACK_MS: i64 = 2 * TOLERANCE_MS;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutation {
    /// Data expires by the wall clock alone.
    TrustWallClock,
    /// A deadline is set by the earliest clock.
    NoDeadlineMargin,
    /// The age of records on the monotonic clock is no witness.
    IgnoreAges,
}

#[derive(Default)]
struct World {
    mutation: Option<Mutation>,
    /// The true time.
    now: i64,
    tick: u64,
    /// How far the wall clock is ahead, and when the time service corrects that.
    error_ms: i64,
    corrected_at: i64,
    skew_ms: i64,
    check: ClockCheck,
    ages: RecordAges,
    /// The offset and the timestamp of each record.
    records: VecDeque<(i64, i64)>,
    end: i64,
    /// The delete horizon of each tombstone, and the true time at which it was set.
    tombstones: Vec<(TimestampMs, i64)>,
    /// Since when the wall clock has been correct and running.
    correct_since: i64,
}

impl World {
    fn clocks(&self) -> Now {
        Now {
            wall: TimestampMs(self.now + self.error_ms + self.skew_ms),
            tick: Tick(self.tick),
        }
    }

    /// A wrong clock is corrected before it would count as the new time.
    fn disturb(&mut self, chance: &mut Chance) {
        let amount = chance.pick(&[60_000, HOUR_MS / 2, 72 * HOUR_MS]).unwrap();
        let kind = chance
            .pick(&["ahead", "behind", "pause", "suspend"])
            .unwrap();
        trace(self.now, || format!("{kind}: {amount}"));
        count(kind, 1);
        self.error_ms = match kind {
            "ahead" => amount,
            "suspend" => 0,
            _ => -amount,
        };
        if matches!(kind, "pause" | "suspend") {
            self.now += amount;
        }
        if kind == "suspend" {
            self.tick += amount as u64;
        }
        self.corrected_at = self.now + chance.below(SETTLE_MS as u64 / 3) as i64;
        self.correct_since = self.corrected_at;
    }

    fn read_peers(&mut self, peers: i32, chance: &mut Chance) {
        let readings = (0..peers).map(|id| {
            let wall = TimestampMs(self.now + chance.below(1000) as i64);
            (
                NodeId(id),
                Now {
                    wall,
                    ..self.clocks()
                },
            )
        });
        let readings = Vec::from_iter(readings);
        self.check.on_readings(self.clocks(), readings);
    }

    fn apply_retention(&mut self, time: CheckedTime) -> Check {
        self.records.push_back((self.end, self.now));
        self.end += 1;
        let has_witness = time.lead_ms() > 0 && self.mutation != Some(Mutation::IgnoreAges);
        let aged_below = has_witness.then(|| {
            (self.ages).observe(
                LeaderEpoch(0),
                Tick(self.tick),
                Offset(self.end),
                RETENTION_MS,
            )
        });
        while let Some((offset, timestamp)) = self.records.front().copied() {
            let is_aged = aged_below.is_some_and(|below| offset < below.0);
            let now = if is_aged { time.wall } else { time.deletion };
            if now.0 - timestamp <= RETENTION_MS {
                let due = timestamp.max(self.correct_since) + RETENTION_MS * 9 / 8 + 3 * STEP_MS;
                return match self.now > due {
                    true => Err(format!("retention has stopped at offset {offset}")),
                    false => Ok(()),
                };
            }
            if self.now - timestamp < RETENTION_MS - SLACK_MS {
                return Err(format!("the record at offset {offset} expires early"));
            }
            count("expired records", 1);
            self.records.pop_front();
        }
        Ok(())
    }

    fn compact(&mut self, time: CheckedTime) -> Check {
        if !time.allows_deadlines() {
            return Ok(());
        }
        // Nothing protects a deadline that is set while every known clock is behind.
        let trusted_error = self.check.ahead_of_trusted_ms(self.clocks());
        let trusted_error = trusted_error.map(|ahead| self.error_ms - ahead);
        if self.error_ms.max(trusted_error.unwrap_or(i64::MIN)) >= -TOLERANCE_MS {
            let has_margin = self.mutation != Some(Mutation::NoDeadlineMargin);
            let margin_ms = i64::from(has_margin) * time.deadline_margin_ms();
            let horizon = TimestampMs(time.deletion.0 + margin_ms + RETENTION_MS);
            self.tombstones.push((horizon, self.now));
        }
        for (_, set_at) in self
            .tombstones
            .extract_if(.., |(at, _)| *at <= time.deletion)
        {
            if self.now - set_at < RETENTION_MS - SLACK_MS {
                return Err("a tombstone expires early".to_owned());
            }
            count("expired tombstones", 1);
        }
        Ok(())
    }
}

fn run(seed: u64, mutation: Option<Mutation>) -> Check {
    let mut chance = Chance::new(seed);
    let mut world = World {
        mutation,
        now: START_MS,
        ..World::default()
    };
    world.check.start_alone(world.clocks());
    let (peers, mut are_reachable) = (chance.below(3) as i32, true);
    for _ in 0..1000 {
        world.now += STEP_MS;
        world.tick += STEP_MS as u64;
        world.skew_ms = (world.skew_ms + chance.below(101) as i64 - 50).clamp(-1500, 1500);
        are_reachable ^= chance.permille(30);
        if world.now >= world.corrected_at {
            world.error_ms = 0;
        }
        if world.now >= world.corrected_at + 2 * STEP_MS && chance.permille(15) {
            world.disturb(&mut chance);
        }
        if chance.permille(900) {
            world.read_peers(if are_reachable { peers } else { 0 }, &mut chance);
        }
        let mut time = world.check.check(world.clocks());
        if mutation == Some(Mutation::TrustWallClock) {
            time.deletion = time.wall;
        }
        trace(world.now, || format!("{time:?}"));
        world.apply_retention(time)?;
        world.compact(time)?;
    }
    Ok(())
}

static SIMULATION: Simulation<Option<Mutation>> = Simulation::new(&run);
soak_and_replay!(SIMULATION);

#[test]
fn a_wrong_clock_deletes_nothing_early_and_stops_no_retention() {
    let kinds = ["ahead", "behind", "pause", "suspend", "expired tombstones"];
    SIMULATION.cover(0..2000, &kinds.map(|kind| (kind, 1000)));
}

#[test]
fn every_mutation_is_found() {
    SIMULATION.detect(&[
        (Some(Mutation::TrustWallClock), 0, "expires early"),
        (
            Some(Mutation::NoDeadlineMargin),
            0,
            "tombstone expires early",
        ),
        (Some(Mutation::IgnoreAges), 3, "retention has stopped"),
    ]);
}
