//! Asks brokers for the sizes of tiered partitions. Apache Kafka reports none.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::{BoxFuture, join_all};
use serde::de::DeserializeOwned;

use super::gaps::recorded;
use super::{send_query, soon, topic_configs};
use crate::{Client, To};
use dohle_explain::disk::DirFacts;
use dohle_explain::tiers::{Query, Subject, TAG, Usages};

/// `None` selects all topics.
pub type Topics = Option<BTreeSet<String>>;

pub async fn query_broker<T: DeserializeOwned>(
    client: &Client,
    to: To,
    query: &Query,
) -> Option<T> {
    let body = serde_json::to_vec(query).ok()?;
    send_query(client, to, TAG, body).await.ok()?
}

/// Returns the tiered partitions in the metadata, and the brokers' responses about them. Without tiered partitions, it sends only one request.
pub async fn query_brokers<T: DeserializeOwned>(
    client: &Client,
    topics: Topics,
    subject: Subject,
) -> Option<(Usages, Vec<T>)> {
    let mut query = Query {
        subject: Subject::Metadata,
        topics,
    };
    let usages: Usages = query_broker(client, To::Any, &query).await?;
    query.subject = subject;
    Some((usages, query_all(client, &query).await))
}

pub async fn query_all<T: DeserializeOwned>(client: &Client, query: &Query) -> Vec<T> {
    let brokers = recorded("the metadata", soon(client.live_brokers()).await).unwrap_or_default();
    let mut requests = Vec::new();
    for broker in brokers {
        requests.push(query_broker::<T>(
            client,
            To::Broker(broker.node_id.0),
            query,
        ));
    }
    let responses = join_all(requests).await;
    responses.into_iter().flatten().collect()
}

/// Has an entry for every partition of a tiered topic that the user may see.
pub fn tier_usages(client: &Client, topics: Topics) -> BoxFuture<'_, Usages> {
    Box::pin(async move {
        let responses = query_brokers::<Usages>(client, topics, Subject::Leader).await;
        let (mut usages, leaders) = responses.unwrap_or_default();
        for (topic, led) in leaders.into_iter().flatten() {
            if let Some(partitions) = usages.get_mut(&topic) {
                partitions.extend(led);
            }
        }
        usages
    })
}

pub(super) fn is_enabled(configs: &BTreeMap<String, String>, option: &str) -> bool {
    let value = configs.get(option);
    value.is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}

/// The largest topics on full disks that can offload local segments to a remote tier. This also works with Apache Kafka.
pub async fn offloading_topics(client: &Client, dirs: &[DirFacts]) -> BTreeSet<String> {
    let mut largest = BTreeSet::new();
    for dir in dirs {
        if dir.is_full() {
            largest.extend(dir.largest().into_iter().map(|(name, _)| name.to_owned()));
        }
    }
    let mut offloading = BTreeSet::new();
    for name in largest {
        let configs = recorded("the options of a topic", topic_configs(client, &name).await)
            .unwrap_or_default();
        if is_enabled(&configs, "remote.storage.enable")
            && !is_enabled(&configs, "remote.log.copy.disable")
        {
            offloading.insert(name);
        }
    }
    offloading
}
