//! Fills the facts of `explain` by a client of a cluster: dohle's own, or any other Kafka, which tells less.
//!
//! Decides nothing. What only dohle's brokers tell (`explain/inside.rs`) is left out where they do not.

mod broker;
mod damage;
mod disk;
mod group;
mod low_space;
mod partition;
mod retention;
mod stalled_disk;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;

pub use broker::{ask_brokers, broker, brokers};
#[doc(hidden)]
pub use damage::{damage_in_partitions, damage_on_brokers};
pub use disk::{disks, troubled_disks};
pub use group::{LOOK_FOR, any_group, group};
#[doc(hidden)]
pub use low_space::with_low_space;
pub use partition::{partitions, troubled};
pub use retention::retention;
#[doc(hidden)]
pub use stalled_disk::with_stalled_disks;

use crate::client::configs::TOPIC;
use crate::client::{Client, ClientError, To};
use crate::explain::inside::{ClientActivity, Health, Question, TAG, merged};
use crate::protocol::messages::DescribeClusterRequest;

/// A broker that hangs must not keep anybody from hearing about the others.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// Gives up after a few seconds.
pub async fn soon<T>(
    asked: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    let answer = tokio::time::timeout(ANSWER_WITHIN, asked).await;
    answer.map_err(|_| ClientError::Other("a broker does not answer".to_owned()))?
}

/// What one broker tells of itself. `None`: it is no dohle, or does not tell this user.
async fn ask_inside<T: DeserializeOwned>(
    client: &Client,
    to: To,
    question: &Question,
) -> Result<Option<T>, ClientError> {
    let question = Bytes::from(serde_json::to_vec(question).unwrap_or_default());
    let request = DescribeClusterRequest::default()
        .with_unknown_tagged_fields(BTreeMap::from([(TAG, question)]));
    let answer = soon(client.ask(to, &request)).await?;
    let told = answer.unknown_tagged_fields.get(&TAG);
    Ok(told.and_then(|told| serde_json::from_slice(told).ok()))
}

/// Of the broker that the client asks first.
pub async fn health(client: &Client) -> Option<Health> {
    ask_inside(client, To::Any, &Question::Health).await.ok()?
}

/// Who is connected to the brokers, and what they write and read; `None`: no broker tells.
pub async fn clients(client: &Client) -> Result<Option<Vec<ClientActivity>>, ClientError> {
    let brokers = client.live_brokers().await?;
    let ids: Vec<i32> = brokers.iter().map(|broker| broker.node_id.0).collect();
    let asked = ids.into_iter().map(|id| async move {
        let told = ask_inside(client, To::Broker(id), &Question::Clients).await;
        told.ok()?
    });
    let told: Vec<Vec<ClientActivity>> = join_all(asked).await.into_iter().flatten().collect();
    Ok((!told.is_empty()).then(|| merged(told.into_iter().flatten())))
}

/// The options of a topic by their names.
async fn topic_configs(
    client: &Client,
    topic: &str,
) -> Result<BTreeMap<String, String>, ClientError> {
    let configs = client.configs(To::Any, (TOPIC, topic)).await?.into_iter();
    let configs =
        configs.filter_map(|config| Some((config.name.to_string(), config.value?.to_string())));
    Ok(configs.collect())
}

fn number(configs: &BTreeMap<String, String>, name: &str, otherwise: i64) -> i64 {
    let value = configs.get(name).and_then(|value| value.parse().ok());
    value.unwrap_or(otherwise)
}
