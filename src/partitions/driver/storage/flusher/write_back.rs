//! Decides when journaled records are written to their segments, and when those segments are synced. Pure: `segment_writer` drives it.
//!
//! A tail is written when it is old, or when memory is short. A journal file is *released* by syncing every log that has entries in it. Producers wait
//! for each journal sync on the same disk, so the release is spread over the filling of the other file, oldest log first. For the same reason, a busy log is
//! synced in pieces. Every sync counts toward the release.
//!
//! Invariant: `is_released` holds only after each entry from before the last switch has been followed by a successful sync of its log.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dohle_base::state_machine::Tick;
use dohle_base::types::{PartitionId, TopicId};

/// A log is synced after this many of its bytes have been journaled.
const PIECE_BYTES: usize = 1 << 20;
/// Equally busy logs complete their pieces together. A step therefore syncs one piece, or 1/PIECES_SHARE of those that have doubled while they waited.
const PIECES_SHARE: usize = 8;
/// Limits the tails and the pieces of one step, and its overdue logs unless rounds are throttled.
const MAX_STEP_LOGS: usize = 64;
const MAX_TAIL_AGE_MS: i64 = 500;
/// The pause between two syncs while the release is ahead of its schedule.
const PAUSE_MS: i64 = 20;
/// The delay before a failed sync is retried, for example on a full disk.
const RETRY_MS: i64 = 1000;
/// The level of an active file that has reached its limit.
pub(super) const FULL: u64 = 1000;
/// A release should be complete at this level, which is just below the target of a file that may grow.
const DONE_AT: u64 = 640;
/// From this level on, an unfinished release slows down the rounds, by `THROTTLE_STEP` for each further level.
const THROTTLE_AT: u64 = 750;
const THROTTLE_STEP: Duration = Duration::from_micros(40);

pub(super) type Key = (TopicId, PartitionId);

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step<L> {
    WriteTails(Vec<L>),
    /// Write the tails of these logs, sync their files, and call `on_synced`.
    Sync(Vec<L>),
    /// `None` means until the next event.
    Wait(Option<Tick>),
}

/// A log with journal entries that no sync has covered.
#[derive(Debug)]
struct Member<L> {
    log: L,
    /// Orders the members by their oldest entries.
    sequence: u64,
    bytes: usize,
    tail_deadline: Option<Tick>,
}

/// `L` is the driver's handle for a log.
#[derive(Debug, Default)]
pub(super) struct WriteBack<L> {
    members: BTreeMap<Key, Member<L>>,
    /// The logs of the running `Step::Sync`. A new entry makes such a log a member again.
    syncing: Vec<(Key, Member<L>)>,
    next_sequence: u64,
    /// Members with a lower sequence number have entries in the other file.
    switch_sequence: u64,
    /// Those members, by sequence number.
    unreleased: BTreeMap<u64, Key>,
    release_size: usize,
    /// The members with a complete piece, by sequence number.
    pieces: BTreeMap<u64, Key>,
    /// In order. A deadline is stale unless its member has the same one.
    tail_deadlines: VecDeque<(Tick, Key)>,
    is_memory_short: bool,
    /// How full the active file is, from 0 to `FULL`.
    level: u64,
    next_sync: Option<Tick>,
    /// When the release continues after a failure.
    retry: Option<Tick>,
}

impl<L: Clone> WriteBack<L> {
    /// Returns whether the driver must stop waiting.
    pub fn on_journaled(
        &mut self,
        key: Key,
        log: L,
        bytes: usize,
        has_tail: bool,
        now: Tick,
    ) -> bool {
        let member = self.members.entry(key).or_insert_with(|| Member {
            log: log.clone(),
            sequence: self.next_sequence,
            bytes: 0,
            tail_deadline: None,
        });
        self.next_sequence += 1;
        (member.log, member.bytes) = (log, member.bytes + bytes);
        let was_idle = self.tail_deadlines.is_empty();
        if has_tail && member.tail_deadline.is_none() {
            let due = now.plus_ms(MAX_TAIL_AGE_MS);
            member.tail_deadline = Some(due);
            self.tail_deadlines.push_back((due, key));
        }
        let completes_piece =
            member.bytes >= PIECE_BYTES && self.pieces.insert(member.sequence, key).is_none();
        completes_piece || has_tail && (was_idle || self.is_memory_short)
    }

    /// Forgets deleted logs, which would otherwise stay until the journal file is full.
    pub fn retain(&mut self, exists: impl Fn(&L) -> bool) {
        // Only a sync completes a release, because a round may be waiting for it.
        self.members
            .retain(|_, member| member.sequence < self.switch_sequence || exists(&member.log));
        self.pieces.retain(|_, key| self.members.contains_key(key));
    }

    /// Returns whether the driver must stop waiting.
    pub fn set_level(&mut self, level: u64) -> bool {
        self.level = level.min(FULL);
        self.overdue() > 0 && !self.is_blocked()
    }

    pub fn set_memory_short(&mut self, is_short: bool) {
        self.is_memory_short = is_short;
    }

    /// Whether the other journal file may be overwritten.
    pub fn is_released(&self) -> bool {
        let mut syncing = self.syncing.iter();
        self.unreleased.is_empty()
            && syncing.all(|(_, member)| member.sequence >= self.switch_sequence)
    }

    /// Whether the release has failed and waits for its retry.
    pub fn is_blocked(&self) -> bool {
        self.retry.is_some()
    }

    /// Starts the release of the file that was active. Returns the number of logs to sync.
    pub fn on_switched(&mut self) -> usize {
        assert!(
            self.is_released(),
            "a journal file was reused before its release"
        );
        let members = self.members.iter();
        self.unreleased = members
            .map(|(key, member)| (member.sequence, *key))
            .collect();
        (self.switch_sequence, self.level) = (self.next_sequence, 0);
        self.release_size = self.unreleased.len();
        self.release_size
    }

    pub fn on_synced(&mut self, failed: &[Key], now: Tick) {
        self.next_sync = Some(now.plus_ms(PAUSE_MS));
        self.retry
            .take_if(|due| *due <= now || self.unreleased.is_empty());
        for (key, old) in std::mem::take(&mut self.syncing) {
            if !failed.contains(&key) {
                continue;
            }
            let sequence = old.sequence;
            let mut member = self.remove(key).unwrap_or(old);
            (member.sequence, member.bytes) = (sequence, 0);
            self.members.insert(key, member);
            if sequence < self.switch_sequence {
                self.unreleased.insert(sequence, key);
                self.retry = Some(now.plus_ms(RETRY_MS));
            }
        }
    }

    /// The pause before the next round. Producers thus slow down gradually, instead of stopping when the journal is full.
    pub fn throttle(&self) -> Duration {
        match self.is_released() || self.is_blocked() {
            true => Duration::ZERO,
            false => THROTTLE_STEP * self.level.saturating_sub(THROTTLE_AT) as u32,
        }
    }

    pub fn next(&mut self, now: Tick) -> Step<L> {
        assert!(self.syncing.is_empty(), "a sync was not reported");
        let count = self.due_syncs(now);
        if count == 0 || self.level < DONE_AT {
            let due = std::iter::from_fn(|| self.due_tail(now));
            let logs: Vec<L> = due.take(MAX_STEP_LOGS).collect();
            if !logs.is_empty() {
                return Step::WriteTails(logs);
            }
        }
        let oldest = self.pieces.values().take(PIECES_SHARE * MAX_STEP_LOGS);
        let members = oldest.filter_map(|key| self.members.get(key));
        let doubled = members
            .filter(|member| member.bytes >= 2 * PIECE_BYTES)
            .count();
        let pieces = self
            .pieces
            .values()
            .take(doubled.div_ceil(PIECES_SHARE).max(1));
        let keys: Vec<Key> = self
            .unreleased
            .values()
            .take(count)
            .chain(pieces)
            .copied()
            .collect();
        self.syncing = keys
            .into_iter()
            .filter_map(|key| Some((key, self.remove(key)?)))
            .collect();
        if !self.syncing.is_empty() {
            return Step::Sync(
                self.syncing
                    .iter()
                    .map(|(_, member)| member.log.clone())
                    .collect(),
            );
        }
        let sync = self
            .retry
            .or(self.next_sync)
            .filter(|_| !self.unreleased.is_empty());
        let tail = self.tail_deadlines.front().map(|(due, _)| *due);
        Step::Wait(tail.into_iter().chain(sync).min())
    }

    fn remove(&mut self, key: Key) -> Option<Member<L>> {
        let member = self.members.remove(&key)?;
        self.unreleased.remove(&member.sequence);
        self.pieces.remove(&member.sequence);
        Some(member)
    }

    fn due_tail(&mut self, now: Tick) -> Option<L> {
        loop {
            let (due, key) = self
                .tail_deadlines
                .pop_front_if(|(due, _)| *due <= now || self.is_memory_short)?;
            if let Some(member) = self.members.get_mut(&key)
                && member.tail_deadline.take_if(|own| *own == due).is_some()
            {
                return Some(member.log.clone());
            }
        }
    }

    /// The number of logs by which the release is behind its schedule.
    fn overdue(&self) -> usize {
        let allowed = self.release_size as u64 * DONE_AT.saturating_sub(self.level);
        self.unreleased
            .len()
            .saturating_sub(allowed.div_ceil(DONE_AT) as usize)
    }

    fn due_syncs(&self, now: Tick) -> usize {
        match (self.retry, self.overdue()) {
            (Some(due), _) if due > now => 0,
            (Some(_), _) => self.unreleased.len(),
            (None, 0) => self
                .unreleased
                .len()
                .min(usize::from(self.next_sync <= Some(now))),
            (None, overdue) if self.level >= THROTTLE_AT => overdue,
            (None, overdue) => overdue.min(MAX_STEP_LOGS),
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn journaled(tail_bytes: &[usize]) -> WriteBack<i32> {
        let mut machine = WriteBack::default();
        for (log, bytes) in (0..).zip(tail_bytes) {
            machine.on_journaled(
                (TopicId::ZERO, PartitionId(log)),
                log,
                *bytes,
                *bytes > 0,
                Tick(0),
            );
        }
        machine
    }

    #[test]
    fn a_tail_is_written_when_it_is_old_or_memory_is_short() {
        let mut machine = journaled(&[1, 0, 1]);
        let old = Tick(0).plus_ms(MAX_TAIL_AGE_MS);
        assert_eq!(machine.next(Tick(0)), Step::Wait(Some(old)));
        assert_eq!(machine.next(old), Step::WriteTails(vec![0, 2]));
        let mut machine = journaled(&[1]);
        machine.set_memory_short(true);
        assert_eq!(machine.next(Tick(0)), Step::WriteTails(vec![0]));
        assert_eq!(journaled(&[0]).next(old), Step::Wait(None));
    }

    fn key(log: i32) -> Key {
        (TopicId::ZERO, PartitionId(log))
    }

    #[test]
    fn the_sync_of_a_piece_releases_only_earlier_entries() {
        for has_later_entry in [false, true] {
            let mut machine = journaled(&[PIECE_BYTES]);
            assert_eq!(machine.next(Tick(0)), Step::Sync(vec![0]));
            if has_later_entry {
                machine.on_journaled(key(0), 0, 1, false, Tick(0));
            }
            machine.on_switched();
            assert!(!machine.is_released());
            machine.on_synced(&[], Tick(0));
            assert_eq!(machine.is_released(), !has_later_entry);
        }
    }

    #[test]
    fn a_release_follows_the_level_of_the_active_file() {
        let mut machine = journaled(&[0; 20]);
        machine.on_switched();
        assert_eq!(machine.next(Tick(0)), Step::Sync(vec![0]));
        machine.on_synced(&[], Tick(0));
        assert_eq!(
            machine.next(Tick(0)),
            Step::Wait(Some(Tick(0).plus_ms(PAUSE_MS)))
        );
        assert!(machine.set_level(DONE_AT / 5));
        assert_eq!(machine.next(Tick(0)), Step::Sync(vec![1, 2, 3]));
        machine.on_synced(&[], Tick(0));
        assert_eq!(machine.throttle(), Duration::ZERO);
        machine.set_level(THROTTLE_AT + 2);
        assert_eq!(machine.next(Tick(0)), Step::Sync((4..20).collect()));
        assert_eq!(machine.throttle(), 2 * THROTTLE_STEP);

        machine.on_synced(&[key(7)], Tick(0));
        let retry = Tick(0).plus_ms(RETRY_MS);
        assert!(machine.is_blocked() && !machine.is_released());
        assert_eq!(machine.next(Tick(1)), Step::Wait(Some(retry)));
        assert_eq!(machine.next(retry), Step::Sync(vec![7]));
        machine.on_synced(&[], retry);
        assert!(machine.is_released() && !machine.is_blocked());
    }

    #[test]
    fn a_file_is_released_exactly_when_syncs_have_covered_its_entries() {
        let (mut machine, mut random) = (WriteBack::<i32>::default(), StdRng::seed_from_u64(1));
        let mut entries: Vec<(i32, Tick)> = Vec::new();
        let mut running: Option<(Vec<i32>, Tick)> = None;
        let (mut switched, mut switches) = (Tick(0), 0);
        for now in (1..50_000).map(|step| Tick(step * 10)) {
            let log = random.random_range(0..6);
            match random.random_range(0..10) {
                0 if machine.is_released() => {
                    machine.on_switched();
                    (switched, switches) = (now, switches + 1);
                }
                1 => _ = machine.set_level(random.random_range(0..FULL)),
                2..6 => {
                    machine.on_journaled(
                        key(log),
                        log,
                        random.random_range(0..PIECE_BYTES),
                        log > 2,
                        now,
                    );
                    entries.push((log, now));
                }
                _ => {
                    if let Some((logs, started)) = running.take() {
                        machine.on_synced(&[key(log)], now);
                        entries
                            .retain(|(of, at)| *of == log || !logs.contains(of) || *at > started);
                    } else if let Step::Sync(logs) = machine.next(now) {
                        running = Some((logs, now));
                    }
                }
            }
            assert_eq!(
                machine.is_released(),
                entries.iter().all(|(_, at)| *at > switched)
            );
        }
        assert!(switches > 100, "{switches}");
    }
}
