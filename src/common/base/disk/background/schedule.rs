//! Decides when background work may use a disk. Pure: the time is an input, with any origin.
//!
//! A disk cannot interrupt a request, so a flush waits for whatever was submitted before it. While producers wait for flushes, background work
//! therefore runs in small steps, one at a time and for half of the time, and starts them between the flushes.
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
/// Catch-up reads must also reach this rate, because they restore lost replicas. Small steps are slow on a disk that seeks but caches writes.
const MIN_CATCH_UP_BYTES_PER_MICROSECOND: u64 = 50;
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

/// A kind of background work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// Reads that miss the page cache, for consumers and followers.
    CatchUp,
    Upload,
    Compaction,
    Move,
    Deletion,
    Scrub,
    /// The first flush of a new log.
    FirstFlush,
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
            let mut waiting = self.lanes.0.iter().filter_map(|lane| lane.waiting_since);
            let is_next = self.running_steps == 0 && waiting.all(|other| other >= since);
            let has_yielded = self
                .flush_ended
                .is_some_and(|ended| ended > since.max(self.rest_ends));
            let has_turn = self.running_flushes == 0 || has_yielded || now < self.turn_ends;
            let deadline = since + self.max_wait(work);
            if now < deadline.min(self.rest_ends) {
                return Decision::WaitUntil(deadline.min(self.rest_ends));
            }
            if now < deadline && !(is_next && has_turn) {
                return Decision::WaitUntil(deadline);
            }
            if now >= self.turn_ends {
                self.turn_ends = now
                    + now
                        .saturating_sub(since.max(self.rest_ends))
                        .min(self.max_wait(work));
            }
        }
        self.lanes.get_mut(work).waiting_since = None;
        self.running_steps += 1;
        self.step_started = now;
        Decision::Start(must_yield.then(|| self.step_bytes()))
    }

    pub fn on_step_ended(&mut self, work: Work, bytes: u64, now: Duration) {
        self.running_steps -= 1;
        self.rest_ends = now + (now - self.step_started).min(self.max_wait(work));
        let lane = self.lanes.get_mut(work);
        lane.steps -= 1;
        let elapsed = now - std::mem::replace(&mut lane.counted_until, now);
        if work == Work::CatchUp {
            let due = elapsed.as_micros() as u64 * MIN_CATCH_UP_BYTES_PER_MICROSECOND;
            lane.deficit_bytes = (lane.deficit_bytes + due).min(MAX_DEFICIT_BYTES);
        }
        lane.deficit_bytes = lane.deficit_bytes.saturating_sub(bytes);
    }

    fn must_yield(&self, work: Work, now: Duration) -> bool {
        let lane = self.lanes.get(work);
        let is_behind = match work {
            Work::Scrub => false,
            Work::FirstFlush => now >= lane.burst_started + MAX_BURST,
            _ => lane.deficit_bytes >= BEHIND_BYTES,
        };
        let is_recent = |ended| now < ended + RECENT_FLUSH;
        !is_behind && (self.running_flushes > 0 || self.flush_ended.is_some_and(is_recent))
    }

    fn max_wait(&self, work: Work) -> Duration {
        match work {
            Work::FirstFlush => FIRST_FLUSH_WAIT,
            _ => (20 * self.usual_flush).clamp(FAST_DISK_WAIT, SLOW_DISK_WAIT),
        }
    }

    fn step_bytes(&self) -> u64 {
        let bytes = self.usual_flush.as_micros() as u64 * STEP_BYTES_PER_MICROSECOND;
        (bytes - bytes % MIN_STEP_BYTES).clamp(MIN_STEP_BYTES, MAX_STEP_BYTES)
    }
}

#[cfg(test)]
mod tests;
