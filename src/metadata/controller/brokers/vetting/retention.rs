//! Compares the brokers' options. One broker's configuration file must not delete data that most other brokers keep, or reject what they serve.
//!
//! A leader's retention deletes records on all replicas, and any broker may have to lead after a failover. So a broker whose `Shortfall` deletes data is
//! not only suspect: it also applies the others' value instead of its own. A dynamic config is the operator's explicit choice, and always applies.
//!
//! Only a broker that is new, whose own option has changed, or that a broker-by-broker change has omitted, can fall short. One other broker's mistake therefore
//! never changes a correct broker.

use minicbor::{Decode, Encode};
use uuid::Uuid;

use super::earlier_releases;
use super::missing_lines::{self, Lines};
use super::options::{
    self, AUDIT_RETENTION, CLEANER, Demand, Harm, POLICY, RETENTION_BYTES, RETENTION_MS, RULES,
    Rule, STORE, Values, dynamic, majority,
};
use super::probation::Probation;
use crate::MetadataDelta;
use crate::command::Command;
use crate::image::{BrokerRegistration, MetadataImage};
use crate::records::ConfigResourceType;
use crate::records::services::{OpaqueRecord, ServiceRecord};
use dohle_base::config::BrokerConfig;
use dohle_base::config::table_options::WAREHOUSE_URL;
use dohle_base::types::NodeId;

const POLICIES: [&str; 2] = ["compact", "delete"];

/// The rules that `access.rs` does not apply.
fn compared() -> impl Iterator<Item = Rule> {
    let all = RULES.into_iter();
    all.filter(|rule| rule.1 != Harm::ChangesAccess)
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
        if option == CLEANER {
            return Some(Self([(value == "false").into(), 0]));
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
            [keeps, _] if option == CLEANER => (keeps == 0).to_string(),
            [i64::MAX, _] if [RETENTION_MS, RETENTION_BYTES, AUDIT_RETENTION].contains(&option) => {
                "-1".to_owned()
            }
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

/// The static values of a broker's compared options.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RetentionOptions {
    /// A part of the incarnation id. A later process of an earlier release leaves the record unchanged.
    #[n(0)]
    process: u64,
    #[n(1)]
    pub(super) values: Values,
    /// The most that the others can demand of this process: the most that they have demanded since it started. An option has no ceiling until
    /// the other brokers' values are known. Empty until the cluster has a partition.
    #[n(2)]
    ceilings: Values,
    /// For the stores, and each deleting option, that a restart has changed, the value before the last change.
    #[n(3)]
    former: Option<Values>,
    /// `process.roles` is unset. It is stored only for a node that was a dedicated controller when it last had that option.
    #[n(4)]
    lacks_roles: Option<bool>,
    #[n(5)]
    pub(super) lines: Option<Lines>,
}

impl ServiceRecord for RetentionOptions {
    const NAME: &'static str = "broker.retention";
    type Key = NodeId;
}

impl OpaqueRecord for RetentionOptions {}

impl RetentionOptions {
    pub fn of(config: &BrokerConfig, incarnation: Uuid) -> Self {
        Self {
            process: incarnation.as_u64_pair().1,
            values: options::values(config),
            ceilings: Values::new(),
            former: None,
            lacks_roles: config.process_roles.is_empty().then_some(true),
            lines: Some(missing_lines::of(config)),
        }
    }

    pub(super) fn has_url(&self, option: &str) -> bool {
        self.values.get(option).is_some_and(|url| !url.is_empty())
    }

    pub(super) fn is_former_controller(&self) -> bool {
        self.lacks_roles.is_some()
    }

    /// `None` if the record is stored already.
    pub fn publish(&self, image: &MetadataImage, id: NodeId) -> Option<Command> {
        let record = Some(self.with_ceilings(image, id));
        (Self::stored(image, id) != record)
            .then(|| image.replace_service_record(&id, record.as_ref()))
    }

    fn with_ceilings(&self, image: &MetadataImage, id: NodeId) -> Self {
        let (mut record, stored) = (self.clone(), Self::stored(image, id));
        let is_current = |stored: &Self| stored.process == self.process;
        let stored = stored.filter(|own| is_current(own) || !earlier_releases::runs(image, id));
        record.former = stored.as_ref().and_then(|stored| self.former_after(stored));
        let was_controller = earlier_releases::was_dedicated_controller(image, id)
            || stored.as_ref().is_some_and(Self::is_former_controller);
        record.lacks_roles.take_if(|_| !was_controller);
        if image.partition_count() == 0 {
            return stored.filter(is_current).unwrap_or(record);
        }
        let electorate = Electorate::of(image);
        // A new broker has no ceilings yet. Any other is held to what its previous process applied.
        record.ceilings = match stored {
            Some(stored) if is_current(&stored) => {
                let ceilings = electorate.raised_ceilings(id, &stored);
                return Self { ceilings, ..stored };
            }
            Some(previous) => electorate.demands(id, &previous),
            None => self.ceilings_after_upgrade(image, id),
        };
        record.ceilings = electorate.demands(id, &record);
        record
    }

    /// If the previous value of a deleting option is unknown, a default may come from a lost line. An edge broker's values were never compared.
    fn ceilings_after_upgrade(&self, image: &MetadataImage, id: NodeId) -> Values {
        if image.broker(id).is_none_or(|broker| broker.observes) {
            return Values::new();
        }
        let (mut values, defaults) = (self.values.clone(), options::defaults());
        values.retain(|option, own| !options::deletes(option) || defaults.get(option) != Some(own));
        values.extend(earlier_releases::values_of_last_process(image, id));
        values
    }

    fn former_after(&self, previous: &Self) -> Option<Values> {
        let mut former = previous.former.clone().unwrap_or_default();
        for (option, value) in &previous.values {
            let is_kept =
                options::deletes(option) || [STORE, WAREHOUSE_URL].contains(&option.as_str());
            if is_kept && self.values.get(option) != Some(value) {
                former.insert(option.clone(), value.clone());
            }
        }
        (!former.is_empty()).then_some(former)
    }

    pub(super) fn stored(image: &MetadataImage, id: NodeId) -> Option<Self> {
        image.service_record(&id).ok()?
    }

    /// `None` if the registered process runs an earlier release.
    pub(super) fn of_process(image: &MetadataImage, broker: &BrokerRegistration) -> Option<Self> {
        let stored = Self::stored(image, broker.id)?;
        (stored.process == broker.incarnation.as_u64_pair().1).then_some(stored)
    }

    /// The options that broker `id` must override if it has replicas. The broker need not be registered yet.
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
        || earlier_releases::is_affected_by(delta)
        || delta.service_records::<Probation>().next().is_some()
}

/// Whether broker `me` may change a shared config from `current` to `wanted`, which is its own value of `option`. A change that keeps less needs
/// more than half of the established brokers. A broker that publishes no value does not agree.
pub fn may_replace(
    image: &MetadataImage,
    me: NodeId,
    option: &str,
    current: &str,
    wanted: &str,
) -> bool {
    let keeps = |value: &str| Keeps::parse(option, value);
    let voters = Electorate::of(image).voters;
    let disagrees = |voter: &&Voter| {
        let value = voter.values.get(option);
        voter.id != me && value.is_none_or(|value| keeps(value) > keeps(wanted))
    };
    keeps(wanted) >= keeps(current)
        || voters.iter().filter(disagrees).count() * 2 < voters.len().max(1)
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
    /// `usual` is the value of brokers that have all been unregistered.
    pub is_inherited: bool,
}

impl Shortfall {
    pub(super) fn deletes(&self) -> bool {
        options::deletes(self.option)
    }
}

struct Voter {
    id: NodeId,
    /// The effective values.
    values: Values,
    /// The deleting options and values that a restart, or a dynamic config for this broker, has replaced.
    former: Vec<(String, String)>,
    needs_description: bool,
}

/// The brokers that have a say: all that are registered, except edge brokers and those on probation. A broker that is down keeps its say, so that a
/// restart changes no verdict.
pub(super) struct Electorate {
    voters: Vec<Voter>,
    /// Only brokers on probation remain. Their ceilings vote, so that the unregistration of the last old broker deletes nothing.
    is_inherited: bool,
}

impl Electorate {
    pub fn of(image: &MetadataImage) -> Self {
        let brokers = image.brokers().filter(|broker| !broker.observes);
        let (new, established): (Vec<NodeId>, Vec<NodeId>) = brokers
            .map(|broker| broker.id)
            .partition(|id| image.has_service_record::<Probation>(id));
        let voter = |id: NodeId| {
            let stored = RetentionOptions::stored(image, id);
            let (mut values, former) = match stored.filter(|_| !earlier_releases::runs(image, id)) {
                Some(own) => (own.values, own.former.unwrap_or_default()),
                None => (
                    earlier_releases::values(image, id).unwrap_or_default(),
                    Values::new(),
                ),
            };
            let mut former = Vec::from_iter(former);
            let own_configs = image.configs(ConfigResourceType::Broker, &id.to_string());
            for (option, value) in &values {
                if options::deletes(option) && own_configs.get(option.as_str()).is_some() {
                    former.push((option.clone(), value.clone()));
                }
            }
            if !values.is_empty() {
                let mut names = Vec::from_iter(values.keys().cloned());
                names.extend(compared().map(|rule| rule.0.to_owned()));
                for option in names {
                    if let Some(value) = dynamic(image, id, &option) {
                        values.insert(option, value.to_owned());
                    }
                }
            }
            Voter {
                id,
                values,
                former,
                needs_description: earlier_releases::needs_description(image, id),
            }
        };
        let ceilings = |id: NodeId| {
            let mut values = RetentionOptions::stored(image, id)?.ceilings;
            values.retain(|option, _| options::deletes(option));
            Some(Voter {
                id: NodeId::NONE,
                values,
                former: Vec::new(),
                needs_description: false,
            })
        };
        let is_inherited = established.is_empty();
        let voters = match is_inherited {
            true => new.into_iter().filter_map(ceilings).collect(),
            false => established.into_iter().map(voter).collect(),
        };
        Self {
            voters,
            is_inherited,
        }
    }

    pub fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.voters.iter().map(|voter| voter.id)
    }

    /// The values of the brokers other than `id`.
    pub fn votes(&self, option: &str, id: NodeId) -> Vec<&str> {
        let others = self.voters.iter().filter(|voter| voter.id != id);
        let values = others.filter_map(|voter| voter.values.get(option));
        values.map(String::as_str).collect()
    }

    pub fn shortfalls(
        &self,
        image: &MetadataImage,
        id: NodeId,
        options: &RetentionOptions,
    ) -> Vec<Shortfall> {
        let all = compared().filter(|rule| dynamic(image, id, rule.0).is_none());
        all.filter_map(|rule| self.shortfall(rule, id, options))
            .collect()
    }

    /// The values with which the broker would not fall short. An option is omitted while the values that would judge it are unknown.
    fn demands(&self, id: NodeId, options: &RetentionOptions) -> Values {
        let mut values = options.values.clone();
        let others = || self.voters.iter().filter(|voter| voter.id != id);
        let is_incomplete = others().any(|voter| voter.needs_description);
        values.retain(|option, _| {
            let is_unknown =
                || is_incomplete && earlier_releases::options().any(|name| name == option);
            options.ceilings.contains_key(option) || !is_unknown()
        });
        for shortfall in compared().filter_map(|rule| self.shortfall(rule, id, options)) {
            values.insert(shortfall.option.to_owned(), shortfall.applied);
        }
        values
    }

    /// The ceilings of a running process. They never fall, so that no later restart of another broker ends an override.
    fn raised_ceilings(&self, id: NodeId, options: &RetentionOptions) -> Values {
        let mut ceilings = self.demands(id, options);
        for (option, old) in &options.ceilings {
            let own = options.values.get(option);
            let is_raised = ceilings.get(option).is_some_and(|new| {
                let keeps = |value| Keeps::parse(option, value);
                let both = keeps(old).zip(keeps(new));
                both.map_or(Some(new) != own, |(old, new)| new.with(old) == new)
            });
            if !is_raised {
                ceilings.insert(option.clone(), old.clone());
            }
        }
        ceilings
    }

    /// Whether most other brokers had one of this broker's `values`, and have replaced it. One broker alone may have lost a line of its file.
    fn has_omitted(&self, option: &str, id: NodeId, values: [&str; 2]) -> bool {
        let others = self.voters.iter().filter(|voter| voter.id != id);
        let is_own =
            |(name, old): &(String, String)| name == option && values.contains(&old.as_str());
        let changed = others
            .filter(|voter| voter.former.iter().any(is_own))
            .count();
        changed > 1 && changed * 2 > self.votes(option, id).len()
    }

    fn shortfall(
        &self,
        Rule(option, _, demand): Rule,
        id: NodeId,
        options: &RetentionOptions,
    ) -> Option<Shortfall> {
        let own = options.values.get(option)?.as_str();
        let ceiling = options.ceilings.get(option).map(String::as_str);
        let ceiling = ceiling.filter(|ceiling| !self.has_omitted(option, id, [own, ceiling]));
        let others = self.votes(option, id);
        let [own, usual, applied] = if demand == Demand::Same {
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
            is_inherited: self.is_inherited,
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
