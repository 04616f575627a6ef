//! Compares the brokers' options. One broker's configuration file must not delete data that most other brokers keep, or reject what they serve.
//!
//! A leader's retention deletes records on all replicas, and any broker may have to lead after a failover. So a broker whose `Shortfall` deletes data is
//! not only suspect: it also applies the others' value instead of its own. A dynamic config is the operator's explicit choice, and always applies.
//!
//! Only a broker that is new, or whose own option has changed, can fall short. Another broker's mistake therefore never changes a correct broker.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use uuid::Uuid;

use super::probation::Probation;
use crate::MetadataDelta;
use crate::command::Command;
use crate::image::{BrokerRegistration, MetadataImage};
use crate::records::ConfigResourceType;
use crate::records::services::{OpaqueRecord, ServiceRecord};
use dohle_base::config::{BrokerConfig, ConfigOverrides, topic};
use dohle_base::types::NodeId;

const RETENTION_MS: &str = "log.retention.ms";
const RETENTION_BYTES: &str = "log.retention.bytes";
const POLICY: &str = "log.cleanup.policy";
const DELETING: [&str; 6] = [
    RETENTION_MS,
    RETENTION_BYTES,
    POLICY,
    "log.cleaner.delete.retention.ms",
    "log.cleaner.min.compaction.lag.ms",
    "offsets.retention.minutes",
];
/// A higher value accepts more.
const LIMITS: [&str; 4] = [
    "message.max.bytes",
    "socket.request.max.bytes",
    "log.message.timestamp.before.max.ms",
    "log.message.timestamp.after.max.ms",
];
/// Its value is empty if tiered storage is disabled. A leader with another store cannot read a partition's history.
const STORE: &str = "remote.log.storage.url";
const POLICIES: [&str; 2] = ["compact", "delete"];

fn compared() -> impl Iterator<Item = &'static str> {
    DELETING.into_iter().chain(LIMITS).chain([STORE])
}

pub(super) fn is_compared(option: &str) -> bool {
    compared().any(|known| known == option)
}

/// How much a value keeps; higher keeps more. A number has one scale. A cleanup policy has two, one for each way of removing records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Keeps([i64; 2]);

impl Keeps {
    fn parse(option: &str, value: &str) -> Option<Self> {
        if option == POLICY {
            let lacks = |policy| value.split(',').all(|item| item.trim() != policy);
            return Some(Self(POLICIES.map(|policy| lacks(policy).into())));
        }
        let limit: i64 = value.trim().parse().ok()?;
        Some(Self([if limit < 0 { i64::MAX } else { limit }, 0]))
    }

    fn show(self, option: &str) -> String {
        match self.0 {
            scales if option == POLICY => {
                let applied = POLICIES.into_iter().zip(scales);
                let applied = applied.filter_map(|(policy, keeps)| (keeps == 0).then_some(policy));
                Vec::from_iter(applied).join(",")
            }
            [i64::MAX, _] if [RETENTION_MS, RETENTION_BYTES].contains(&option) => "-1".to_owned(),
            [limit, _] => limit.to_string(),
        }
    }

    /// The value that keeps whatever either keeps.
    fn with(self, Self([first, second]): Self) -> Self {
        let Self([own_first, own_second]) = self;
        Self([own_first.max(first), own_second.max(second)])
    }

    /// The value that keeps only what both keep.
    fn at_most(self, Self([first, second]): Self) -> Self {
        let Self([own_first, own_second]) = self;
        Self([own_first.min(first), own_second.min(second)])
    }
}

type Values = BTreeMap<String, String>;

/// The static values of a broker's compared options.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RetentionOptions {
    /// A part of the incarnation id. A later process of an earlier release leaves the record unchanged.
    #[n(0)]
    process: u64,
    #[n(1)]
    values: Values,
    /// The most that the others can demand of this process: what they demanded when it started. Empty until the cluster has a partition.
    #[n(2)]
    ceilings: Values,
}

impl ServiceRecord for RetentionOptions {
    const NAME: &'static str = "broker.retention";
    type Key = NodeId;
}

impl OpaqueRecord for RetentionOptions {}

/// The part of `node.options` from which release 0.5 reveals its retention. The record has only the options that are set.
#[derive(Encode, Decode)]
pub(super) struct PublishedOptions {
    #[n(7)]
    values: Values,
}

impl ServiceRecord for PublishedOptions {
    const NAME: &'static str = "node.options";
    type Key = NodeId;
}

impl OpaqueRecord for PublishedOptions {}

impl RetentionOptions {
    pub fn of(config: &BrokerConfig, incarnation: Uuid) -> Self {
        let config = config.before_changes();
        let value = |option: &str| match option {
            // The option has synonyms in other units.
            RETENTION_MS => {
                let defaults = topic::resolve(&config, &ConfigOverrides::new());
                Some(defaults.retention_ms.to_string())
            }
            STORE => {
                let url = config.remote_log_storage_url.as_deref();
                let url = url.filter(|_| config.remote_log_storage_system_enable);
                Some(url.unwrap_or_default().trim_end_matches('/').to_owned())
            }
            _ => config.get(option),
        };
        let values = compared().filter_map(|option| Some((option.to_owned(), value(option)?)));
        Self {
            process: incarnation.as_u64_pair().1,
            values: values.collect(),
            ceilings: Values::new(),
        }
    }

    /// `None` if the record is stored already.
    pub fn publish(&self, image: &MetadataImage, id: NodeId) -> Option<Command> {
        let record = Some(self.with_ceilings(image, id));
        (Self::stored(image, id) != record)
            .then(|| image.replace_service_record(&id, record.as_ref()))
    }

    fn with_ceilings(&self, image: &MetadataImage, id: NodeId) -> Self {
        let mut record = self.clone();
        match Self::stored(image, id) {
            Some(stored) if stored.process == self.process && !stored.ceilings.is_empty() => stored,
            _ if image.partition_count() == 0 => record,
            stored => {
                let electorate = Electorate::of(image);
                // A new broker has no ceilings yet. Any other is held to what its previous process applied.
                record.ceilings = match stored {
                    Some(previous) => electorate.demands(id, &previous),
                    None if image.broker(id).is_some() => {
                        let mut values = self.values.clone();
                        values.extend(
                            Self::of_earlier_release(image, id)
                                .into_iter()
                                .flat_map(|previous| previous.values),
                        );
                        values
                    }
                    None => Values::new(),
                };
                record.ceilings = electorate.demands(id, &record);
                record
            }
        }
    }

    fn stored(image: &MetadataImage, id: NodeId) -> Option<Self> {
        image.service_record(&id).ok()?
    }

    /// `None` if the registered process runs an earlier release.
    pub(super) fn of_process(image: &MetadataImage, broker: &BrokerRegistration) -> Option<Self> {
        let stored = Self::stored(image, broker.id)?;
        (stored.process == broker.incarnation.as_u64_pair().1).then_some(stored)
    }

    fn of_earlier_release(image: &MetadataImage, id: NodeId) -> Option<Self> {
        let published: PublishedOptions = image.service_record(&id).ok()??;
        let mut options = Self::of(&BrokerConfig::default(), Uuid::nil());
        options
            .values
            .retain(|option, _| [RETENTION_MS, RETENTION_BYTES].contains(&option.as_str()));
        options.values.extend(published.values);
        options.values.remove(STORE);
        Some(options)
    }

    /// The options that broker `id` must override. The broker need not be registered yet.
    pub fn shortfalls(&self, image: &MetadataImage, id: NodeId) -> Vec<Shortfall> {
        let record = self.with_ceilings(image, id);
        let mut all = Electorate::of(image).shortfalls(image, id, &record);
        all.retain(Shortfall::deletes);
        all
    }
}

/// Whether a change of the metadata can change a broker's shortfalls, other than by a dynamic config.
pub fn is_affected_by(delta: &MetadataDelta) -> bool {
    !delta.brokers.is_empty()
        || delta.service_records::<RetentionOptions>().next().is_some()
        || delta.service_records::<PublishedOptions>().next().is_some()
        || delta.service_records::<Probation>().next().is_some()
}

/// A static option that would delete data that most other brokers keep, or reject what they serve.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shortfall {
    pub option: &'static str,
    pub own: String,
    /// The value that keeps whatever more than half of the others keep.
    pub usual: String,
    /// The value that keeps whatever `own` or `usual` keeps. It differs from `usual` only for a cleanup policy.
    pub applied: String,
}

impl Shortfall {
    pub(super) fn deletes(&self) -> bool {
        DELETING.contains(&self.option)
    }
}

fn dynamic<'a>(image: &'a MetadataImage, id: NodeId, option: &str) -> Option<&'a str> {
    let of = |name: &str| image.configs(ConfigResourceType::Broker, name).get(option);
    Some(of(&id.to_string()).or_else(|| of(""))?.as_str())
}

/// The effective values of the brokers that have a say: all that are registered, except edge brokers and those on probation. A broker that is down
/// keeps its say, so that a restart changes no verdict.
pub(super) struct Electorate(BTreeMap<&'static str, Vec<(NodeId, String)>>);

impl Electorate {
    pub fn of(image: &MetadataImage) -> Self {
        let mut votes: BTreeMap<&str, Vec<(NodeId, String)>> = BTreeMap::new();
        for broker in image.brokers().filter(|broker| !broker.observes) {
            let id = broker.id;
            let options = RetentionOptions::stored(image, id)
                .or_else(|| RetentionOptions::of_earlier_release(image, id))
                .filter(|_| !image.has_service_record::<Probation>(&id));
            let Some(mut options) = options else { continue };
            for option in compared() {
                let value = dynamic(image, id, option).map(str::to_owned);
                let value = value.or_else(|| options.values.remove(option));
                let votes = votes.entry(option).or_default();
                votes.extend(value.map(|value| (id, value)));
            }
        }
        Self(votes)
    }

    pub fn shortfalls(
        &self,
        image: &MetadataImage,
        id: NodeId,
        options: &RetentionOptions,
    ) -> Vec<Shortfall> {
        let is_static = |option: &&str| dynamic(image, id, option).is_none();
        let all = compared().filter(is_static);
        all.filter_map(|option| self.shortfall(option, id, options))
            .collect()
    }

    /// The values with which the broker would not fall short.
    fn demands(&self, id: NodeId, options: &RetentionOptions) -> Values {
        let mut values = options.values.clone();
        for shortfall in compared().filter_map(|option| self.shortfall(option, id, options)) {
            values.insert(shortfall.option.to_owned(), shortfall.applied);
        }
        values
    }

    fn shortfall(
        &self,
        option: &'static str,
        id: NodeId,
        options: &RetentionOptions,
    ) -> Option<Shortfall> {
        let own = options.values.get(option)?.as_str();
        let ceiling = options.ceilings.get(option).map(String::as_str);
        let others = self.0.get(option)?.iter().filter(|(other, _)| *other != id);
        let others = Vec::from_iter(others.map(|(_, value)| value.as_str()));
        let [own, usual, applied] = if option == STORE {
            let usual = majority(others).filter(|usual| !usual.is_empty())?;
            let is_demanded = ceiling.is_none_or(|ceiling| ceiling == usual);
            [own, usual, if is_demanded { usual } else { own }].map(str::to_owned)
        } else {
            let parse = |value: &str| Keeps::parse(option, value);
            let usual = lower_median(others.into_iter().filter_map(parse))?;
            let ceiling = ceiling.and_then(parse);
            let (own, usual) = (parse(own)?, usual.at_most(ceiling.unwrap_or(usual)));
            [own, usual, own.with(usual)].map(|keeps| keeps.show(option))
        };
        (applied != own).then_some(Shortfall {
            option,
            own,
            usual,
            applied,
        })
    }
}

/// More than half of the values keep at least this much.
fn lower_median(values: impl Iterator<Item = Keeps>) -> Option<Keeps> {
    let (firsts, seconds) = values.map(|Keeps([first, second])| (first, second)).unzip();
    let median = |mut values: Vec<i64>| {
        let middle = values.len().checked_sub(1)? / 2;
        Some(*values.select_nth_unstable(middle).1)
    };
    Some(Keeps([median(firsts)?, median(seconds)?]))
}

fn majority(mut values: Vec<&str>) -> Option<&str> {
    values.sort_unstable();
    let middle = *values.get(values.len() / 2)?;
    let count = values.iter().filter(|value| **value == middle).count();
    (count * 2 > values.len()).then_some(middle)
}
