//! Decides when journaled records are written to their segments, and when those segments are synced. Pure: `segment_writer` drives it.
//!
//! A tail is written when it is old, or when memory is short. A journal file is *released* by syncing every log that has entries in it. Nothing waits
//! for a release until the other file is full, whereas producers wait for every journal sync on the same disk. Logs are therefore synced one at a time, and
//! together only if that is too slow. For the same reason, a busy log is synced in pieces, ahead of its release or roll.
//!
//! Invariant: `is_released` holds only after every log that was journaled before the last switch has been reported as synced.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dohle_base::state_machine::Tick;
use dohle_base::types::{PartitionId, TopicId};

/// A log is synced after this many of its bytes have been journaled.
const PIECE_BYTES: usize = 512 << 10;
const MAX_TAIL_AGE_MS: i64 = 500;
/// The pause between two syncs while the release is ahead of its schedule.
const PAUSE_MS: i64 = 2;
/// The delay before a release is retried, for example on a full disk.
const RETRY_MS: i64 = 1000;
/// A release should be complete when the active file is this full.
const DONE_AT_PERCENT: u64 = 50;
/// A release that is behind by more than 1/BEHIND_SHARE of its logs syncs the rest together.
const BEHIND_SHARE: u64 = 4;
/// From this level on, an unfinished release slows down the rounds, by `THROTTLE_STEP` for each further percent.
const THROTTLE_AT_PERCENT: u64 = 75;
const THROTTLE_STEP: Duration = Duration::from_micros(400);

type Key = (TopicId, PartitionId);

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step<L> {
    WriteTail(L),
    /// Write the tail and sync the log. No release depends on the result.
    SyncPiece(L),
    /// Write the tails of these logs, sync their files, and call `on_synced`.
    Sync(Vec<L>),
    /// `None` means until the next event.
    Wait(Option<Tick>),
}

/// `L` is the driver's handle for a log.
#[derive(Debug, Default)]
pub(super) struct WriteBack<L> {
    /// The logs with journaled records in their tails, and their deadlines in order.
    tails: BTreeMap<Key, L>,
    deadlines: VecDeque<(Tick, Key)>,
    /// The members with a complete piece, in order of arrival.
    pieces: VecDeque<Key>,
    is_memory_short: bool,
    /// The logs with entries in the active journal file, and the bytes of their current pieces.
    members: BTreeMap<Key, (L, usize)>,
    filled_percent: u64,
    /// The logs that the other file still waits for, without those in a running `Step::Sync`.
    unsynced: VecDeque<L>,
    release_size: usize,
    is_syncing: bool,
    is_blocked: bool,
    next_sync: Option<Tick>,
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
        let was_idle = self.tails.is_empty();
        if has_tail && self.tails.insert(key, log.clone()).is_none() {
            self.deadlines
                .push_back((now.plus_ms(MAX_TAIL_AGE_MS), key));
        }
        let before = self.members.get(&key).map_or(0, |(_, bytes)| *bytes);
        self.members.insert(key, (log, before + bytes));
        let completes_piece = before < PIECE_BYTES && before + bytes >= PIECE_BYTES;
        if completes_piece {
            self.pieces.push_back(key);
        }
        completes_piece || has_tail && (was_idle || self.is_memory_short)
    }

    /// Forgets deleted logs, which would otherwise stay until the journal file is full.
    pub fn retain(&mut self, exists: impl Fn(&L) -> bool) {
        self.members.retain(|_, (log, _)| exists(log));
        self.pieces.retain(|key| self.members.contains_key(key));
    }

    pub fn set_filled(&mut self, percent: u64) {
        self.filled_percent = percent;
    }

    pub fn set_memory_short(&mut self, is_short: bool) {
        self.is_memory_short = is_short;
    }

    /// Whether the other journal file may be overwritten.
    pub fn is_released(&self) -> bool {
        self.unsynced.is_empty() && !self.is_syncing
    }

    /// Whether the release has failed and waits for its retry.
    pub fn is_blocked(&self) -> bool {
        self.is_blocked
    }

    /// Starts the release of the file that was active.
    pub fn on_switched(&mut self) {
        assert!(
            self.is_released(),
            "a journal file was reused before its release"
        );
        self.unsynced = std::mem::take(&mut self.members)
            .into_values()
            .map(|(log, _)| log)
            .collect();
        self.pieces.clear();
        (self.release_size, self.filled_percent) = (self.unsynced.len(), 0);
    }

    pub fn on_synced(&mut self, failed: Vec<L>, now: Tick) {
        (self.is_syncing, self.is_blocked) = (false, !failed.is_empty());
        self.next_sync = Some(now.plus_ms(if self.is_blocked { RETRY_MS } else { PAUSE_MS }));
        self.unsynced.extend(failed);
    }

    /// The pause before the next round. Producers thus slow down gradually, instead of stopping when the journal is full.
    pub fn throttle(&self) -> Duration {
        match self.is_released() || self.is_blocked {
            true => Duration::ZERO,
            false => {
                THROTTLE_STEP
                    * self
                        .filled_percent
                        .min(100)
                        .saturating_sub(THROTTLE_AT_PERCENT) as u32
            }
        }
    }

    pub fn next(&mut self, now: Tick) -> Step<L> {
        let count = self.due_syncs(now);
        if count < self.unsynced.len().max(1)
            && let Some(log) = self.due_tail(now)
        {
            return Step::WriteTail(log);
        }
        if count > 0 {
            self.is_syncing = true;
            return Step::Sync(self.unsynced.drain(..count).collect());
        }
        if let Some(key) = self.pieces.pop_front()
            && let Some((log, bytes)) = self.members.get_mut(&key)
        {
            *bytes = 0;
            return Step::SyncPiece(log.clone());
        }
        let sync = self.next_sync.filter(|_| !self.unsynced.is_empty());
        Step::Wait(
            self.deadlines
                .front()
                .map(|(due, _)| *due)
                .into_iter()
                .chain(sync)
                .min(),
        )
    }

    fn due_tail(&mut self, now: Tick) -> Option<L> {
        let (_, key) = self
            .deadlines
            .pop_front_if(|(due, _)| *due <= now || self.is_memory_short)?;
        self.tails.remove(&key)
    }

    fn due_syncs(&self, now: Tick) -> usize {
        let (total, remaining) = (self.release_size as u64, self.unsynced.len());
        let due = (self.filled_percent * total / DONE_AT_PERCENT).min(total);
        let behind = due.saturating_sub(total - remaining as u64);
        let is_paused = self.next_sync > Some(now);
        if is_paused && (self.is_blocked || behind == 0) {
            0
        } else if self.is_blocked || due == total || behind * BEHIND_SHARE > total {
            remaining
        } else {
            remaining.min(1)
        }
    }
}

#[cfg(test)]
mod tests {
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
        machine.set_memory_short(true);
        assert_eq!(machine.next(Tick(0)), Step::WriteTail(0));
        machine.set_memory_short(false);
        assert_eq!(machine.next(old), Step::WriteTail(2));
        assert_eq!(journaled(&[0]).next(old), Step::Wait(None));
    }

    #[test]
    fn a_busy_log_is_synced_in_pieces_and_again_for_its_release() {
        let (mut machine, key) = (WriteBack::default(), (TopicId::ZERO, PartitionId(0)));
        for _ in 0..2 {
            let wakes =
                [(); 3].map(|()| machine.on_journaled(key, 0, PIECE_BYTES / 2, false, Tick(0)));
            assert_eq!(wakes, [false, true, false]);
            assert_eq!(machine.next(Tick(0)), Step::SyncPiece(0));
            assert_eq!(machine.next(Tick(0)), Step::Wait(None));
        }
        machine.on_switched();
        assert_eq!(machine.next(Tick(0)), Step::Sync(vec![0]));
    }

    #[test]
    fn a_release_is_paced_until_it_falls_behind() {
        let mut machine = journaled(&[0; 20]);
        machine.on_switched();
        assert_eq!(machine.next(Tick(0)), Step::Sync(vec![0]));
        machine.on_synced(Vec::new(), Tick(0));
        assert_eq!(
            machine.next(Tick(0)),
            Step::Wait(Some(Tick(0).plus_ms(PAUSE_MS)))
        );
        machine.set_filled(5);
        assert_eq!(machine.next(Tick(0)), Step::Sync(vec![1]));
        machine.on_synced(Vec::new(), Tick(0));
        assert_eq!(machine.throttle(), Duration::ZERO);
        machine.set_filled(THROTTLE_AT_PERCENT + 2);
        assert_eq!(machine.next(Tick(0)), Step::Sync((2..20).collect()));
        assert_eq!(
            (machine.is_released(), machine.throttle()),
            (false, 2 * THROTTLE_STEP)
        );

        machine.on_synced(vec![7], Tick(0));
        let retry = Tick(0).plus_ms(RETRY_MS);
        assert!(machine.is_blocked() && !machine.is_released());
        assert_eq!(machine.next(Tick(1)), Step::Wait(Some(retry)));
        assert_eq!(machine.next(retry), Step::Sync(vec![7]));
        machine.on_synced(Vec::new(), retry);
        assert!(machine.is_released());
    }
}
