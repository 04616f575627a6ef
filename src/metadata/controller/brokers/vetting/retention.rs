//! Compares the brokers' default retention. One broker's configuration file must not delete data that most other brokers keep.
//!
//! A leader's retention deletes records on all replicas, and any broker may have to lead after a failover. So a broker with a `Shortfall` is not only
//! suspect: it also applies the others' value instead of its own. A dynamic config is the operator's explicit choice, and always applies.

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
const OPTIONS: [&str; 6] = [
    RETENTION_MS,
    RETENTION_BYTES,
    POLICY,
    "log.cleaner.delete.retention.ms",
    "log.cleaner.min.compaction.lag.ms",
    "offsets.retention.minutes",
];
const POLICIES: [&str; 2] = ["compact", "delete"];

pub(super) fn is_compared(option: &str) -> bool {
    OPTIONS.contains(&option)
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
}

/// The static values of a broker's options that delete data.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RetentionOptions {
    /// A part of the incarnation id. A later process of an earlier release leaves the record unchanged.
    #[n(0)]
    process: u64,
    #[n(1)]
    values: BTreeMap<String, String>,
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
    values: BTreeMap<String, String>,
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
            _ => config.get(option),
        };
        let values = OPTIONS.into_iter();
        let values = values.filter_map(|option| Some((option.to_owned(), value(option)?)));
        Self {
            process: incarnation.as_u64_pair().1,
            values: values.collect(),
        }
    }

    /// `None` if the record is stored already.
    pub fn publish(&self, image: &MetadataImage, id: NodeId) -> Option<Command> {
        (Self::stored(image, id).as_ref() != Some(self))
            .then(|| image.replace_service_record(&id, Some(self)))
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
        Some(options)
    }

    /// The options that broker `id` must override. The broker need not be registered yet.
    pub fn shortfalls(&self, image: &MetadataImage, id: NodeId) -> Vec<Shortfall> {
        Electorate::of(image).shortfalls(image, id, self)
    }
}

/// Whether a change of the metadata can change a broker's shortfalls, other than by a dynamic config.
pub fn is_affected_by(delta: &MetadataDelta) -> bool {
    !delta.brokers.is_empty()
        || delta.service_records::<RetentionOptions>().next().is_some()
        || delta.service_records::<PublishedOptions>().next().is_some()
        || delta.service_records::<Probation>().next().is_some()
}

/// A static option that would delete data that most other brokers keep.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shortfall {
    pub option: &'static str,
    pub own: String,
    /// The value that keeps whatever more than half of the others keep.
    pub usual: String,
    /// The value that keeps whatever `own` or `usual` keeps. It differs from `usual` only for a cleanup policy.
    pub applied: String,
}

fn dynamic<'a>(image: &'a MetadataImage, id: NodeId, option: &str) -> Option<&'a str> {
    let of = |name: &str| image.configs(ConfigResourceType::Broker, name).get(option);
    Some(of(&id.to_string()).or_else(|| of(""))?.as_str())
}

/// The effective values of the brokers that have a say: all that are registered, except edge brokers and those on probation. A broker that is down
/// keeps its say, so that a restart changes no verdict.
pub(super) struct Electorate(BTreeMap<&'static str, Vec<(NodeId, Keeps)>>);

impl Electorate {
    pub fn of(image: &MetadataImage) -> Self {
        let mut votes: BTreeMap<&str, Vec<(NodeId, Keeps)>> = BTreeMap::new();
        for broker in image.brokers().filter(|broker| !broker.observes) {
            let id = broker.id;
            let options = RetentionOptions::stored(image, id)
                .or_else(|| RetentionOptions::of_earlier_release(image, id))
                .filter(|_| !image.has_service_record::<Probation>(&id));
            let Some(options) = options else { continue };
            for option in OPTIONS {
                let value = dynamic(image, id, option);
                let value = value.or_else(|| options.values.get(option).map(String::as_str));
                let keeps = value.and_then(|value| Keeps::parse(option, value));
                let votes = votes.entry(option).or_default();
                votes.extend(keeps.map(|keeps| (id, keeps)));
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
        let shortfall = |option: &'static str| {
            let own = Keeps::parse(option, options.values.get(option)?)?;
            let usual = self.usual(option, id)?;
            let applied = own.with(usual);
            (applied != own && dynamic(image, id, option).is_none()).then(|| Shortfall {
                option,
                own: own.show(option),
                usual: usual.show(option),
                applied: applied.show(option),
            })
        };
        OPTIONS.into_iter().filter_map(shortfall).collect()
    }

    fn usual(&self, option: &str, except: NodeId) -> Option<Keeps> {
        let others = self.0.get(option)?.iter().filter(|(id, _)| *id != except);
        let (firsts, seconds): (Vec<i64>, Vec<i64>) = others
            .map(|(_, Keeps([first, second]))| (*first, *second))
            .unzip();
        // More than half of the values are at least the lower median.
        let lower_median = |mut values: Vec<i64>| {
            let middle = values.len().checked_sub(1)? / 2;
            Some(*values.select_nth_unstable(middle).1)
        };
        Some(Keeps([lower_median(firsts)?, lower_median(seconds)?]))
    }
}
