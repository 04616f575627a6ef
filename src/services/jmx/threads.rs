//! The idle time of the worker threads, which do the work of both Kafka's network threads and its request handlers.

use std::time::Instant;

use crate::page::Page;
use crate::statistics::{Rates, Window};

#[derive(Default)]
pub(crate) struct Threads {
    /// The time of the last tick, and the busy times that were counted until then.
    last: Option<(Instant, f64, f64)>,
    seconds: f64,
    idle_seconds: f64,
    rates: Rates,
    recent: Window,
}

impl Threads {
    /// Both times are per worker, since startup. `long_seconds` is the time of the requests that have run on other threads.
    pub(crate) fn tick(&mut self, now: Instant, busy_seconds: f64, long_seconds: f64) {
        let (then, counted, counted_long) =
            *self.last.get_or_insert((now, busy_seconds, long_seconds));
        let seconds = now.duration_since(then).as_secs_f64();
        // Ticks come in a burst after a pause.
        if seconds < 1.0 {
            return;
        }
        // A thread reports long work only afterward, so the excess counts in the next intervals.
        let busy = (busy_seconds - counted).clamp(0.0, seconds);
        self.last = Some((now, counted + busy, long_seconds));
        let busy = seconds.min(busy + long_seconds - counted_long);
        self.seconds += seconds;
        self.idle_seconds += seconds - busy;
        self.rates.add_interval(1.0 - busy / seconds);
        self.recent.add(1.0 - busy / seconds);
        self.recent.tick();
    }

    pub(crate) fn render(&self, page: &mut Page) {
        const HANDLERS: &str = "server_kafkarequesthandlerpool_requesthandleravgidle";
        if self.recent.count() == 0 {
            return;
        }
        for suffix in ["_percent", "percent"] {
            page.gauge(
                &format!("network_socketserver_networkprocessoravgidle{suffix}"),
                &[],
                self.recent.average(),
            );
        }
        page.gauge(
            &format!("{HANDLERS}_percent"),
            &[],
            self.idle_seconds / self.seconds,
        );
        page.gauge(
            &format!("{HANDLERS}percent_oneminuterate"),
            &[],
            self.rates.one_minute(),
        );
        page.count(
            HANDLERS,
            ["percent_count_total", "percent"],
            &[],
            (self.idle_seconds * 1e9) as u64,
        );
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn long_work_counts_only_in_its_own_interval() {
        let (mut threads, start) = (Threads::default(), Instant::now());
        for (seconds, long_seconds, idle_seconds) in [
            (0, 0.0, 0.0),
            (10, 4.0, 6.0),
            (20, 100.0, 6.0),
            (30, 100.0, 16.0),
        ] {
            threads.tick(start + Duration::from_secs(seconds), 0.0, long_seconds);
            assert_eq!(threads.idle_seconds, idle_seconds);
        }
    }
}
