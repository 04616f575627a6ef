//! Predicts which existing records a config change would delete, for the previews of the command line and the console.
//!
//! Only settings that become stricter count. The amounts are upper limits, because retention deletes whole segments.

use std::collections::BTreeMap;

use futures_util::future::BoxFuture;

use super::retention_hold::{
    COMPACTION_LAG, Leaders, POLICY, SIZE, Settings, TIME, TOPICS_PER_REQUEST, by_size, by_time,
    describe, expiries, is_retention_held, is_unreachable, leaders_by_topic,
};
use crate::configs::{BROKER, TOPIC, is_topic_default};
use crate::{Client, ClientError, To, When};
use dohle_base::config::{broker, retention_hold, topic};
use dohle_base::types::NodeId;
use dohle_explain::retention_hold::{Expiry, Loss, Setting};
use dohle_protocol::messages::StrBytes;
use dohle_protocol::messages::describe_configs_response::DescribeConfigsResourceResult as Config;
use dohle_protocol::messages::incremental_alter_configs_request::AlterableConfig;
use dohle_security::authorizer::CLUSTER;
use dohle_security::{Operation, ResourceType};

/// Kafka's codes for the sources of a value. A lower code takes precedence.
const OF_TOPIC: i8 = 1;
const OF_BROKER: i8 = 2;
const OF_ALL_BROKERS: i8 = 3;

/// The records that one setting would delete from one topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Deletion {
    pub expiry: Expiry,
    /// The number of offsets in the topic. `None` if a partition did not respond.
    pub records: Option<i64>,
}

/// The changes to one resource. A change without a value is a reset.
#[derive(Clone, Copy)]
struct Request<'a> {
    kind: i8,
    name: &'a str,
    changes: &'a [AlterableConfig],
}

impl<'a> Request<'a> {
    fn change_of(self, option: &str) -> Option<Option<&'a str>> {
        let mut changes = self.changes.iter();
        let change = changes.rfind(|change| change.name.as_str() == option)?;
        Some(change.value.as_deref())
    }

    /// An unlimited retention needs no preview, so it can be set while brokers are unavailable.
    fn may_delete(self) -> bool {
        [TIME, SIZE, POLICY, COMPACTION_LAG].iter().any(|option| {
            let names = match self.kind {
                TOPIC => std::slice::from_ref(option),
                BROKER => topic::spec(option).map_or(&[][..], |spec| spec.synonyms),
                _ => &[],
            };
            let mut changes = names.iter().filter_map(|name| self.change_of(name));
            changes.any(|value| value.map(str::trim) != Some("-1"))
        })
    }

    fn ends_hold(self) -> bool {
        let change = self.change_of(retention_hold::OPTION);
        (self.kind, self.name) == (BROKER, "")
            && change.is_some_and(|value| !value.is_some_and(retention_hold::is_on))
    }

    /// The value that a topic's option would have on the broker with the options `of_broker`.
    fn new_value(self, config: &Config, broker: i32, of_broker: &[Config]) -> Option<String> {
        let option = config.name.as_str();
        let is_own = config.config_source == OF_TOPIC || is_topic_default(config);
        let applies = self.name.is_empty() || self.name == broker.to_string();
        let inherits = match (self.kind, self.change_of(option)) {
            (TOPIC, Some(Some(value))) => return Some(value.to_owned()),
            (TOPIC, Some(None)) => is_own,
            (TOPIC, None) => false,
            _ => applies && !is_own,
        };
        match inherits {
            true => self.broker_default(option, of_broker),
            false => config.value.as_deref().map(str::to_owned),
        }
    }

    /// The default of a topic option after the change, in that option's unit.
    fn broker_default(self, option: &str, of_broker: &[Config]) -> Option<String> {
        let changed_source = match self.name {
            "" => OF_ALL_BROKERS,
            _ => OF_BROKER,
        };
        topic::spec(option)?.synonyms.iter().find_map(|name| {
            let config = of_broker
                .iter()
                .find(|config| config.name.as_str() == *name)?;
            let sources = config.synonyms.iter();
            let mut sources = Vec::from_iter(sources.filter_map(|synonym| {
                let value = synonym.value.as_deref();
                Some((
                    synonym.source,
                    value.filter(|_| synonym.name.as_str() == *name)?,
                ))
            }));
            if let Some(change) = self.change_of(name).filter(|_| self.kind == BROKER) {
                sources.retain(|(source, _)| *source != changed_source);
                sources.extend(change.map(|value| (changed_source, value)));
            }
            let (_, value) = sources.into_iter().min()?;
            Some(
                match (value.trim().parse::<i64>(), broker::spec(name)?.unit.ms()) {
                    (Ok(number), Some(factor)) => number.saturating_mul(factor).to_string(),
                    _ => value.to_owned(),
                },
            )
        })
    }
}

/// The settings of each topic, before and after the change.
#[derive(Default)]
struct Comparison {
    old: BTreeMap<String, Settings>,
    new: BTreeMap<String, Settings>,
}

impl Comparison {
    async fn add_broker(
        &mut self,
        client: &Client,
        request: Request<'_>,
        broker: i32,
        topics: &[&String],
    ) -> Result<(), ClientError> {
        // A user who only sets the options of a topic needs no permission on the cluster.
        let has_reset = request.changes.iter().any(|change| change.value.is_none());
        let id = broker.to_string();
        let of_broker = match request.kind == BROKER || has_reset {
            true => client.configs(To::Broker(broker), (BROKER, &id)).await?,
            false => Vec::new(),
        };
        for topics in topics.chunks(TOPICS_PER_REQUEST) {
            for (topic, config) in describe(client, broker, topics).await? {
                let value = request.new_value(&config, broker, &of_broker);
                let old = self.old.entry(topic.clone()).or_default();
                old.add(&config, broker);
                let config = config.with_value(value.map(StrBytes::from_string));
                self.new.entry(topic).or_default().add(&config, broker);
            }
        }
        Ok(())
    }

    fn tightens(&self, topic: &str, option: &str) -> bool {
        let limit = |settings: &BTreeMap<String, Settings>| {
            let limit = settings.get(topic)?.retention(option)?.limit();
            limit.filter(|limit| *limit < i64::MAX)
        };
        limit(&self.new).is_some_and(|new| limit(&self.old).is_none_or(|old| new < old))
    }

    /// The setting with which compaction starts to delete records of the topic.
    fn new_compaction<'a>(&'a self, topic: &str) -> Option<(&'a Setting, Loss)> {
        let active = |settings: &'a BTreeMap<String, Settings>| {
            let compaction = settings.get(topic)?.compaction();
            compaction.filter(|(_, loss)| *loss != Loss::Nothing)
        };
        active(&self.new).filter(|_| active(&self.old).is_none())
    }

    /// `topics` has the leaders, and `brokers` the brokers that respond.
    async fn expiries(
        &self,
        client: &Client,
        topics: &BTreeMap<String, Leaders>,
        brokers: &[i32],
    ) -> Result<Vec<Expiry>, ClientError> {
        let tightened = |option: &str| {
            let mut topics = topics.clone();
            topics.retain(|topic, _| self.tightens(topic, option));
            topics
        };
        let mut expiries = by_time(client, &tightened(TIME), &self.new).await?;
        let limited = tightened(SIZE);
        if !limited.is_empty() {
            let may_see_sizes =
                client.user_may(Operation::Describe, ResourceType::Cluster, CLUSTER);
            let brokers = if may_see_sizes { brokers } else { &[] };
            expiries.extend(by_size(client, brokers, &limited, &self.new).await);
        }
        expiries.extend(topics.keys().filter_map(|topic| {
            let (setting, loss) = self.new_compaction(topic)?;
            Some(Expiry {
                topic: topic.clone(),
                setting: setting.clone(),
                loss,
            })
        }));
        Ok(expiries)
    }
}

/// The deletions that `changes` would cause, in the topics that the user may describe. Empty if the changes delete no existing record.
pub fn deletions<'a>(
    client: &'a Client,
    (kind, name): (i8, &'a str),
    changes: &'a [AlterableConfig],
) -> BoxFuture<'a, Result<Vec<Deletion>, ClientError>> {
    Box::pin(async move {
        let request = Request {
            kind,
            name,
            changes,
        };
        let ends_hold = request.ends_hold() && is_retention_held(client).await?;
        if !ends_hold && !request.may_delete() {
            return Ok(Vec::new());
        }
        let named = [name];
        let named = (kind == TOPIC).then_some(named.as_slice());
        let metadata = client.metadata(named, false).await?;
        let mut topics = leaders_by_topic(metadata.topics.iter());
        topics.retain(|topic, _| client.user_may_describe(topic));
        let names = Vec::from_iter(topics.keys());
        let (mut comparison, mut brokers) = (Comparison::default(), Vec::new());
        let mut last_error = None;
        for broker in metadata.brokers.iter().map(|broker| broker.node_id.0) {
            match comparison.add_broker(client, request, broker, &names).await {
                Ok(()) => brokers.push(broker),
                Err(error) if is_unreachable(&error) => last_error = Some(error),
                Err(error) => return Err(error),
            }
        }
        if let Some(error) = last_error.filter(|_| brokers.is_empty()) {
            return Err(error);
        }
        let leaders = topics.values_mut().flat_map(Leaders::values_mut);
        for leader in leaders.filter(|leader| !brokers.contains(leader)) {
            *leader = NodeId::NONE.0;
        }
        let mut found = comparison.expiries(client, &topics, &brokers).await?;
        if ends_hold {
            found.extend(expiries(client).await?.0);
        }
        with_counts(client, &topics, found).await
    })
}

/// Omits the entries that delete nothing.
async fn with_counts(
    client: &Client,
    topics: &BTreeMap<String, Leaders>,
    mut expiries: Vec<Expiry>,
) -> Result<Vec<Deletion>, ClientError> {
    expiries.retain(|expiry| !expiry.loss.is_nothing());
    let mut leaders = Leaders::new();
    for expiry in &expiries {
        leaders.extend(topics.get(&expiry.topic).cloned().unwrap_or_default());
    }
    let starts = client.offsets(&leaders, When::Start, false).await?;
    let ends = client.log_ends(&leaders).await?;
    let deletions = expiries.into_iter().filter_map(|expiry| {
        let counts = topics.get(&expiry.topic)?.keys().map(|partition| {
            let [start, end] =
                [&starts, &ends].map(|found| Some(found.get(partition)?.as_ref().ok()?.offset));
            Some(end? - start?)
        });
        let records: Option<i64> = counts.sum();
        (records != Some(0)).then_some(Deletion { expiry, records })
    });
    Ok(deletions.collect())
}
