//! Collects the delays of topics with `delivery.delay.ms`, and their pending records.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::BoxFuture;

use super::soon;
use crate::configs::TOPIC;
use crate::log_position::before_now;
use crate::{Client, ClientError, To, When};
use dohle_base::config::topic::DELIVERY_DELAY;
use dohle_base::types::TopicPartition;
use dohle_explain::Finding;
use dohle_explain::delivery::{CLOCK_SKEW_MS, ScheduledRecord, explain};

/// `None` if the topic has no delay, or the user may not describe its configs.
pub(super) async fn delay_ms(client: &Client, topic: &str) -> Option<i64> {
    let configs = client.configs(To::Any, (TOPIC, topic)).await.ok()?;
    let mut configs = configs.into_iter();
    let delay = configs.find(|config| config.name.as_str() == DELIVERY_DELAY)?;
    delay.value?.parse().ok().filter(|ms| *ms >= 0)
}

/// The first scheduled record of each of these partitions. Other findings report a leader that does not respond.
pub fn blocking_records(
    client: &Client,
    partitions: Vec<TopicPartition>,
) -> BoxFuture<'_, Vec<Finding>> {
    Box::pin(async move {
        let scheduled = soon(scheduled_records(client, &partitions)).await;
        Vec::from_iter(scheduled.unwrap_or_default().iter().map(explain))
    })
}

async fn scheduled_records(
    client: &Client,
    partitions: &[TopicPartition],
) -> Result<Vec<ScheduledRecord>, ClientError> {
    let mut delays = BTreeMap::new();
    for topic in BTreeSet::from_iter(partitions.iter().map(|partition| &*partition.topic)) {
        delays.extend(delay_ms(client, topic).await.map(|ms| (topic, ms)));
    }
    let mut delayed = Vec::from_iter(partitions);
    delayed.retain(|partition| delays.contains_key(&*partition.topic));
    if delayed.is_empty() {
        return Ok(Vec::new());
    }
    let leaders = client.leaders_of(delayed.into_iter()).await?;
    let now = before_now(0);
    let first = client
        .log_offsets(&leaders, When::Time(now + CLOCK_SKEW_MS))
        .await?;
    let scheduled = first.into_iter().filter_map(|(partition, found)| {
        let found = found.ok().filter(|found| found.timestamp > now)?;
        Some(ScheduledRecord {
            offset: found.offset,
            ahead_ms: found.timestamp - now,
            delay_ms: *delays.get(&*partition.topic)?,
            partition,
        })
    });
    Ok(scheduled.collect())
}
