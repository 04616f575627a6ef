//! Tracks client quota usage on this node and computes throttle times.
//!
//! `security/quota.rs` selects the applicable quota. If no quotas are defined, nothing is looked up or stored.

use std::collections::HashMap;
use std::net::IpAddr;

use parking_lot::{Mutex, MutexGuard};

use dohle_base::rate_windows::Windows;
use dohle_base::state_machine::Tick;
use dohle_controller::image::MetadataImage;
use dohle_security::Principal;
use dohle_security::quota::{EntityName, Meter, QuotaEntity, QuotaKey};

/// Above this many meters, idle ones are removed.
const KEPT: usize = 10_000;

#[derive(Debug, Default)]
struct Meters {
    of: HashMap<(QuotaEntity, QuotaKey), Meter>,
    /// The number of meters that remained after idle meters were last removed.
    left: usize,
}

impl Meters {
    /// Scans only when the number of meters has doubled since the last scan. Returns whether it scanned.
    fn forget_silent(&mut self, windows: Windows, now: Tick) -> bool {
        let is_due = self.of.len() >= KEPT.max(self.left * 2);
        if is_due {
            self.of.retain(|_, meter| !meter.is_idle(windows, now.0));
            self.left = self.of.len();
        }
        is_due
    }
}

/// A client's usage of one quota.
#[derive(Debug, Clone, Copy)]
pub struct Used<'a> {
    pub by: &'a Principal,
    pub client_id: &'a str,
    pub key: QuotaKey,
    pub amount: f64,
}

#[derive(Debug)]
pub struct ClientQuotas {
    /// `quota.window.*`
    windows: Windows,
    meters: Mutex<Meters>,
}

impl ClientQuotas {
    pub fn new(windows: Windows) -> Self {
        let meters = Mutex::default();
        Self { windows, meters }
    }

    /// Records usage on the caller's meter. Returns the throttle time in milliseconds, capped at one window.
    pub fn measure(&self, meter: &mut Meter, now: Tick, used: f64, limit: f64) -> u64 {
        let rest_ms = meter.record(self.windows, now.0, used, limit);
        rest_ms.min(self.windows.size_ms)
    }

    /// Returns the throttle time in milliseconds, usually 0. Cluster nodes have no quota.
    pub fn record(&self, image: &MetadataImage, now: Tick, used: Used<'_>) -> u64 {
        let quotas = image.security().quotas();
        if quotas.is_empty() || used.by.is_server() {
            return 0;
        }
        let found = quotas.of_client(used.key, used.by.name(), used.client_id);
        let Some((shared, limit)) = found else {
            return 0;
        };
        let mut meters = self.meters(now);
        let meter = meters.of.entry((shared, used.key)).or_default();
        match used.key {
            // Capped at one window, as in Kafka.
            QuotaKey::RequestPercentage => self.measure(meter, now, used.amount, limit),
            _ => meter.record(self.windows, now.0, used.amount, limit),
        }
    }

    fn meters(&self, now: Tick) -> MutexGuard<'_, Meters> {
        let mut meters = self.meters.lock();
        meters.forget_silent(self.windows, now);
        meters
    }

    /// Checks the connection rate quota of `ip`. The error is the delay in milliseconds before the connection is closed. Rejected connections
    /// are not counted.
    pub fn admit_connection(
        &self,
        image: &MetadataImage,
        now: Tick,
        ip: IpAddr,
    ) -> Result<(), u64> {
        let quotas = image.security().quotas();
        if quotas.is_empty() {
            return Ok(());
        }
        let ip = ip.to_canonical().to_string();
        let Some(limit) = quotas.of_ip(&ip) else {
            return Ok(());
        };
        let entity = QuotaEntity {
            ip: Some(EntityName::Named(ip)),
            ..QuotaEntity::default()
        };
        let mut meters = self.meters(now);
        let meter = meters
            .of
            .entry((entity, QuotaKey::ConnectionCreationRate))
            .or_default();
        match self.measure(meter, now, 1.0, limit) {
            0 => Ok(()),
            wait_ms => {
                self.measure(meter, now, -1.0, limit);
                Err(wait_ms)
            }
        }
    }

    /// Counts a connection against the broker-wide rate. Returns the delay before the next one, in milliseconds.
    pub fn connected(&self, now: Tick, limit: i32) -> u64 {
        self.count_connection(now, limit, 1.0)
    }

    /// Removes a connection from the broker-wide count, after it was rejected for exceeding the limit of its IP address.
    pub fn turned_away(&self, now: Tick, limit: i32) {
        self.count_connection(now, limit, -1.0);
    }

    fn count_connection(&self, now: Tick, limit: i32, count: f64) -> u64 {
        let broker_wide = (QuotaEntity::default(), QuotaKey::ConnectionCreationRate);
        let mut meters = self.meters(now);
        let meter = meters.of.entry(broker_wide).or_default();
        self.measure(meter, now, count, f64::from(limit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_that_are_busy_are_not_looked_through_for_each_request() {
        let mut meters = Meters::default();
        let windows = Windows::default();
        let mut looks = 0;
        let mut add = |from: usize, to: usize, now: Tick| {
            for client in from..to {
                let client = QuotaEntity {
                    client_id: Some(EntityName::Named(client.to_string())),
                    ..QuotaEntity::default()
                };
                let key = (client, QuotaKey::ProducerByteRate);
                let meter = meters.of.entry(key).or_default();
                meter.record(windows, now.0, 1.0, 1.0);
                looks += usize::from(meters.forget_silent(windows, now));
            }
            (looks, meters.of.len())
        };
        assert_eq!(add(0, KEPT + 5000, Tick(0)), (1, KEPT + 5000));
        let later = Tick(60_000);
        assert_eq!(add(KEPT + 5000, KEPT * 2, later), (2, 5000));
    }
}
