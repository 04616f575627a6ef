//! Decides when background work may use a disk. Pure: the time is an input, with any origin.
//!
//! A disk cannot interrupt a request, so a flush waits for whatever was submitted before it. While producers wait for flushes, background work
//! therefore runs in small steps, one at a time, and starts them between the flushes. Most work then rests for as long as its step took. Reads
//! and copies (`Work::is_awaited`) rest only after they have stalled a flush.
//!
//! Invariants:
//! * Without a recent flush, no step waits.
//! * The next step of each kind of work waits for at most `Schedule::max_wait`, even if a flush or another step hangs.
//! * Work that must outrun the producers stops yielding when it falls behind them.

use std::time::Duration;

/// Background work yields for this long after a flush.
const RECENT_FLUSH: Duration = Duration::from_millis(100);
/// Each job must process this many bytes per byte that other threads write while it waits for the disk.
const SPEEDUP: u64 = 3;
/// Awaited work must also reach this rate. Small steps are slow on a disk that seeks but caches writes.
const MIN_AWAITED_BYTES_PER_MICROSECOND: u64 = 50;
/// Work stops yielding while it is this far behind.
const BEHIND_BYTES: u64 = 32 << 20;
const MAX_DEFICIT_BYTES: u64 = 4 * BEHIND_BYTES;
/// Producers wait for first flushes too, so a burst of them stops yielding well before a request times out.
const MAX_BURST: Duration = Duration::from_secs(8);
/// Starts about 500 first flushes per second, however long each takes.
const FIRST_FLUSH_WAIT: Duration = Duration::from_millis(2);
/// The range of the longest wait of other steps.
const FAST_DISK_WAIT: Duration = Duration::from_millis(10);
const SLOW_DISK_WAIT: Duration = Duration::from_millis(200);
/// A pause of this length ends a burst.
const BURST_GAP: Duration = Duration::from_millis(200);
/// A step has as many bytes as an ordinary disk transfers during a flush, so a disk with slow seeks gets large steps.
const STEP_BYTES_PER_MICROSECOND: u64 = 256;
const MIN_STEP_BYTES: u64 = 256 << 10;
const MAX_STEP_BYTES: u64 = 8 << 20;
/// The steps of awaited work grow until one takes this much longer than a flush.
const AWAITED_STEP: Duration = Duration::from_millis(2);
const MAX_AWAITED_STEP_BYTES: u64 = 2 << 20;
/// A flush has stalled if it takes this much longer than two usual ones.
const STALL: Duration = Duration::from_millis(20);
/// Awaited work rests for this multiple of a stall, so that it stalls flushes for at most 2% of the time.
const STALL_PENALTY: u32 = 50;
const MAX_PENALTY: Duration = Duration::from_secs(5);

/// A kind of background work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// Reads that miss the page cache, for consumers and in-sync followers. They precede all other kinds.
    Read,
    /// The copying of a replica that is far behind: its leader's reads, and its own flushes.
    Copy,
    Upload,
    Compaction,
    Move,
    Deletion,
    Scrub,
    /// The first flush of a new log.
    FirstFlush,
}

impl Work {
    /// Whether a client or an operator waits for this work.
    fn is_awaited(self) -> bool {
        matches!(self, Self::Read | Self::Copy)
    }
}

/// One value for each kind of work.
#[derive(Debug, Default)]
pub(super) struct PerWork<T>([T; Work::FirstFlush as usize + 1]);

#[expect(clippy::indexing_slicing, reason = "each variant has an element")]
impl<T> PerWork<T> {
    pub fn get(&self, work: Work) -> &T {
        &self.0[work as usize]
    }

    fn get_mut(&mut self, work: Work) -> &mut T {
        &mut self.0[work as usize]
    }
}

#[derive(Debug, Default)]
struct Lane {
    /// The steps that are queued or running.
    steps: u64,
    /// When the first queued step began to wait.
    waiting_since: Option<Duration>,
    deficit_bytes: u64,
    burst_started: Duration,
    /// The end of the last step, or when the lane last became busy.
    counted_until: Duration,
    /// The size to which the steps of awaited work have grown.
    step_bytes: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// The step starts with at most this many bytes, or with any size.
    Start(Option<u64>),
    /// Decide again at this time, or when a flush or a step ends.
    WaitUntil(Duration),
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Flush {
    started: Duration,
    is_undisturbed: bool,
}

#[derive(Debug, Default)]
pub(super) struct Schedule {
    lanes: PerWork<Lane>,
    running_steps: usize,
    running_flushes: usize,
    flush_ended: Option<Duration>,
    /// The moving average of the flushes that began while no step ran.
    usual_flush: Duration,
    /// Steps ignore flushes for as long as they last waited for one. Continuous flushes thus cannot starve them.
    turn_ends: Duration,
    /// The disk rests for as long as the last step took. Virtual disks often have an allowance per period, and stall every request once it is used up.
    rest_ends: Duration,
    /// Until then, awaited work rests too.
    penalty_ends: Duration,
    step_started: Duration,
}

impl Schedule {
    pub fn on_flush_started(&mut self, now: Duration) -> Flush {
        self.running_flushes += 1;
        Flush {
            started: now,
            is_undisturbed: self.running_steps == 0,
        }
    }

    pub fn on_flush_ended(&mut self, flush: Flush, now: Duration) {
        self.running_flushes -= 1;
        let duration = now - flush.started;
        let is_disturbed = !flush.is_undisturbed || self.step_started > flush.started;
        if is_disturbed && duration > 2 * self.usual_flush + STALL {
            let penalty = (STALL_PENALTY * duration).min(MAX_PENALTY);
            self.penalty_ends = self.penalty_ends.max(now + penalty);
        }
        if self.flush_ended.replace(now).is_none() {
            self.usual_flush = duration.min(FAST_DISK_WAIT);
        } else if flush.is_undisturbed || duration < self.usual_flush {
            // One stall must not enlarge the steps.
            let limit = 2 * self.usual_flush + Duration::from_micros(500);
            self.usual_flush = (7 * self.usual_flush + duration.min(limit)) / 8;
        }
    }

    /// Counts bytes that were not written by background work.
    pub fn on_written(&mut self, bytes: u64) {
        for lane in &mut self.lanes.0 {
            let added = bytes.min(MAX_DEFICIT_BYTES) * SPEEDUP * lane.steps;
            lane.deficit_bytes = (lane.deficit_bytes + added).min(MAX_DEFICIT_BYTES);
        }
    }

    /// Counts bytes by which a job's backlog has grown elsewhere, such as the leader's appends during a copy.
    pub fn on_backlog_grown(&mut self, work: Work, bytes: u64) {
        let lane = self.lanes.get_mut(work);
        let added = bytes.min(MAX_DEFICIT_BYTES) * SPEEDUP;
        lane.deficit_bytes = (lane.deficit_bytes + added).min(MAX_DEFICIT_BYTES);
    }

    pub fn on_step_queued(&mut self, work: Work, now: Duration) {
        let lane = self.lanes.get_mut(work);
        if lane.steps == 0 && now >= lane.counted_until + BURST_GAP {
            lane.burst_started = now;
        }
        if lane.steps == 0 {
            lane.counted_until = now;
        }
        lane.steps += 1;
    }

    /// Decides on the first queued step of `work`.
    pub fn decide(&mut self, work: Work, now: Duration) -> Decision {
        let since = *self.lanes.get_mut(work).waiting_since.get_or_insert(now);
        let must_yield = self.must_yield(work, now);
        if must_yield {
            let rest_ends = match work.is_awaited() && now >= self.penalty_ends {
                true => Duration::ZERO,
                false => self.rest_ends,
            };
            let is_next = self.running_steps == 0 && self.is_first_in_line(work, since);
            let has_yielded = self
                .flush_ended
                .is_some_and(|ended| ended > since.max(rest_ends));
            let has_turn = self.running_flushes == 0 || has_yielded || now < self.turn_ends;
            let deadline = since + self.max_wait(work);
            if now < deadline.min(rest_ends) {
                return Decision::WaitUntil(deadline.min(rest_ends));
            }
            if now < deadline && !(is_next && has_turn) {
                return Decision::WaitUntil(deadline);
            }
            if now >= self.turn_ends {
                let waited = now.saturating_sub(since.max(rest_ends));
                self.turn_ends = now + waited.min(self.max_wait(work));
            }
        }
        self.lanes.get_mut(work).waiting_since = None;
        self.running_steps += 1;
        self.step_started = now;
        Decision::Start(must_yield.then(|| self.step_bytes(work)))
    }

    /// Reads go first, and then copies. Other kinds take turns. `max_wait` keeps any of them from starving.
    fn is_first_in_line(&self, work: Work, since: Duration) -> bool {
        let is_waiting = |work| self.lanes.get(work).waiting_since.is_some();
        let mut waiting = self.lanes.0.iter().filter_map(|lane| lane.waiting_since);
        match work {
            Work::Read => true,
            Work::Copy => !is_waiting(Work::Read),
            _ => !is_waiting(Work::Read) && waiting.all(|other| other >= since),
        }
    }

    pub fn on_step_ended(&mut self, work: Work, bytes: u64, now: Duration) {
        self.running_steps -= 1;
        let duration = now - self.step_started;
        self.rest_ends = now + duration.min(self.max_wait(work));
        let (target, step_bytes) = (self.usual_flush + AWAITED_STEP, self.step_bytes(work));
        let lane = self.lanes.get_mut(work);
        lane.steps -= 1;
        let elapsed = now - std::mem::replace(&mut lane.counted_until, now);
        if work.is_awaited() {
            let due = elapsed.as_micros() as u64 * MIN_AWAITED_BYTES_PER_MICROSECOND;
            lane.deficit_bytes = (lane.deficit_bytes + due).min(MAX_DEFICIT_BYTES);
            // A step of another size says little about this one.
            if bytes == step_bytes && duration > target {
                lane.step_bytes = step_bytes / 2;
            } else if bytes == step_bytes && 2 * duration < target {
                lane.step_bytes = (2 * step_bytes).min(MAX_AWAITED_STEP_BYTES);
            }
        }
        lane.deficit_bytes = lane.deficit_bytes.saturating_sub(bytes);
    }

    pub fn must_yield(&self, work: Work, now: Duration) -> bool {
        let lane = self.lanes.get(work);
        let is_behind = match work {
            Work::Scrub => false,
            Work::FirstFlush => now >= lane.burst_started + MAX_BURST,
            _ => lane.deficit_bytes >= BEHIND_BYTES,
        };
        !is_behind && self.has_recent_flush(now)
    }

    fn has_recent_flush(&self, now: Duration) -> bool {
        let is_recent = |ended| now < ended + RECENT_FLUSH;
        self.running_flushes > 0 || self.flush_ended.is_some_and(is_recent)
    }

    fn max_wait(&self, work: Work) -> Duration {
        match work {
            Work::FirstFlush => FIRST_FLUSH_WAIT,
            _ => (20 * self.usual_flush).clamp(FAST_DISK_WAIT, SLOW_DISK_WAIT),
        }
    }

    fn step_bytes(&self, work: Work) -> u64 {
        let bytes = self.usual_flush.as_micros() as u64 * STEP_BYTES_PER_MICROSECOND;
        let bytes = bytes.max(self.lanes.get(work).step_bytes);
        (bytes - bytes % MIN_STEP_BYTES).clamp(MIN_STEP_BYTES, MAX_STEP_BYTES)
    }
}

#[cfg(test)]
mod tests;
