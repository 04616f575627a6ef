//! Finds the options that a new broker lacks, although most established brokers set them.
//!
//! Only the names are compared. The values may be secret or differ between brokers, and any explicit value is the operator's choice.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use super::earlier_releases;
use super::options::items;
use super::retention::{Electorate, RetentionOptions};
use crate::image::MetadataImage;
use crate::records::ConfigResourceType;
use dohle_base::config::{BrokerConfig, Origin};
use dohle_base::types::NodeId;

/// The prefixes of the options without which a leader or a coordinator serves existing clients or data differently. Options that only tune a broker,
/// or that have alternatives such as the files of a key store, are omitted.
pub(super) const NEEDED: [&str; 38] = [
    // The spread of replicas across racks.
    "broker.rack",
    // The requests that coordinators and leaders accept.
    "transaction.max.timeout.ms",
    "producer.id.expiration.ms",
    "offset.metadata.max.bytes",
    "group.min.",
    "group.max.",
    "group.coordinator.rebalance.protocols",
    "group.consumer.min.",
    "group.consumer.max.",
    "group.consumer.assignors",
    "group.consumer.migration.policy",
    "group.share.min.",
    "group.share.max.",
    "group.share.delivery.count.limit",
    "group.share.record.lock.duration.ms",
    "group.streams.min.",
    "group.streams.max.",
    "errors.deadletterqueue.",
    // The identities of clients.
    "ssl.client.auth",
    "ssl.principal.mapping.rules",
    "sasl.kerberos.principal.to.local.rules",
    "sasl.oauthbearer.jwks.endpoint.url",
    "sasl.oauthbearer.expected.",
    "sasl.oauthbearer.sub.claim.name",
    "sasl.oauthbearer.groups.claim.",
    "delegation.token.secret.key",
    // Validation and tables.
    "schema.registry.url",
    "schema.registry.basic.auth.user.info",
    "iceberg.namespace",
    "iceberg.schema.",
    "iceberg.catalog.url",
    "iceberg.catalog.warehouse",
    // The protection of stored data.
    "log.deletion.grace.ms",
    "remote.log.backup.grace.ms",
    "remote.log.storage.server.side.encryption",
    "remote.log.storage.kms.key.id",
    "remote.log.storage.adopted.prefix",
    "zone.bucket.url",
];

/// The `NEEDED` options that a broker sets, and whether each differs from its default.
pub(super) type Lines = BTreeMap<String, bool>;

/// The name without the prefix of a listener or a SASL mechanism.
pub(super) fn needed(name: &str) -> Option<&str> {
    let starts = std::iter::once(0).chain(name.match_indices('.').map(|(at, _)| at + 1));
    let starts = starts.filter(|at| *at == 0 || name.starts_with("listener.name."));
    let mut suffixes = starts.filter_map(|at| name.get(at..));
    suffixes.find(|suffix| NEEDED.iter().any(|prefix| suffix.starts_with(prefix)))
}

pub(super) fn of(config: &BrokerConfig) -> Lines {
    static DEFAULTS: LazyLock<BrokerConfig> = LazyLock::new(BrokerConfig::default);
    let (config, mut lines) = (config.before_changes(), Lines::new());
    let origins = [Origin::File, Origin::Environment, Origin::CommandLine];
    for name in origins.into_iter().flat_map(|origin| config.set_by(origin)) {
        let Some(option) = needed(name) else {
            continue;
        };
        let value = match config.of_listeners().find(|own| own.0 == name) {
            Some((_, _, value)) => Some(value.unwrap_or("secret").to_owned()),
            None => config.get(name),
        };
        let [value, default] = [value, DEFAULTS.get(option)].map(Option::unwrap_or_default);
        let is_changed = items(&value, ',') != items(&default, ',');
        *lines.entry(option.to_owned()).or_default() |= is_changed;
    }
    lines
}

/// A broker that publishes no lines counts as one that sets none.
pub(super) fn find(
    image: &MetadataImage,
    electorate: &Electorate,
    id: NodeId,
    own: &Lines,
) -> Vec<String> {
    let mut counts = BTreeMap::<String, usize>::new();
    for other in electorate
        .ids()
        .filter(|id| !earlier_releases::runs(image, *id))
    {
        let lines = RetentionOptions::stored(image, other).and_then(|theirs| theirs.lines);
        for (option, is_changed) in lines.unwrap_or_default() {
            *counts.entry(option).or_default() += usize::from(is_changed);
        }
    }
    let stored = ["", &id.to_string()].map(|name| image.configs(ConfigResourceType::Broker, name));
    for name in stored.into_iter().flat_map(|configs| configs.keys()) {
        counts.remove(needed(name).unwrap_or_default());
    }
    counts
        .retain(|option, count| *count * 2 > electorate.ids().count() && !own.contains_key(option));
    counts.into_keys().collect()
}
