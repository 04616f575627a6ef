//! `socket-server-metrics` and `Acceptor`. A listener has no threads of its own, so all of its connections are reported for network processor 0.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::page::Page;
use crate::statistics::Window;
use dohle_base::cold::ColdSort;
use dohle_base::metrics::events::Event;
use dohle_base::small_map::SmallMap;

/// Per listener. The connections of rarer software are reported as unknown.
const MAX_SOFTWARE_SERIES: usize = 200;
const ENTRY_BYTES: usize = 256;

/// Empty unless the name and version give labels of their own.
pub(crate) fn known_software(software: &str) -> &str {
    if split_software(software) == split_software("") {
        ""
    } else {
        software
    }
}

pub(crate) fn split_software(software: &str) -> (&str, &str) {
    software.split_once(' ').unwrap_or(("unknown", "unknown"))
}

#[derive(Default)]
struct Listener {
    opened: u64,
    closed: u64,
    recently_opened: Window,
    recently_closed: Window,
    blocked: Duration,
    /// At most one entry per open connection.
    software: BTreeMap<String, i64>,
}

#[derive(Default)]
pub(crate) struct Connections(SmallMap<String, Listener>);

impl Connections {
    fn listener(&mut self, name: &str) -> &mut Listener {
        self.0.entry(name.to_owned()).or_default()
    }

    pub(crate) fn record(&mut self, event: Event<'_>) {
        match event {
            Event::AcceptorBlocked(name, time) => self.listener(name).blocked += time,
            Event::ConnectionOpened(name) => {
                let listener = self.listener(name);
                listener.opened += 1;
                listener.recently_opened.add(1.0);
            }
            Event::ConnectionClosed(name) => {
                let listener = self.listener(name);
                listener.closed += 1;
                listener.recently_closed.add(1.0);
            }
            Event::ClientSoftware {
                listener,
                software,
                change,
            } => {
                let (counts, software) = (
                    &mut self.listener(listener).software,
                    known_software(software),
                );
                let count = counts.remove(software).unwrap_or(0) + change;
                if count > 0 {
                    counts.insert(software.to_owned(), count);
                }
            }
            _ => {}
        }
    }

    /// Returns the memory in use, including the request timers of the connections.
    pub(crate) fn tick(&mut self) -> usize {
        const TIMER_BYTES: usize = 1024;
        let mut bytes = 0;
        for listener in self.0.values_mut() {
            listener.recently_opened.tick();
            listener.recently_closed.tick();
            bytes += listener.software.len() * ENTRY_BYTES + listener.open() as usize * TIMER_BYTES;
        }
        bytes
    }

    pub(crate) fn render(&self, page: &mut Page) {
        for (name, listener) in &self.0 {
            listener.render(name, page);
        }
    }
}

impl Listener {
    fn open(&self) -> u64 {
        self.opened.saturating_sub(self.closed)
    }

    fn render(&self, name: &str, page: &mut Page) {
        const STRIMZI: &str = "server_socket_server_metrics";
        const CONFLUENT: &str = "server_socketservermetrics";
        let (listener, strimzi, confluent) = (
            ("listener", name),
            ("networkProcessor", "0"),
            ("network_processor", "0"),
        );
        let blocked_ns = self.blocked.as_nanos() as u64;
        page.count(
            "network_acceptor_acceptorblockedpercent",
            ["_count_total", ""],
            &[listener],
            blocked_ns,
        );
        for (metric, value) in [
            ("count", self.open() as f64),
            ("creation_rate", self.recently_opened.per_second()),
            ("close_rate", self.recently_closed.per_second()),
        ] {
            page.gauge(
                &format!("{STRIMZI}_connection_{metric}"),
                &[listener, strimzi],
                value,
            );
            page.gauge(
                &format!("{CONFLUENT}_connection_{metric}"),
                &[listener, confluent],
                value,
            );
        }
        for (metric, count) in [("creation", self.opened), ("close", self.closed)] {
            page.counter(
                &format!("{STRIMZI}_connection_{metric}_total"),
                &[listener, strimzi],
                count,
            );
            page.gauge(
                &format!("{CONFLUENT}_connection_{metric}"),
                &[listener, confluent],
                count as f64,
            );
        }
        for (software, count) in self.common_software() {
            let (client, release) = split_software(software);
            let labels = [
                ("clientSoftwareName", client),
                ("clientSoftwareVersion", release),
                listener,
                strimzi,
            ];
            page.gauge(
                &format!("{STRIMZI}_connections_software"),
                &labels,
                count as f64,
            );
            let labels = [
                ("client_software_name", client),
                ("client_software_version", release),
                listener,
                confluent,
            ];
            page.gauge(&format!("{CONFLUENT}_connections"), &labels, count as f64);
        }
    }

    fn common_software(&self) -> SmallMap<&str, i64> {
        let mut all: Vec<(&String, &i64)> = self.software.iter().collect();
        all.cold_sort_by_key(|(_, count)| -**count);
        let mut common = SmallMap::new();
        for (rank, (software, count)) in all.into_iter().enumerate() {
            let software = if rank < MAX_SOFTWARE_SERIES {
                software.as_str()
            } else {
                ""
            };
            *common.entry(software).or_default() += *count;
        }
        common
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn software_series_are_bounded_and_end_with_their_connections() {
        let mut connections = Connections::default();
        for (change, series, total) in [(1, MAX_SOFTWARE_SERIES + 1, 1000), (-1, 0, 0)] {
            for version in 0..1000 {
                connections.record(Event::ClientSoftware {
                    listener: "A",
                    software: &format!("client {version}"),
                    change,
                });
            }
            let common = connections.listener("A").common_software();
            assert_eq!(
                (common.len(), common.values().sum::<i64>()),
                (series, total)
            );
        }
    }
}
