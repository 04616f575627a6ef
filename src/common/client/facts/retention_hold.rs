//! Collects whether retention is on hold, and what each topic's settings would delete.
//!
//! Each broker applies the defaults from its own configuration file, so all brokers are queried, and the setting that retains the least data is used.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::BoxFuture;
use jiff::Timestamp;

use super::gaps::recorded;
use super::tier_usages;
use crate::configs::{BROKER, TOPIC, is_topic_default};
use crate::{Client, ClientError, Position, Refusal, To, When, missing_timestamps};
use dohle_base::cold::{ColdSort, CollectMap};
use dohle_base::config::retention_hold::{OPTION, is_on};
use dohle_base::internal_topics::CONSUMER_OFFSETS;
use dohle_base::types::{NodeId, TopicPartition};
use dohle_explain::Finding;
use dohle_explain::retention_hold::{Expiry, Loss, Setting, finding};
use dohle_protocol::messages::describe_configs_request::DescribeConfigsResource;
use dohle_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use dohle_protocol::messages::metadata_response::MetadataResponseTopic;
use dohle_protocol::messages::{DescribeConfigsRequest, MetadataResponse, StrBytes};

pub(super) const TIME: &str = "retention.ms";
pub(super) const SIZE: &str = "retention.bytes";
pub(super) const POLICY: &str = "cleanup.policy";
pub(super) const TOMBSTONES: &str = "delete.retention.ms";
pub(super) const COMPACTION_LAG: &str = "min.compaction.lag.ms";
const OFFSETS: &str = "offsets.retention.minutes";
pub(super) const TOPICS_PER_REQUEST: usize = 500;

pub(super) type Leaders = BTreeMap<TopicPartition, i32>;

/// The distinct values that the brokers have for the options of one topic.
#[derive(Default)]
pub(super) struct Settings(Vec<Setting>);

impl Settings {
    pub(super) fn add(&mut self, config: &DescribeConfigsResourceResult, broker: i32) {
        let (name, value) = (
            config.name.as_str(),
            config.value.as_deref().unwrap_or_default(),
        );
        if self
            .0
            .iter()
            .any(|known| known.name == name && known.value == value)
        {
            return;
        }
        let option = config
            .synonyms
            .first()
            .map_or(name, |first| first.name.as_str());
        let source = match config.config_source {
            code if code == 1 || is_topic_default(config) => "the topic".to_owned(),
            2 => format!("{option} of broker {broker}"),
            3 => format!("{option} of all brokers"),
            4 => format!("{option} in the file of broker {broker}"),
            _ => "default".to_owned(),
        };
        let (name, value) = (name.to_owned(), value.to_owned());
        self.0.push(Setting {
            name,
            value,
            source,
        });
    }

    fn shortest(&self, name: &str) -> Option<&Setting> {
        let named = self.0.iter().filter(|setting| setting.name == name);
        named.min_by_key(|setting| setting.limit().unwrap_or(i64::MAX))
    }

    fn policy(&self, word: &str) -> Option<&Setting> {
        let mut settings = self.0.iter();
        settings.find(|setting| setting.name == POLICY && setting.value.contains(word))
    }

    /// `None` unless the cleanup policy deletes segments.
    pub(super) fn retention(&self, name: &str) -> Option<&Setting> {
        self.policy("delete").and(self.shortest(name))
    }

    /// `None` unless the cleanup policy compacts.
    pub(super) fn compaction(&self) -> Option<(&Setting, Loss)> {
        let policy = self.policy("compact")?;
        match self.shortest(COMPACTION_LAG) {
            Some(lag) if lag.limit() == Some(i64::MAX) => Some((lag, Loss::Nothing)),
            _ => {
                let tombstone_ms = self.shortest(TOMBSTONES)?.limit()?;
                Some((policy, Loss::Compaction { tombstone_ms }))
            }
        }
    }
}

pub async fn is_retention_held(client: &Client) -> Result<bool, ClientError> {
    let configs = super::options(client, To::Any, BROKER, "").await?;
    Ok(configs.get(OPTION).is_some_and(|value| is_on(value)))
}

/// Adds the hold to the findings, if the user may see it.
pub async fn with_retention_hold(client: &Client, mut findings: Vec<Finding>) -> Vec<Finding> {
    let is_held = super::soon(is_retention_held(client)).await;
    let is_held = recorded("the retention hold", is_held);
    findings.extend(is_held.unwrap_or(false).then(finding));
    findings
}

/// The entries, and the brokers that are fenced or could not be reached.
type Expiries = (Vec<Expiry>, Vec<i32>);

/// One entry for each setting that applies to a topic, and one for the group offsets.
pub fn expiries(client: &Client) -> BoxFuture<'_, Result<Expiries, ClientError>> {
    Box::pin(async move {
        let metadata = client.metadata(None, false).await?;
        let mut topics =
            leaders_by_topic(metadata.topics.iter().filter(|topic| !topic.is_internal));
        let brokers: Vec<i32> = metadata.brokers.iter().map(|node| node.node_id.0).collect();
        let names: Vec<&String> = topics.keys().collect();
        let mut settings: BTreeMap<String, Settings> = BTreeMap::new();
        let mut of_brokers = Settings::default();
        let mut unreachable = Vec::new();
        for broker in brokers.iter().copied() {
            let described = async {
                for names in names.chunks(TOPICS_PER_REQUEST) {
                    for (topic, config) in describe(client, broker, names).await? {
                        settings.entry(topic).or_default().add(&config, broker);
                    }
                }
                client
                    .configs(To::Broker(broker), (BROKER, &broker.to_string()))
                    .await
            };
            match described.await {
                Ok(configs) => {
                    let offsets = configs
                        .iter()
                        .filter(|config| config.name.as_str() == OFFSETS);
                    offsets.for_each(|config| of_brokers.add(config, broker));
                }
                // A dead broker stays in the metadata until it is fenced.
                Err(error) if is_unreachable(&error) && unreachable.len() + 1 < brokers.len() => {
                    unreachable.push(broker)
                }
                Err(error) => return Err(error),
            }
        }
        let leaders = topics.values_mut().flat_map(Leaders::values_mut);
        leaders
            .filter(|leader| unreachable.contains(leader))
            .for_each(|leader| *leader = NodeId::NONE.0);
        let mut expiries = by_time(client, &topics, &settings).await?;
        expiries.extend(by_size(client, &brokers, &topics, &settings).await);
        expiries.extend(settings.iter().filter_map(|(topic, settings)| {
            let (setting, loss) = settings.compaction()?;
            Some(expiry(topic, setting, loss))
        }));
        expiries.cold_sort_by(|a, b| a.topic.cmp(&b.topic));
        // Without a complete list, the number of groups is unknown.
        let groups = client.all_groups().await.ok();
        let empty_groups =
            groups.map(|all| all.iter().filter(|group| group.state == "Empty").count());
        let offsets = of_brokers.shortest(OFFSETS);
        expiries.extend(
            offsets
                .map(|setting| expiry(CONSUMER_OFFSETS, setting, Loss::Offsets { empty_groups })),
        );
        unreachable.extend(fenced_brokers(&metadata));
        Ok((expiries, unreachable))
    })
}

pub(super) fn leaders_by_topic<'a>(
    topics: impl Iterator<Item = &'a MetadataResponseTopic>,
) -> BTreeMap<String, Leaders> {
    let topics = topics.map(|topic| {
        let name = topic.name.as_ref().map_or("", |name| name.as_str());
        let leaders = topic.partitions.iter().map(|partition| {
            (
                TopicPartition::new(name, partition.partition_index),
                partition.leader_id.0,
            )
        });
        (name.to_owned(), leaders.collect_map())
    });
    topics.collect_map()
}

/// The brokers that have replicas, but that Metadata does not list.
fn fenced_brokers(metadata: &MetadataResponse) -> BTreeSet<i32> {
    let mut fenced = BTreeSet::new();
    for partition in metadata.topics.iter().flat_map(|topic| &topic.partitions) {
        fenced.extend(partition.replica_nodes.iter().map(|id| id.0));
    }
    for broker in &metadata.brokers {
        fenced.remove(&broker.node_id.0);
    }
    fenced
}

pub(super) fn is_unreachable(error: &ClientError) -> bool {
    use ClientError::{Connection, Down, NoBroker, Silent};
    matches!(
        error,
        Connection { .. } | Silent { .. } | Down { .. } | NoBroker(_)
    )
}

fn expiry(topic: &str, setting: &Setting, loss: Loss) -> Expiry {
    let (topic, setting) = (topic.to_owned(), setting.clone());
    Expiry {
        topic,
        setting,
        loss,
    }
}

/// The options that decide what expires, each with its topic.
pub(super) async fn describe(
    client: &Client,
    broker: i32,
    topics: &[&String],
) -> Result<Vec<(String, DescribeConfigsResourceResult)>, ClientError> {
    let keys = [TIME, SIZE, POLICY, TOMBSTONES, COMPACTION_LAG].map(StrBytes::from_static_str);
    let resources = topics.iter().map(|topic| {
        DescribeConfigsResource::default()
            .with_resource_type(TOPIC)
            .with_resource_name(StrBytes::from_string((*topic).clone()))
            .with_configuration_keys(Some(keys.to_vec()))
    });
    let request = DescribeConfigsRequest::default()
        .with_resources(resources.collect())
        .with_include_synonyms(true);
    let mut found = Vec::new();
    for result in client.call(To::Broker(broker), &request).await?.results {
        let topic = result.resource_name.as_str();
        if let Some(refusal) = Refusal::of(result.error_code, result.error_message.as_deref()) {
            return Err(refusal.about(topic));
        }
        let configs = result.configs.into_iter();
        found.extend(configs.map(|config| (topic.to_owned(), config)));
    }
    Ok(found)
}

pub(super) async fn by_time(
    client: &Client,
    topics: &BTreeMap<String, Leaders>,
    settings: &BTreeMap<String, Settings>,
) -> Result<Vec<Expiry>, ClientError> {
    let limited = || {
        let topics = topics.iter();
        topics.filter_map(|(name, leaders)| {
            Some((name, leaders, settings.get(name)?.retention(TIME)?))
        })
    };
    let mut by_limit: BTreeMap<i64, Leaders> = BTreeMap::new();
    for (_, leaders, setting) in limited() {
        if let Some(limit) = setting.limit() {
            by_limit.entry(limit).or_default().extend(leaders.clone());
        }
    }
    let now = Timestamp::now().as_millisecond();
    // The expired and the total records of each partition that responded.
    let (mut counts, mut expired) = (BTreeMap::new(), BTreeMap::new());
    for (limit, leaders) in by_limit {
        let starts = client.offsets(&leaders, When::Start, false).await?;
        // Pending records expire too, once they are released.
        let ends = client.log_ends(&leaders).await?;
        let cutoff = When::Time(now.saturating_sub(limit).max(0));
        let kept = client.log_offsets(&leaders, cutoff).await?;
        counts.extend(leaders.into_iter().filter_map(|(partition, leader)| {
            let [start, end, kept] = [&starts, &ends, &kept]
                .map(|found| Some(found.get(&partition)?.as_ref().ok()?.offset));
            let (start, end) = (start?, end?);
            let kept = Some(kept?).filter(|kept| *kept >= 0).unwrap_or(end);
            expired.insert(
                partition.clone(),
                Position {
                    leader,
                    next: start,
                    until: kept,
                },
            );
            Some((partition, ((kept - start).max(0), end - start)))
        }));
    }
    let missing = missing_timestamps::find_quickly(client, &expired).await;
    let expiries = limited().map(|(topic, leaders, setting)| {
        let counts = || leaders.keys().map(|partition| counts.get(partition));
        let total = counts().flatten().map(|count| count.1).sum();
        let records = match counts().map(|count| Some(count?.0)).sum() {
            Some(at_most)
                if leaders
                    .keys()
                    .any(|partition| missing.contains_key(partition)) =>
            {
                Loss::RecordsOfUnknownAge { at_most, total }
            }
            expired => Loss::Records { expired, total },
        };
        expiry(
            topic,
            setting,
            setting.limit().map_or(Loss::Nothing, |_| records),
        )
    });
    Ok(expiries.collect())
}

pub(super) async fn by_size(
    client: &Client,
    brokers: &[i32],
    topics: &BTreeMap<String, Leaders>,
    settings: &BTreeMap<String, Settings>,
) -> Vec<Expiry> {
    let mut sizes: BTreeMap<TopicPartition, u64> = BTreeMap::new();
    for broker in brokers {
        let dirs = client.log_dirs(*broker).await.unwrap_or_default();
        for topic in dirs.iter().flat_map(|dir| &dir.topics) {
            for replica in &topic.partitions {
                let partition = TopicPartition::new(topic.name.as_str(), replica.partition_index);
                let size = sizes.entry(partition).or_default();
                *size = (*size).max(u64::try_from(replica.partition_size).unwrap_or(0));
            }
        }
    }
    let tiers = tier_usages(client, None).await;
    let size = |partition: &TopicPartition| {
        let tier = tiers
            .get(&*partition.topic)
            .and_then(|all| all.get(&partition.partition.0));
        Some(sizes.get(partition)? + tier.map_or(0, |usage| usage.remote_bytes))
    };
    let limited = topics.iter().filter_map(|(topic, leaders)| {
        let setting = settings.get(topic)?.retention(SIZE)?;
        let limit = u64::try_from(setting.limit()?).ok()?;
        let excess = leaders
            .keys()
            .map(|partition| Some(size(partition)?.saturating_sub(limit)));
        Some(expiry(topic, setting, Loss::Bytes(excess.sum())))
    });
    limited.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_protocol::messages::BrokerId;

    #[test]
    fn a_replica_on_an_unlisted_broker_shows_that_the_broker_is_fenced() {
        let mut metadata = MetadataResponse::default();
        metadata.brokers.push(Default::default());
        metadata.brokers[0].node_id = BrokerId(1);
        metadata.topics.push(Default::default());
        metadata.topics[0].partitions.push(Default::default());
        metadata.topics[0].partitions[0].replica_nodes = vec![BrokerId(1), BrokerId(3)];
        assert_eq!(fenced_brokers(&metadata), BTreeSet::from([3]));
    }

    #[test]
    fn suspended_compaction_removes_nothing() {
        let loss = |lag: i64| {
            let lag = lag.to_string();
            let values = [
                (POLICY, "compact"),
                (TOMBSTONES, "5"),
                (COMPACTION_LAG, &lag),
            ];
            let settings = values.map(|(name, value)| Setting {
                name: name.to_owned(),
                value: value.to_owned(),
                source: String::new(),
            });
            Settings(settings.into()).compaction().unwrap().1
        };
        assert_eq!(loss(0), Loss::Compaction { tombstone_ms: 5 });
        assert_eq!(loss(i64::MAX), Loss::Nothing);
    }
}
