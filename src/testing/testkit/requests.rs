//! Requests to one chosen node, each on a new connection. A client library would choose the node itself, and retry.
//!
//! An `Err` means that no response arrived, so the outcome is unknown. An `i16` is a Kafka error code.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::{
    CreateTopicsRequest, DeleteTopicsRequest, FindCoordinatorRequest, InitProducerIdRequest,
    MetadataRequest,
};

use crate::kafka::Connection;
use crate::messages::{self, BROKER, TOPIC, text, topic_name};

fn open(address: &str, within: Duration) -> Result<Connection> {
    let connection = Connection::open(address, within)?;
    // The node itself may wait that long for the ensemble leader.
    let timeout = within + Duration::from_secs(1);
    connection.stream.set_read_timeout(Some(timeout))?;
    Ok(connection)
}

fn first<T>(results: Vec<T>) -> Result<T> {
    results.into_iter().next().context("empty response")
}

/// The topic has one partition and one replica.
pub fn create_topic(address: &str, name: &str, within: Duration) -> Result<i16> {
    let topic = CreatableTopic::default()
        .with_name(topic_name(name))
        .with_num_partitions(1)
        .with_replication_factor(1);
    let request = CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(i32::try_from(within.as_millis())?);
    Ok(first(open(address, within)?.call(2, &request)?.topics)?.error_code)
}

pub fn delete_topic(address: &str, name: &str, within: Duration) -> Result<i16> {
    let request = DeleteTopicsRequest::default()
        .with_topic_names(vec![topic_name(name)])
        .with_timeout_ms(i32::try_from(within.as_millis())?);
    Ok(first(open(address, within)?.call(1, &request)?.responses)?.error_code)
}

/// Creates missing topics, and returns each topic's error code.
pub fn look_up(address: &str, topics: &[&str], within: Duration) -> Result<BTreeMap<String, i16>> {
    topic_errors(open(address, within)?, &messages::metadata(topics))
}

pub fn topics(address: &str, within: Duration) -> Result<BTreeSet<String>> {
    let all = MetadataRequest::default().with_topics(None);
    let errors = topic_errors(open(address, within)?, &all)?;
    ensure!(errors.values().all(|code| *code == 0), "{errors:?}");
    Ok(errors.into_keys().collect())
}

fn topic_errors(mut node: Connection, request: &MetadataRequest) -> Result<BTreeMap<String, i16>> {
    let mut errors = BTreeMap::new();
    for topic in node.call(1, request)?.topics {
        let name = topic.name.context("a topic has no name")?;
        errors.insert(name.0.to_string(), topic.error_code);
    }
    Ok(errors)
}

/// The leader and the ISR of each partition.
pub fn leaders(address: &str, topic: &str, within: Duration) -> Result<Vec<(i32, Vec<i32>)>> {
    let response = open(address, within)?.call(1, &messages::metadata(&[topic]))?;
    let mut leaders = Vec::new();
    for partition in first(response.topics)?.partitions {
        let isr: Vec<i32> = partition.isr_nodes.iter().map(|id| id.0).collect();
        leaders.push((partition.leader_id.0, isr));
    }
    Ok(leaders)
}

/// Initializes an idempotent producer.
pub fn init_producer_id(address: &str, within: Duration) -> Result<i16> {
    new_producer_id(address, within).map(|(error, _)| error)
}

/// Like `init_producer_id`, and also returns the producer id.
pub fn new_producer_id(address: &str, within: Duration) -> Result<(i16, i64)> {
    init_producer(address, None, within).map(|(error, id, _)| (error, id))
}

/// Returns the error code, the producer id and the epoch.
pub fn init_producer(
    address: &str,
    transactional_id: Option<&str>,
    within: Duration,
) -> Result<(i16, i64, i16)> {
    let request = InitProducerIdRequest::default()
        .with_transactional_id(transactional_id.map(|id| text(id).into()))
        .with_transaction_timeout_ms(60_000);
    let found = open(address, within)?.call(0, &request)?;
    Ok((found.error_code, found.producer_id.0, found.producer_epoch))
}

pub fn group_coordinator(address: &str, group: &str, within: Duration) -> Result<Option<u16>> {
    let request = FindCoordinatorRequest::default().with_key(text(group));
    let response = open(address, within)?.call(1, &request)?;
    let node = u16::try_from(response.node_id.0).ok();
    Ok(node.filter(|_| response.error_code == 0))
}

/// Returns the error code and its message.
pub fn set_topic_option(
    address: &str,
    topic: &str,
    option: &str,
    value: &str,
    within: Duration,
) -> Result<(i16, Option<String>)> {
    let request = messages::set_config(TOPIC, topic, option, value);
    let result = first(open(address, within)?.call(0, &request)?.responses)?;
    let message = result.error_message.map(|message| message.to_string());
    Ok((result.error_code, message))
}

pub fn set_topic_config(
    address: &str,
    topic: &str,
    option: &str,
    value: &str,
    within: Duration,
) -> Result<i16> {
    Ok(set_topic_option(address, topic, option, value, within)?.0)
}

pub fn set_broker_config(
    address: &str,
    broker: u16,
    option: &str,
    value: &str,
    within: Duration,
) -> Result<i16> {
    let request = messages::set_config(BROKER, &broker.to_string(), option, value);
    Ok(first(open(address, within)?.call(0, &request)?.responses)?.error_code)
}

/// Each topic's value of one option.
pub fn topic_configs(
    address: &str,
    topics: &[&str],
    option: &str,
    within: Duration,
) -> Result<BTreeMap<String, Option<String>>> {
    let request = messages::describe_config(topics, option);
    let mut values = BTreeMap::new();
    for result in open(address, within)?.call(1, &request)?.results {
        ensure!(result.error_code == 0, "{result:?}");
        for config in result.configs {
            ensure!(config.synonyms.is_empty(), "unrequested synonyms");
            let value = config.value.map(|value| value.to_string());
            values.insert(result.resource_name.to_string(), value);
        }
    }
    Ok(values)
}
