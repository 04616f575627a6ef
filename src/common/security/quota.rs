//! Client quotas (KIP-13, KIP-124, KIP-546, KIP-599, KIP-612): their entities, their precedence, and the throttle time of a client
//! that exceeds one.
//!
//! A rate is measured over the most recent complete windows plus the current one (`quota.window.*`): by default, between 10 and 11
//! seconds. Consumers draw on an `Allowance` instead.

use std::collections::{BTreeMap, VecDeque};

use imbl::OrdMap;
use minicbor::{Decode, Encode};

use crate::allowance::Allowance;
use dohle_base::rate_windows::Windows;

/// A specific name, or the default for clients that have no quota of their own.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum EntityName {
    #[n(0)]
    Default,
    #[n(1)]
    Named(#[n(0)] String),
}

impl EntityName {
    fn of(name: &str) -> Self {
        Self::Named(name.to_owned())
    }
}

/// The entity to which a quota applies. An IP address cannot be combined with a user or client id.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Encode, Decode)]
pub struct QuotaEntity {
    #[n(0)]
    pub user: Option<EntityName>,
    #[n(1)]
    pub client_id: Option<EntityName>,
    #[n(2)]
    pub ip: Option<EntityName>,
}

impl QuotaEntity {
    /// The protocol's form: entity types and names, sorted by type. A name of `None` is the default entity.
    pub fn named(&self) -> Vec<(String, Option<String>)> {
        let kinds = [
            ("client-id", &self.client_id),
            ("ip", &self.ip),
            ("user", &self.user),
        ];
        let named = kinds.into_iter().filter_map(|(kind, name)| {
            let name = match name.as_ref()? {
                EntityName::Default => None,
                EntityName::Named(name) => Some(name.clone()),
            };
            Some((kind.to_owned(), name))
        });
        named.collect()
    }
}

macro_rules! quotas {
    ($($variant:ident = $code:literal $name:literal $most:expr;)*) => {
        /// The quota types, with Kafka's names.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
        #[cbor(index_only)]
        pub enum QuotaKey {
            $(#[n($code)] $variant,)*
        }

        impl QuotaKey {
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// The maximum value, for quota types that take only integers.
            pub fn most(self) -> Option<f64> {
                match self { $(Self::$variant => $most,)* }
            }
        }
    };
}

quotas! {
    ProducerByteRate = 0 "producer_byte_rate" Some(9.223_372_036_854_776e18);
    ConsumerByteRate = 1 "consumer_byte_rate" Some(9.223_372_036_854_776e18);
    RequestPercentage = 2 "request_percentage" None;
    ControllerMutationRate = 3 "controller_mutation_rate" None;
    ConnectionCreationRate = 4 "connection_creation_rate" Some(2_147_483_647.0);
}

impl QuotaKey {
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|key| key.name() == name)
    }

    /// Whether the quota applies to IP addresses. All others apply to users and client ids.
    pub fn is_of_ips(self) -> bool {
        self == Self::ConnectionCreationRate
    }
}

/// An `f64` stored as its bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(transparent)]
pub struct Limit(#[n(0)] u64);

impl Limit {
    pub fn new(value: f64) -> Self {
        Self(value.to_bits())
    }

    pub fn value(self) -> f64 {
        f64::from_bits(self.0)
    }
}

/// All quotas of a cluster. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Quotas {
    limits: OrdMap<QuotaEntity, BTreeMap<QuotaKey, Limit>>,
    /// The number of request time quotas. If there are none, requests are not timed.
    of_time: usize,
}

impl Quotas {
    pub fn is_empty(&self) -> bool {
        self.limits.is_empty()
    }

    pub fn limits_time(&self) -> bool {
        self.of_time > 0
    }

    pub fn get(&self, entity: &QuotaEntity, key: QuotaKey) -> Option<Limit> {
        self.limits.get(entity)?.get(&key).copied()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&QuotaEntity, &BTreeMap<QuotaKey, Limit>)> {
        self.limits.iter()
    }

    /// `None` removes the quota.
    pub fn set(&mut self, entity: &QuotaEntity, key: QuotaKey, limit: Option<Limit>) {
        let keys = self.limits.entry(entity.clone()).or_default();
        let is_set = limit.is_some();
        let before = match limit {
            Some(limit) => keys.insert(key, limit),
            None => keys.remove(&key),
        };
        if keys.is_empty() {
            self.limits.remove(entity);
        }
        if key == QuotaKey::RequestPercentage {
            self.of_time += usize::from(is_set);
            self.of_time -= usize::from(before.is_some());
        }
    }

    /// The limit that applies to a client, and the entity that shares it. The most specific quota wins, and users take precedence over client ids.
    pub fn of_client(
        &self,
        key: QuotaKey,
        user: &str,
        client_id: &str,
    ) -> Option<(QuotaEntity, f64)> {
        use EntityName::Default;
        let (user, client) = (EntityName::of(user), EntityName::of(client_id));
        let order: [(Option<EntityName>, Option<EntityName>); 8] = [
            (Some(user.clone()), Some(client.clone())),
            (Some(user.clone()), Some(Default)),
            (Some(user.clone()), None),
            (Some(Default), Some(client.clone())),
            (Some(Default), Some(Default)),
            (Some(Default), None),
            (None, Some(client.clone())),
            (None, Some(Default)),
        ];
        order.into_iter().find_map(|(of_user, of_client)| {
            let shared = QuotaEntity {
                user: of_user.as_ref().map(|_| user.clone()),
                client_id: of_client.as_ref().map(|_| client.clone()),
                ip: None,
            };
            let entity = QuotaEntity {
                user: of_user,
                client_id: of_client,
                ip: None,
            };
            Some((shared, self.get(&entity, key)?.value()))
        })
    }

    /// The limit on new connections per second from an address.
    pub fn of_ip(&self, ip: &str) -> Option<f64> {
        let names = [EntityName::of(ip), EntityName::Default];
        names.into_iter().find_map(|name| {
            let entity = QuotaEntity {
                ip: Some(name),
                ..QuotaEntity::default()
            };
            let limit = self.get(&entity, QuotaKey::ConnectionCreationRate)?;
            Some(limit.value())
        })
    }
}

/// The recent usage of one client, or of all clients that share a limit.
#[derive(Debug, Default)]
pub struct Meter {
    windows: VecDeque<(u64, f64)>,
    /// For `consumer_byte_rate`, instead of the windows.
    allowance: Allowance,
}

impl Meter {
    pub fn allowance(&mut self) -> &mut Allowance {
        &mut self.allowance
    }

    /// Records usage. Returns the throttle time in milliseconds that brings the rate down to the limit.
    pub fn record(&mut self, windows: Windows, now_ms: u64, used: f64, limit: f64) -> u64 {
        let window = now_ms / windows.size_ms;
        let oldest = window.saturating_sub(windows.count - 1);
        while self.windows.front().is_some_and(|(at, _)| *at < oldest) {
            self.windows.pop_front();
        }
        match self.windows.back_mut() {
            Some((at, sum)) if *at == window => *sum += used,
            _ => self.windows.push_back((window, used)),
        }
        // A new client is measured as if it had been idle before.
        let elapsed_ms = (windows.count - 1) * windows.size_ms + now_ms % windows.size_ms;
        let elapsed_ms = elapsed_ms.max(1) as f64;
        let total: f64 = self.windows.iter().map(|(_, sum)| sum).sum();
        let rate = total * 1000.0 / elapsed_ms;
        if rate <= limit || limit <= 0.0 {
            return 0;
        }
        ((rate - limit) / limit * elapsed_ms).round() as u64
    }

    /// Whether the meter has been unused long enough to be dropped.
    pub fn is_idle(&self, windows: Windows, now_ms: u64) -> bool {
        let window = now_ms / windows.size_ms;
        let last = self.windows.back().map_or(0, |(at, _)| *at);
        last + windows.count < window && self.allowance.is_full(now_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entity(user: Option<&str>, client: Option<&str>) -> QuotaEntity {
        let name = |name: &str| match name {
            "" => EntityName::Default,
            name => EntityName::of(name),
        };
        QuotaEntity {
            user: user.map(name),
            client_id: client.map(name),
            ip: None,
        }
    }

    #[test]
    fn the_most_particular_quota_counts() {
        let order = [
            (Some("u"), Some("c")),
            (Some("u"), Some("")),
            (Some("u"), None),
            (Some(""), Some("c")),
            (Some(""), Some("")),
            (Some(""), None),
            (None, Some("c")),
            (None, Some("")),
        ];
        let mut quotas = Quotas::default();
        let key = QuotaKey::ProducerByteRate;
        assert_eq!(quotas.of_client(key, "u", "c"), None);
        for (at, (user, client)) in order.into_iter().enumerate().rev() {
            quotas.set(&entity(user, client), key, Some(Limit::new(at as f64)));
            let (shared, limit) = quotas.of_client(key, "u", "c").unwrap();
            assert_eq!(limit, at as f64);
            // A default quota applies to each client separately.
            let names = |entity_name: Option<&str>, name| entity_name.map(|_| EntityName::of(name));
            assert_eq!(shared.user, names(user, "u"));
            assert_eq!(shared.client_id, names(client, "c"));
        }
        assert_eq!(quotas.of_client(QuotaKey::ConsumerByteRate, "u", "c"), None);
        quotas.set(&entity(Some("u"), Some("c")), key, None);
        assert_eq!(quotas.of_client(key, "u", "c").unwrap().1, 1.0);
    }

    #[test]
    fn an_exceeded_quota_throttles_until_the_rate_is_at_the_limit() {
        let mut meter = Meter::default();
        let windows = Windows::default();
        let mut record = |at, used| meter.record(windows, at, used, 100.0);
        assert_eq!(record(20_000, 1000.0), 0);
        // At a limit of 100 per second, a usage of 2,000 in ten seconds requires a delay of another ten seconds.
        assert_eq!(record(20_000, 1000.0), 10_000);
        assert_eq!(record(31_000, 0.0), 0);
        assert!(!meter.is_idle(windows, 31_000) && meter.is_idle(windows, 50_000));
    }

    #[test]
    fn longer_windows_take_a_longer_burst() {
        // With two one-minute windows, the measured time is one minute plus the elapsed part of the current window.
        let windows = Windows::of(2, 60);
        let mut meter = Meter::default();
        assert_eq!(meter.record(windows, 600_000, 6000.0, 100.0), 0);
        assert_eq!(meter.record(windows, 600_000, 600.0, 100.0), 6000);
        assert!(!meter.is_idle(windows, 750_000) && meter.is_idle(windows, 780_000));
        // A single window that has only just begun.
        let one = Windows::of(1, 1);
        assert_eq!(Meter::default().record(one, 5000, 1.0, 100.0), 9);
    }

    #[test]
    fn an_address_has_its_own_quota_or_the_default() {
        let mut quotas = Quotas::default();
        let of = |name| QuotaEntity {
            ip: Some(name),
            ..QuotaEntity::default()
        };
        let key = QuotaKey::ConnectionCreationRate;
        quotas.set(&of(EntityName::Default), key, Some(Limit::new(5.0)));
        quotas.set(&of(EntityName::of("::1")), key, Some(Limit::new(7.0)));
        assert_eq!(quotas.of_ip("::1"), Some(7.0));
        assert_eq!(quotas.of_ip("::2"), Some(5.0));
    }
}
