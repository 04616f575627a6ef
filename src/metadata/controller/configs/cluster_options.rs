//! Decides the cluster's value of each option that can delete data or grant access (`Scope::Cluster`).
//!
//! The metadata stores the value, and the files of the registered brokers change it. A missing line is no value.
//!
//! * A value that all files name is stored.
//! * A value that keeps more data is stored as soon as one file names it. One that restricts clients applies only on that node until all name it.
//! * If no file names the option, the default returns only if it is at least as safe.
//!
//! Edge brokers and dedicated controllers have no say. A broker that is down keeps its say. A dynamic config overrides the result.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use minicbor::{Decode, Encode};

use super::previous_release;
use super::static_options::StaticOptions;
use crate::command::Command;
use crate::image::MetadataImage;
use crate::records::ConfigResourceType;
use crate::records::services::ServiceRecord;
use dohle_base::config::AuthorizerClass;
use dohle_base::config::scope::{self, ALLOW_EVERYONE, AUTHORIZER, Values};
use dohle_base::config::service_options::OptionValue as _;
use dohle_base::types::NodeId;

/// The options without an entry have their defaults. A backup includes the record, so a restored cluster has the values too.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct StoredOptions(#[n(0)] pub Values);

impl ServiceRecord for StoredOptions {
    const NAME: &'static str = "cluster.options";
    type Key = ();
}

impl StoredOptions {
    pub fn of(image: &MetadataImage) -> Option<Self> {
        image.service_record(&()).ok()?
    }
}

/// Whether `ClusterOptions` depends on the service records with this name.
pub(crate) fn reads(record: &str) -> bool {
    [StoredOptions::NAME, StaticOptions::NAME].contains(&record)
        || previous_release::RECORDS.contains(&record)
}

/// The state that an image implies, even before a node has stored it.
#[derive(Clone)]
pub(crate) struct ClusterOptions {
    /// The last published options of the registered brokers.
    published: BTreeMap<NodeId, StaticOptions>,
    /// The brokers that have a say.
    pub(super) voters: BTreeSet<NodeId>,
    /// The values that the metadata should store.
    pub(super) stored: Values,
    /// Like `stored`, with whatever ACLs and a pending change protect in addition.
    pub(super) applied: Values,
}

impl ClusterOptions {
    fn of(image: &MetadataImage) -> Self {
        let (mut published, mut voters) = (BTreeMap::new(), BTreeSet::new());
        let stored = StoredOptions::of(image);
        let mut is_upgrade = stored.is_none();
        for broker in image.brokers() {
            let own: Option<StaticOptions> = image.service_record(&broker.id).ok().flatten();
            let previous = match &own {
                Some(own) if own.is_of(broker) => None,
                _ => previous_release::static_options(image, broker),
            };
            is_upgrade &= previous.is_some();
            published.extend(previous.or(own).map(|own| (broker.id, own)));
            voters.extend((!broker.observes).then_some(broker.id));
        }
        let mut options = Self {
            published,
            voters,
            stored: stored.unwrap_or_default().0,
            applied: Values::new(),
        };
        options.adopt(image.has_acls(), is_upgrade);
        options
    }

    /// The state once this broker has published its options and has registered.
    pub(super) fn with_broker(
        &self,
        image: &MetadataImage,
        id: NodeId,
        own: &StaticOptions,
    ) -> Self {
        let mut options = self.clone();
        options.published.insert(id, own.clone());
        options.voters.insert(id);
        options.adopt(image.has_acls(), false);
        options
    }

    /// In an upgrade, the brokers have applied different values so far, and the safest becomes the cluster's.
    fn adopt(&mut self, has_acls: bool, is_upgrade: bool) {
        let files = self.voters.iter().filter_map(|id| self.published.get(id));
        let files = Vec::from_iter(files.map(|own| &own.named));
        let names = files.iter().flat_map(|file| file.keys());
        let names = BTreeSet::from_iter(names.chain(self.stored.keys()).cloned());
        let is_enforced = self
            .stored
            .get(AUTHORIZER)
            .map_or(has_acls, |class| !class.is_empty());
        let mut pending = Values::new();
        for name in names {
            // The entry of a later release, or of a service that this program lacks, stays.
            let Some(safer) = scope::of_cluster(&name) else {
                continue;
            };
            let named = Vec::from_iter(files.iter().filter_map(|file| file.get(&name)));
            let current = scope::value_in(&self.stored, &name).to_owned();
            let safest = |start: &str| {
                named.iter().fold(start.to_owned(), |best, value| {
                    match safer.covers(value, &best) {
                        true => (*value).clone(),
                        false => best,
                    }
                })
            };
            let Some(first) = named.first() else {
                let are_all_known = !files.is_empty() && files.len() == self.voters.len();
                if are_all_known && safer.covers(scope::default(&name), &current) {
                    self.stored.remove(&name);
                }
                continue;
            };
            // Without an authorizer, this option protects nothing. It must be in effect from the first restart that turns the authorizer on.
            let is_complete =
                named.len() == self.voters.len() || name == ALLOW_EVERYONE && !is_enforced;
            if is_complete && (is_upgrade || named.iter().all(|value| value == first)) {
                self.stored.insert(name.clone(), safest(first.as_str()));
            } else if !safer.restricts_clients() && safest(&current) != current {
                self.stored.insert(name.clone(), safest(&current));
            }
            if !safer.restricts_clients() {
                let stored = scope::value_in(&self.stored, &name).to_owned();
                let all = named
                    .iter()
                    .fold(stored, |all, value| safer.join(&all, value));
                pending.insert(name, all);
            }
        }
        self.applied = self.stored.clone();
        self.applied.extend(pending);
        if has_acls {
            let class = AuthorizerClass::Standard.show().unwrap_or_default();
            self.applied.entry(AUTHORIZER.to_owned()).or_insert(class);
        }
    }
}

/// The command that stores the cluster's values, unless they are stored already.
pub(super) fn store(image: &MetadataImage) -> Option<Command> {
    let wanted = &image.cluster_options().stored;
    (StoredOptions::of(image).unwrap_or_default().0 != *wanted)
        .then(|| image.replace_service_record(&(), Some(&StoredOptions(wanted.clone()))))
}

/// The dynamic config that overrides a node's static value, and the cluster's stored value.
pub fn dynamic<'a>(image: &'a MetadataImage, id: NodeId, option: &str) -> Option<&'a str> {
    let own = image.configs(ConfigResourceType::Broker, &id.to_string());
    let shared = image.configs(ConfigResourceType::Broker, "");
    let value = own
        .get(option)
        .or_else(|| own.get(scope::unprefixed(option)));
    Some(value.or_else(|| shared.get(option))?.as_str())
}

impl MetadataImage {
    pub(crate) fn cluster_options(&self) -> &ClusterOptions {
        let cached = self.verdicts.options();
        cached.get_or_init(|| ClusterOptions::of(self))
    }

    pub fn has_acls(&self) -> bool {
        self.security().acls().pattern_count() > 0
    }

    /// The cluster's value of an option, without the dynamic configs.
    pub fn cluster_option(&self, name: &str) -> &str {
        scope::value_in(&self.cluster_options().applied, name)
    }

    /// The options for which the cluster has a value other than by default.
    pub fn cluster_option_names(&self) -> impl Iterator<Item = &str> {
        self.cluster_options().applied.keys().map(String::as_str)
    }

    /// The options that a registered broker has last published.
    pub fn static_options(&self, id: NodeId) -> Option<&StaticOptions> {
        self.cluster_options().published.get(&id)
    }

    /// The highest value of a numeric option, if the files of all brokers that have a say name one.
    pub(crate) fn named_by_all_brokers<T: FromStr + Ord>(&self, option: &str) -> Option<T> {
        let named = |id: &NodeId| self.static_options(*id)?.named.get(option)?.parse().ok();
        let values: Option<Vec<T>> = self.cluster_options().voters.iter().map(named).collect();
        values?.into_iter().max()
    }

    /// Like `static_options`, if the registered process has published them.
    pub(crate) fn options_of_process(&self, id: NodeId) -> Option<&StaticOptions> {
        let broker = self.broker(id)?;
        self.static_options(id).filter(|own| own.is_of(broker))
    }

    /// The option's value on each registered broker, with the dynamic configs.
    fn values_on_brokers(&self, option: &str) -> Vec<&str> {
        let value = |id| dynamic(self, id, option).unwrap_or_else(|| self.cluster_option(option));
        self.brokers().map(|broker| value(broker.id)).collect()
    }

    /// A grace period. Only dynamic configs can make it differ between brokers.
    pub fn longest_period_ms(&self, option: &str) -> i64 {
        let values = self.values_on_brokers(option).into_iter();
        let periods = values.filter_map(|value| value.trim().parse().ok());
        periods.max().unwrap_or(0)
    }

    pub(crate) fn compacts_by_default(&self) -> bool {
        let mut policies = self.values_on_brokers("log.cleanup.policy").into_iter();
        policies.any(|policy| policy.contains("compact"))
    }

    /// Whether any registered broker writes a backup to the bucket.
    pub(crate) fn has_backup(&self) -> bool {
        let mut all = self.cluster_options().published.values();
        all.any(|own| own.has_backup)
    }
}

#[cfg(test)]
mod tests;
