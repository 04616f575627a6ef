//! Rate-limits log messages of one kind, so that invalid requests cannot fill the disk and long-lasting problems do not flood the log.
//!
//! Owned by the code that logs the message. The caller supplies the time.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

const WINDOW: Duration = Duration::from_secs(60);
/// Log lines per minute: enough to show each misconfigured client that is started by mistake.
const LINES: u32 = 20;
/// The most distinct sources that `Repeated` tracks.
const KNOWN: usize = 1_000;
const SELDOM: Duration = Duration::from_secs(30);

#[derive(Debug)]
struct Window {
    since: Instant,
    lines: u32,
    unlogged: u64,
}

/// Limits a log message to twenty lines per minute, unless created with `seldom`.
#[derive(Debug)]
pub struct LogLimit {
    state: Mutex<Option<Window>>,
    window: Duration,
    lines: u32,
}

impl Default for LogLimit {
    fn default() -> Self {
        Self {
            state: Mutex::default(),
            window: WINDOW,
            lines: LINES,
        }
    }
}

impl LogLimit {
    /// Allows one line every 30 seconds.
    pub fn seldom() -> Self {
        Self {
            window: SELDOM,
            lines: 1,
            ..Self::default()
        }
    }

    /// If a line may be logged, returns the number of lines suppressed since the last one.
    pub fn admit(&self, now: Instant) -> Option<u64> {
        let mut state = self.state.lock();
        let window = state.get_or_insert(Window {
            since: now,
            lines: 0,
            unlogged: 0,
        });
        if now.saturating_duration_since(window.since) >= self.window {
            window.since = now;
            window.lines = 0;
        }
        if window.lines == self.lines {
            window.unlogged += 1;
            return None;
        }
        window.lines += 1;
        Some(std::mem::take(&mut window.unlogged))
    }
}

/// Limits log messages per source. Logs the first occurrence, and then one line per minute with the number of suppressed lines. A client that retries
/// constantly therefore cannot hide the messages about other clients.
#[derive(Debug, Default)]
pub struct Repeated {
    known: Mutex<BTreeMap<String, Window>>,
    /// The shared limit for sources that are not tracked yet.
    new: LogLimit,
}

impl Repeated {
    /// `who` identifies the client and its action. If a line may be logged, returns the number of lines suppressed before it.
    pub fn admit(&self, who: &str, now: Instant) -> Option<u64> {
        let mut known = self.known.lock();
        if let Some(window) = known.get_mut(who) {
            if now.saturating_duration_since(window.since) < WINDOW {
                window.unlogged += 1;
                return None;
            }
            window.since = now;
            return Some(std::mem::take(&mut window.unlogged));
        }
        if known.len() >= KNOWN {
            known.retain(|_, limit| now.saturating_duration_since(limit.since) < WINDOW);
        }
        let unlogged = self.new.admit(now)?;
        if known.len() < KNOWN {
            let window = Window {
                since: now,
                lines: 1,
                unlogged: 0,
            };
            known.insert(who.to_owned(), window);
        }
        Some(unlogged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_persistent_client_gets_one_line_a_minute_and_suppresses_no_others() {
        let repeated = Repeated::default();
        let start = Instant::now();
        let at = |tenths: u64| start + Duration::from_millis(100 * tenths);
        let mut lines: Vec<u64> = Vec::new();
        for tenth in 0..1_500 {
            lines.extend(repeated.admit("bob, a wrong password", at(tenth)));
        }
        assert_eq!(lines, [0, 599, 599]);
        assert_eq!(repeated.admit("eve, a wrong password", at(1_500)), Some(0));
        let others = (0..2_000).filter_map(|other| repeated.admit(&other.to_string(), at(1_501)));
        assert_eq!(
            others.count(),
            19,
            "and many of them have few lines together"
        );
    }

    #[test]
    fn what_is_not_written_is_counted_in_the_next_line() {
        let limit = LogLimit::default();
        let start = Instant::now();
        let result: Vec<Option<u64>> = (0..25).map(|_| limit.admit(start)).collect();
        assert!(result.iter().take(20).all(|result| *result == Some(0)));
        assert!(result.iter().skip(20).all(Option::is_none));
        let before = start + WINDOW - Duration::from_millis(1);
        assert_eq!(limit.admit(before), None);
        assert_eq!(limit.admit(start + WINDOW), Some(6));
        assert_eq!(limit.admit(start + WINDOW), Some(0));
        let seldom = LogLimit::seldom();
        let result = [0, 1, 29, 30].map(|secs| seldom.admit(start + Duration::from_secs(secs)));
        assert_eq!(result, [Some(0), None, None, Some(2)]);
    }
}
