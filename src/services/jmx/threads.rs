//! The idle time of the worker threads, which do the work of both Kafka's network threads and its request handlers.

use std::time::Instant;

use crate::page::Page;
use crate::statistics::{Rates, Window};

#[derive(Default)]
pub(crate) struct Threads {
    /// The time of the last tick, and the busy time that was counted until then.
    last: Option<(Instant, f64)>,
    seconds: f64,
    idle_seconds: f64,
    rates: Rates,
    recent: Window,
}

impl Threads {
    /// `busy_seconds` is the average over all threads since startup.
    pub(crate) fn tick(&mut self, now: Instant, busy_seconds: f64) {
        let (then, counted) = *self.last.get_or_insert((now, busy_seconds));
        let seconds = now.duration_since(then).as_secs_f64();
        // Ticks come in a burst after a pause.
        if seconds < 1.0 {
            return;
        }
        // A thread reports long work only afterward, so the excess counts in the next intervals.
        let busy = (busy_seconds - counted).clamp(0.0, seconds);
        self.last = Some((now, counted + busy));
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
