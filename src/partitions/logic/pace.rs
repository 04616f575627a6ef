//! Paces fetch responses to a consumer that is catching up. There is one pacer per connection.
//!
//! librdkafka fetches as fast as the broker responds. When its queue holds 100,000 records or 64 MiB, it pauses for a second, although the
//! application may drain the queue in a twentieth of that time. A faster broker therefore lowers such a client's throughput.
//!
//! The broker recognizes the pattern: a burst of responses large enough to fill the queue, remaining lag, and the next fetch a second later. Whatever
//! the burst sent beyond the queue's capacity must have been consumed during the burst, which gives the application's rate. Responses are then paced
//! slightly below that rate and kept small relative to the queue. The paced rate rises again, slowly at first, until the next pause corrects it.
//!
//! Invariants: a client that never pauses or has caught up is never delayed. Pacing stops if it yields less than the client's unpaced throughput,
//! whether or not the client pauses again, because a slow network or a short queue can look like a pause. Only librdkafka is paced.

use std::time::Duration;

use dohle_base::state_machine::Tick;

/// librdkafka's defaults: `queued.min.messages`, `queued.max.messages.kbytes` and `fetch.queue.backoff.ms`.
const QUEUE_RECORDS: f64 = 100_000.0;
const QUEUE_BYTES: f64 = 64.0 * 1024.0 * 1024.0;
const BACKOFF_MS: u64 = 1_000;
/// The range of gaps between two fetches that count as one backoff. A longer gap means two backoffs, so the application was busy the whole time.
const PAUSE_MS: std::ops::Range<u64> = 900..1_900;
/// A burst below this fraction of the queue is not considered the cause of a pause. The fraction is well below 1 because the connections to several
/// brokers fill the same queue.
const LEAST_OF_QUEUE: f64 = 0.2;
/// The maximum size of a paced response, as a fraction of the queue.
const REPLY_OF_QUEUE: f64 = 0.1;
/// The initial pace, as a fraction of the application's rate.
const MARGIN: f64 = 0.9;
/// The time in which the pace doubles. The pace grows with the cube of the elapsed time: by 4% in ten seconds, and ninefold in a minute.
const DOUBLES_AFTER_MS: f64 = 30_000.0;
/// The doubling time of a client's first pace, which is usually too low, because the application competed with the decoding of the burst.
const FIRST_DOUBLES_AFTER_MS: f64 = 8_000.0;
/// The doubling time after an inconclusive pause: the burst was smaller than the queue, or the application was too slow to drain it. The
/// application may speed up soon.
const UNSURE_DOUBLES_AFTER_MS: f64 = 1_500.0;
/// An application counts as slow if it consumes less than this multiple of the queue's capacity during one backoff.
const SLOW_QUEUES: f64 = 1.5;
/// How often the progress of a long burst is sampled. The last part of a burst reflects the application's rate better than the average does.
const MARK_EVERY_MS: u64 = 1_500;
/// Pacing must improve the client's unpaced throughput by this factor.
const GAIN: f64 = 1.1;
/// After this many consecutive pauses without that gain, pacing is suspended for a while.
const FAILURES: u8 = 3;
const LEFT_ALONE_MS: u64 = 60_000;
/// Pacing stops immediately if it has been slower than the unpaced throughput for this long.
const TRIED_FOR_MS: u64 = 1_000;
/// The maximum unused time that is credited to later responses, because timers fire late.
const CREDIT_MS: f64 = 20.0;
const LONGEST_DELAY_MS: f64 = 100.0;

/// The size of a response.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Sent {
    pub bytes: u64,
    pub records: u64,
    /// More records were available.
    pub left_behind: bool,
}

/// The delay and size limit of a paced response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Paced {
    pub delay: Duration,
    pub max_bytes: usize,
}

/// Consecutive responses, without a pause, after each of which more records were available.
#[derive(Debug, Clone, Copy)]
struct Burst {
    began: Tick,
    last_reply: Tick,
    bytes: f64,
    records: f64,
    /// The last two progress samples, oldest first, each with the bytes sent until then.
    marks: [(Tick, f64); 2],
}

impl Burst {
    /// A lower bound on the application's rate, in bytes per millisecond. In any interval, the application has consumed at least what was sent, minus
    /// one full queue.
    fn consumed_until(&self, end: Tick) -> f64 {
        let since = |(at, before): (Tick, f64), least: f64| {
            let consumed = (self.bytes - before - self.queue_bytes()).max(least);
            consumed / end.0.saturating_sub(at.0).max(1) as f64
        };
        let [marked, _] = self.marks;
        // Assume that at least a quarter of the burst was consumed. A burst may seem too small for that if other brokers have filled part of the queue.
        since((self.began, 0.0), self.bytes / 4.0).max(since(marked, 0.0))
    }

    /// The capacity of the client's queue in bytes, at this burst's record size.
    fn queue_bytes(&self) -> f64 {
        QUEUE_BYTES.min(QUEUE_RECORDS * self.bytes / self.records.max(1.0))
    }
}

/// Rates are in bytes per millisecond.
#[derive(Debug, Clone, Copy)]
struct Limit {
    since: Tick,
    rate: f64,
    doubles_after_ms: f64,
    reply_bytes: f64,
    /// The client's throughput without pacing, including its pause.
    unpaced_rate: f64,
    failures: u8,
    /// When the next response may be sent, in milliseconds.
    due: f64,
}

impl Limit {
    fn growth(&self, now: Tick) -> f64 {
        1.0 + (now.0.saturating_sub(self.since.0) as f64 / self.doubles_after_ms).powi(3)
    }
}

/// The pacer of one connection.
#[derive(Debug, Default)]
pub struct Pace {
    requested_at: Tick,
    burst: Option<Burst>,
    limit: Option<Limit>,
    suspended_until: Tick,
}

impl Pace {
    /// Handles a fetch request. Returns `None` if the response is not paced.
    pub fn on_fetch(&mut self, now: Tick) -> Option<Paced> {
        self.requested_at = now;
        let burst = self.burst?;
        let gap_ms = now.0.saturating_sub(burst.last_reply.0);
        if gap_ms >= PAUSE_MS.start {
            self.burst = None;
            self.limit = match PAUSE_MS.contains(&gap_ms) && now >= self.suspended_until {
                true => self.after_pause(&burst, now),
                false => None,
            };
        }
        let limit = self.limit?;
        let delay_ms = (limit.due - now.0 as f64).clamp(0.0, LONGEST_DELAY_MS);
        Some(Paced {
            delay: Duration::from_millis(delay_ms as u64),
            max_bytes: (limit.reply_bytes * limit.growth(now)) as usize,
        })
    }

    /// Records a response.
    pub fn on_reply(&mut self, now: Tick, sent: Sent) {
        if !sent.left_behind {
            self.burst = None;
            return;
        }
        let burst = self.burst.get_or_insert(Burst {
            began: self.requested_at,
            last_reply: now,
            bytes: 0.0,
            records: 0.0,
            marks: [(self.requested_at, 0.0); 2],
        });
        let [_, newer] = burst.marks;
        if now.0 >= newer.0.0 + MARK_EVERY_MS {
            burst.marks = [newer, (now, burst.bytes)];
        }
        burst.last_reply = now;
        burst.bytes += sent.bytes as f64;
        burst.records += sent.records as f64;
        if let Some(limit) = &mut self.limit {
            let now_ms = now.0 as f64;
            let from = limit.due.clamp(now_ms - CREDIT_MS, now_ms + CREDIT_MS);
            limit.due = from + sent.bytes as f64 / (limit.rate * limit.growth(now));
            let tried_ms = now.0.saturating_sub(burst.began.0);
            if tried_ms >= TRIED_FOR_MS && burst.bytes < limit.unpaced_rate * tried_ms as f64 {
                self.suspend_pacing(now);
            }
        }
    }

    fn suspend_pacing(&mut self, now: Tick) {
        self.limit = None;
        self.suspended_until = Tick(now.0 + LEFT_ALONE_MS);
    }

    fn after_pause(&mut self, burst: &Burst, now: Tick) -> Option<Limit> {
        let queue_bytes = burst.queue_bytes();
        let cycle_ms = now.0.saturating_sub(burst.began.0);
        let reached = burst.bytes / cycle_ms as f64;
        if burst.bytes <= queue_bytes * LEAST_OF_QUEUE {
            // The client pauses even after a small burst, so pacing does not prevent its pauses. Stop pacing if it has lowered the throughput.
            if self.limit.is_some_and(|limit| reached < limit.unpaced_rate) {
                self.suspend_pacing(now);
            }
            return None;
        }
        let (unpaced_rate, failures) = match self.limit {
            None => (reached, 0),
            Some(limit) if reached >= limit.unpaced_rate * GAIN => (limit.unpaced_rate, 0),
            Some(limit) => (limit.unpaced_rate, limit.failures + 1),
        };
        if failures >= FAILURES {
            self.suspend_pacing(now);
            return None;
        }
        // The backoff starts when the client has decoded the last response.
        let end = burst.last_reply.max(Tick(now.0.saturating_sub(BACKOFF_MS)));
        let rate = (burst.consumed_until(end) * MARGIN).max(unpaced_rate * GAIN * GAIN);
        let is_slow = rate * (BACKOFF_MS as f64) < queue_bytes * SLOW_QUEUES;
        Some(Limit {
            since: now,
            rate,
            doubles_after_ms: match self.limit {
                _ if is_slow || burst.bytes < queue_bytes => UNSURE_DOUBLES_AFTER_MS,
                None => FIRST_DOUBLES_AFTER_MS,
                Some(_) => DOUBLES_AFTER_MS,
            },
            reply_bytes: queue_bytes * REPLY_OF_QUEUE,
            unpaced_rate,
            failures,
            due: now.0 as f64,
        })
    }
}

#[cfg(test)]
mod tests;
