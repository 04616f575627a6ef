//! Record batches and common requests. A test changes other fields with the `with_*` methods.

use bytes::Bytes;
use dohle_base::types::{Offset, TimestampMs};
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::BatchBuilder;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    DescribeConfigsRequest, FetchRequest, IncrementalAlterConfigsRequest, MetadataRequest,
    ProduceRequest, TopicName,
};
use kafka_protocol::protocol::StrBytes;

/// The resource types of configs.
pub const TOPIC: i8 = 2;
pub const BROKER: i8 = 4;

pub fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

pub fn topic_name(name: &str) -> TopicName {
    TopicName(text(name))
}

/// An uncompressed batch of records without keys.
pub fn batch(values: &[&str]) -> Bytes {
    let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None);
    for value in values {
        batch.append(TimestampMs(1), None, Some(value.as_bytes()), &[]);
    }
    batch.build().into()
}

/// Writes `batch` to each partition, with `acks=all`.
pub fn produce(topic: &str, partitions: &[i32], batch: &Bytes) -> ProduceRequest {
    let data = PartitionProduceData::default().with_records(Some(batch.clone()));
    let data = partitions.iter().map(|&at| data.clone().with_index(at));
    let topic = TopicProduceData::default()
        .with_name(topic_name(topic))
        .with_partition_data(data.collect());
    ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(600_000)
        .with_topic_data(vec![topic])
}

/// Reads up to `max_bytes` of each partition, without waiting.
pub fn fetch(topic: &str, partitions: &[i32], offset: i64, max_bytes: i32) -> FetchRequest {
    let data = FetchPartition::default()
        .with_fetch_offset(offset)
        .with_partition_max_bytes(max_bytes);
    let data = partitions.iter().map(|&at| data.clone().with_partition(at));
    let topic = FetchTopic::default()
        .with_topic(topic_name(topic))
        .with_partitions(data.collect());
    FetchRequest::default().with_topics(vec![topic])
}

/// Allows the broker to create missing topics.
pub fn metadata(topics: &[&str]) -> MetadataRequest {
    let topic = |name: &&str| MetadataRequestTopic::default().with_name(Some(topic_name(name)));
    MetadataRequest::default().with_topics(Some(topics.iter().map(topic).collect()))
}

pub fn set_config(kind: i8, name: &str, key: &str, value: &str) -> IncrementalAlterConfigsRequest {
    let config = AlterableConfig::default()
        .with_name(text(key))
        .with_value(Some(text(value)));
    let resource = AlterConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_configs(vec![config]);
    IncrementalAlterConfigsRequest::default().with_resources(vec![resource])
}

pub fn describe_config(topics: &[&str], key: &str) -> DescribeConfigsRequest {
    let resource = |name: &&str| {
        DescribeConfigsResource::default()
            .with_resource_type(TOPIC)
            .with_resource_name(text(name))
            .with_configuration_keys(Some(vec![text(key)]))
    };
    DescribeConfigsRequest::default().with_resources(topics.iter().map(resource).collect())
}
