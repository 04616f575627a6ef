//! The usage and throttle time of each client that has a quota. Only Confluent's rules export these.

use std::collections::HashMap;

use crate::page::Page;
use crate::statistics::Window;
use dohle_base::metrics::events::Event;

/// Further clients are reported only while they are throttled, up to twice this number.
const MAX_CLIENTS: usize = 1000;
const MAX_NAME_CHARS: usize = 128;
/// Kafka's quota windows span about ten seconds.
const WINDOW_TICKS: usize = 2;
/// Five minutes.
const MAX_IDLE_TICKS: u32 = 60;

#[derive(Default)]
struct Usage {
    used: Window<WINDOW_TICKS>,
    throttle_ms: Window<WINDOW_TICKS>,
    idle_ticks: u32,
}

/// The MBean's type and the name of its rate; the user and the client id.
type Key = ([&'static str; 2], [String; 2]);

#[derive(Default)]
pub(crate) struct Quotas(HashMap<Key, Usage>);

impl Quotas {
    pub(crate) fn record(&mut self, event: Event<'_>) {
        let Event::QuotaUsed {
            quota,
            user,
            client_id,
            amount,
            throttle_ms,
        } = event
        else {
            return;
        };
        let names = match quota {
            "producer_byte_rate" => ["produce", "byte_rate"],
            "consumer_byte_rate" => ["fetch", "byte_rate"],
            "request_percentage" => ["request", "request_time"],
            _ => return,
        };
        let key: Key = (
            names,
            [user, client_id].map(|name| name.chars().take(MAX_NAME_CHARS).collect()),
        );
        let limit = if throttle_ms > 0 {
            2 * MAX_CLIENTS
        } else {
            MAX_CLIENTS
        };
        if self.0.len() >= limit && !self.0.contains_key(&key) {
            return;
        }
        let usage = self.0.entry(key).or_default();
        usage.idle_ticks = 0;
        usage.used.add(amount);
        if throttle_ms > 0 {
            usage.throttle_ms.add(throttle_ms as f64);
        }
    }

    /// Returns the memory in use.
    pub(crate) fn tick(&mut self) -> usize {
        self.0.retain(|_, usage| {
            usage.used.tick();
            usage.throttle_ms.tick();
            usage.idle_ticks += 1;
            usage.idle_ticks < MAX_IDLE_TICKS
        });
        self.0.shrink_to_fit();
        self.0.capacity() * (size_of::<(Key, Usage)>() + 2 * MAX_NAME_CHARS)
    }

    pub(crate) fn render(&self, page: &mut Page) {
        for (([kind, rate], [user, client_id]), usage) in &self.0 {
            if page.admit() {
                // Prometheus drops empty labels.
                let labels = [("user", user.as_str()), ("client_id", client_id.as_str())];
                page.gauge(
                    &format!("server_{kind}_{rate}"),
                    &labels,
                    usage.used.per_second(),
                );
                page.gauge(
                    &format!("server_{kind}_throttle_time"),
                    &labels,
                    usage.throttle_ms.average(),
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page::rendered;

    #[test]
    fn leaked_client_ids_do_not_hide_a_throttled_client() {
        let mut quotas = Quotas::default();
        let leaked = (0..5000).map(|id| (id.to_string(), 0));
        for (id, throttle_ms) in leaked.chain([("a\"b".to_owned(), 40)]) {
            quotas.record(Event::QuotaUsed {
                quota: "producer_byte_rate",
                user: "",
                client_id: &id,
                amount: 1.0,
                throttle_ms,
            });
        }
        quotas.tick();
        assert_eq!(quotas.0.len(), MAX_CLIENTS + 1);
        let text = rendered(usize::MAX, |page| quotas.render(page));
        assert!(
            text.contains(r#"kafka_server_produce_throttle_time{user="",client_id="a\"b"} 40"#)
        );
        assert!((0..MAX_IDLE_TICKS).any(|_| quotas.tick() == 0));
    }
}
