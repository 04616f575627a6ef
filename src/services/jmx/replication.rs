//! The events of a broker's replicas: ISR changes, follower fetches and flushes.

use crate::page::Page;
use crate::statistics::{Rates, Sample, millis};
use dohle_base::metrics::events::{Event, FetcherId};
use dohle_base::small_map::SmallMap;

#[derive(Default)]
struct Fetcher {
    lag: i64,
    responses: u64,
    rates: Rates,
}

#[derive(Default)]
pub(crate) struct Replication {
    /// As in Kafka, these omit the changes that the controller makes when a broker fails.
    shrinks: u64,
    expands: u64,
    fetchers: SmallMap<FetcherId, Fetcher>,
    flushes_ms: Sample<f32>,
}

impl Replication {
    pub(crate) fn record(&mut self, event: Event<'_>) {
        match event {
            Event::IsrChanged {
                size_before,
                size_after,
            } => {
                self.shrinks += u64::from(size_after < size_before);
                // Kafka adds one replica at a time.
                self.expands += size_after.saturating_sub(size_before) as u64;
            }
            Event::FetcherLag(id, Some(lag)) => self.fetchers.entry(id).or_default().lag = lag,
            Event::FetcherLag(id, None) => {
                self.fetchers.remove(&id);
            }
            Event::FetcherResponse(id) => self.fetchers.entry(id).or_default().responses += 1,
            Event::LogFlushed(time) => self.flushes_ms.add(millis(time)),
            _ => {}
        }
    }

    pub(crate) fn tick(&mut self) {
        self.flushes_ms.tick();
        for fetcher in self.fetchers.values_mut() {
            fetcher.rates.tick(fetcher.responses);
        }
    }

    pub(crate) fn render(&self, page: &mut Page) {
        page.meter("server_replicamanager_isrshrinks", &[], self.shrinks);
        page.meter("server_replicamanager_isrexpands", &[], self.expands);
        // One series has both spellings of the label, because two series would double a sum.
        let labels = [("clientId", "Replica"), ("clientid", "Replica")];
        let lag = self.fetchers.values().map(|fetcher| fetcher.lag).max();
        page.gauge(
            "server_replicafetchermanager_maxlag",
            &labels,
            lag.unwrap_or(0) as f64,
        );
        let rate = self
            .fetchers
            .values()
            .map(|fetcher| fetcher.rates.one_minute())
            .reduce(f64::min);
        page.gauge(
            "server_replicafetchermanager_minfetchrate",
            &labels,
            rate.unwrap_or(0.0),
        );
        let flushes = &self.flushes_ms;
        page.histogram(
            "log_logflushstats_logflushrateandtimems",
            &[],
            flushes.count,
            flushes.values.iter().copied(),
        );
    }
}
