//! Workloads that create state, or create and delete it.

use std::ops::Range;

use dohle_base::types::{self, Offset, ProducerEpoch, TopicPartition};
use dohle_client::To;
use dohle_controller::client_quotas::{AlterClientQuotas, AlterQuotaEntity};
use dohle_controller::command::{
    ConfigEntry, CreatableTopic, ReplaceConfigs, ReplaceResourceConfigs,
};
use dohle_controller::delegation_tokens::TokenCommand;
use dohle_controller::records::ConfigResourceType;
use dohle_controller::security_changes::{ScramChange, SecurityCommand};
use dohle_controller::{Command, ConfigResource};
use dohle_protocol::batch_builder::BatchBuilder;
use dohle_protocol::compression::Compression;
use dohle_protocol::messages::*;
use dohle_security::acl::Acl;
use dohle_security::delegation_token::{DelegationToken, TokenUser};
use dohle_security::quota::Limit;
use dohle_security::scram::{ScramCredential, ScramMechanism};
use dohle_security::{Operation, ResourceType};

use crate::fixture::{Fixture, connect, eventually, read_response};

const PARTITIONS: i32 = 20;

fn wire<T: From<StrBytes>>(text: &str) -> T {
    StrBytes::from_string(text.to_owned()).into()
}

fn entries(configs: &[(&str, &str)]) -> Vec<ConfigEntry> {
    configs
        .iter()
        .map(|&(name, value)| ConfigEntry {
            name: name.into(),
            value: Some(value.into()),
        })
        .collect()
}

fn accept(fixture: &Fixture, command: Command) {
    let reply = format!("{:?}", fixture.submit(command));
    assert!(
        !reply.contains("Err(") || reply.contains("already exists"),
        "{reply}"
    );
}

fn new_topic(name: &str, num_partitions: i32, configs: &[(&str, &str)]) -> Command {
    let topic = CreatableTopic {
        name: name.to_owned(),
        num_partitions,
        replication_factor: 1,
        assignments: Vec::new(),
        configs: entries(configs),
    };
    Command::create_topics(vec![topic])
}

fn delete_topic(fixture: &Fixture, name: &str) {
    let image = fixture.cluster.broker(1).unwrap().node.metadata();
    accept(
        fixture,
        Command::DeleteTopics(vec![image.topic_id(name).unwrap()]),
    );
}

/// Creates the topic `t`, and the topic of the coordinator for `key_type`.
fn prepare(fixture: &Fixture, key_type: i8) {
    accept(fixture, new_topic("t", PARTITIONS, &[]));
    let request = FindCoordinatorRequest::default()
        .with_key_type(key_type)
        .with_key("key".into());
    fixture.succeed(&request, |response| response.error_code);
}

/// The first batch of a producer, for each partition.
fn batches(topic: &str, partitions: i32, producer: usize) -> ProduceRequest {
    let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None).producer(
        types::ProducerId(producer as i64),
        ProducerEpoch(0),
        0,
    );
    batch.append(dohle_host::wall_clock(), None, Some(b"v"), &[]);
    let data =
        produce_request::PartitionProduceData::default().with_records(Some(batch.build().into()));
    let topic = produce_request::TopicProduceData::default()
        .with_name(wire(topic))
        .with_partition_data(
            (0..partitions)
                .map(|index| data.clone().with_index(index))
                .collect(),
        );
    ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(30_000)
        .with_topic_data(vec![topic])
}

fn produce(fixture: &Fixture, topic: &str, partitions: i32, producer: usize) {
    fixture.succeed(&batches(topic, partitions, producer), |response| {
        response.responses[0].partition_responses[0].error_code
    });
}

pub fn topics(fixture: &Fixture, numbers: Range<usize>) {
    for name in numbers.map(|number| format!("t.{number:0200}")) {
        accept(fixture, new_topic(&name, 1, &[("retention.ms", "1000000")]));
        produce(fixture, &name, 1, 0);
    }
}

/// Tables and queues keep their largest capacity, which would otherwise depend on how far the disk lags behind.
fn await_directories(fixture: &Fixture, count: usize) {
    let config = fixture.cluster.broker(1).unwrap().node.config();
    eventually(|| {
        let entries = std::fs::read_dir(&config.log_dirs[0]).unwrap().flatten();
        let of_topic =
            entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("t-"));
        let found = of_topic.count();
        (found == count).then_some(()).ok_or(found)
    });
}

pub fn deleted_idle_topics(fixture: &Fixture, numbers: Range<usize>) {
    for _ in numbers {
        accept(fixture, new_topic("t", 250, &[]));
        await_directories(fixture, 250);
        delete_topic(fixture, "t");
        await_directories(fixture, 0);
    }
}

pub fn deleted_written_topics(fixture: &Fixture, numbers: Range<usize>) {
    for _ in numbers {
        for config in [("durable.acks", "true"), ("flush.ms", "86400000")] {
            accept(fixture, new_topic("t", PARTITIONS, &[config]));
            (0..2).for_each(|producer| produce(fixture, "t", PARTITIONS, producer));
            delete_topic(fixture, "t");
        }
    }
}

pub fn rejected_batches(fixture: &Fixture, numbers: Range<usize>) {
    for number in numbers {
        fixture.call(&batches(&fixture.name(number), 5, 0));
    }
}

pub fn producers(fixture: &Fixture, numbers: Range<usize>) {
    prepare(fixture, 0);
    numbers.for_each(|producer| produce(fixture, "t", PARTITIONS, producer));
}

pub fn transactions(fixture: &Fixture, numbers: Range<usize>) {
    prepare(fixture, 0);
    prepare(fixture, 1);
    for name in numbers.map(|number| fixture.name(number)) {
        let init = InitProducerIdRequest::default()
            .with_transactional_id(Some(wire(&name)))
            .with_transaction_timeout_ms(600_000);
        let first = fixture.succeed(&init, |response| response.error_code);
        let bump = init
            .with_producer_id(first.producer_id)
            .with_producer_epoch(first.producer_epoch);
        let producer = fixture.succeed(&bump, |response| response.error_code);
        let begin = AddOffsetsToTxnRequest::default()
            .with_transactional_id(wire(&name))
            .with_producer_id(producer.producer_id)
            .with_producer_epoch(producer.producer_epoch)
            .with_group_id(wire("g"));
        fixture.succeed(&begin, |response| response.error_code);
    }
}

pub fn transactional_ids(fixture: &Fixture, numbers: Range<usize>) {
    prepare(fixture, 1);
    for name in numbers.map(|number| fixture.name(number)) {
        let init = InitProducerIdRequest::default()
            .with_transactional_id(Some(wire(&name)))
            .with_transaction_timeout_ms(600_000);
        fixture.succeed(&init, |response| response.error_code);
    }
}

fn commit(fixture: &Fixture, group: &str, partitions: i32) {
    let offsets = (0..partitions)
        .map(|index| (TopicPartition::new("t", index), 0))
        .collect();
    eventually(|| {
        fixture
            .runtime
            .block_on(fixture.client.commit(group, &offsets))
    });
}

pub fn offsets(fixture: &Fixture, numbers: Range<usize>) {
    prepare(fixture, 0);
    numbers.for_each(|number| commit(fixture, &fixture.name(number), PARTITIONS));
}

pub fn single_offsets(fixture: &Fixture, numbers: Range<usize>) {
    prepare(fixture, 0);
    numbers.for_each(|number| commit(fixture, &fixture.name(number), 1));
}

/// Every offset of a group has the same metadata.
pub fn offsets_with_metadata(fixture: &Fixture, numbers: Range<usize>) {
    prepare(fixture, 0);
    let offset = |partition_index| offset_commit_request::OffsetCommitRequestPartition {
        partition_index,
        committed_metadata: Some(wire(&"m".repeat(2000))),
        ..Default::default()
    };
    let topic = offset_commit_request::OffsetCommitRequestTopic {
        name: wire("t"),
        topic_id: fixture
            .cluster
            .broker(1)
            .unwrap()
            .node
            .metadata()
            .topic_id("t")
            .unwrap()
            .0,
        partitions: (0..PARTITIONS).map(offset).collect(),
        ..Default::default()
    };
    for group in numbers.map(|number| fixture.name(number)) {
        let commit = OffsetCommitRequest {
            group_id: wire(&group),
            topics: vec![topic.clone()],
            ..Default::default()
        };
        fixture.succeed(&commit, |response| {
            response.topics[0].partitions[0].error_code
        });
    }
}

pub fn deleted_groups(fixture: &Fixture, numbers: Range<usize>) {
    prepare(fixture, 0);
    for group in numbers.map(|number| fixture.name(number)) {
        commit(fixture, &group, 1);
        fixture
            .runtime
            .block_on(fixture.client.delete_group(&group))
            .unwrap();
    }
}

pub fn classic_members(fixture: &Fixture, numbers: Range<usize>) {
    prepare(fixture, 0);
    for group in numbers.map(|number| fixture.name(number)) {
        let protocol = join_group_request::JoinGroupRequestProtocol::default()
            .with_name(wire("range"))
            .with_metadata(vec![0; 1000].into());
        let join = JoinGroupRequest::default()
            .with_group_id(wire(&group))
            .with_group_instance_id(Some(wire("instance")))
            .with_session_timeout_ms(600_000)
            .with_rebalance_timeout_ms(600_000)
            .with_protocol_type(wire("test"))
            .with_protocols(vec![protocol]);
        let joined = fixture.succeed(&join, |response| response.error_code);
        let sync = SyncGroupRequest::default()
            .with_group_id(wire(&group))
            .with_generation_id(joined.generation_id)
            .with_member_id(joined.member_id)
            .with_protocol_type(joined.protocol_type)
            .with_protocol_name(joined.protocol_name);
        fixture.succeed(&sync, |response| response.error_code);
    }
}

pub fn consumer_members(fixture: &Fixture, numbers: Range<usize>) {
    prepare(fixture, 0);
    for group in numbers.map(|number| fixture.name(number)) {
        let join = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(wire(&group))
            .with_member_id(wire("member"))
            .with_rebalance_timeout_ms(600_000)
            .with_subscribed_topic_names(Some(vec![wire("t")]))
            .with_topic_partitions(Some(Vec::new()));
        let joined = fixture.succeed(&join, |response| response.error_code);
        fixture.succeed(&join.with_member_epoch(joined.member_epoch), |response| {
            response.error_code
        });
    }
}

pub fn share_members(fixture: &Fixture, numbers: Range<usize>) {
    prepare(fixture, 0);
    for group in numbers.map(|number| fixture.name(number)) {
        let join = ShareGroupHeartbeatRequest::default()
            .with_group_id(wire(&group))
            .with_member_id(wire("member"))
            .with_subscribed_topic_names(Some(vec![wire("t")]));
        fixture.succeed(&join, |response| response.error_code);
    }
}

pub fn share_partitions(fixture: &Fixture, numbers: Range<usize>) {
    prepare(fixture, 0);
    let node = fixture.cluster.broker(1).unwrap().node.clone();
    let topic_id = node.metadata().topic_id("t").unwrap().0;
    for group in numbers.map(|number| fixture.name(number)) {
        let join = ShareGroupHeartbeatRequest::default()
            .with_group_id(wire(&group))
            .with_member_id(wire("member"))
            .with_subscribed_topic_names(Some(vec![wire("t")]));
        eventually(|| {
            let assignment = fixture.call(&join).assignment;
            assignment
                .filter(|assigned| !assigned.topic_partitions.is_empty())
                .ok_or("no assignment")
        });
        let partitions =
            (0..PARTITIONS).map(|partition_index| share_fetch_request::FetchPartition {
                partition_index,
                ..Default::default()
            });
        let topic = share_fetch_request::FetchTopic {
            topic_id,
            partitions: partitions.collect(),
            ..Default::default()
        };
        let fetch = ShareFetchRequest {
            group_id: Some(wire(&group)),
            member_id: Some(wire("member")),
            max_wait_ms: 10,
            max_bytes: 1000,
            max_records: 1,
            topics: vec![topic],
            ..Default::default()
        };
        fixture.succeed(&fetch, |response| response.error_code);
    }
}

pub fn fetch_sessions(fixture: &Fixture, numbers: Range<usize>) {
    prepare(fixture, 0);
    let partitions =
        (0..PARTITIONS).map(|index| fetch_request::FetchPartition::default().with_partition(index));
    let topic = fetch_request::FetchTopic::default()
        .with_topic(wire("t"))
        .with_partitions(partitions.collect());
    let open = FetchRequest::default()
        .with_session_epoch(0)
        .with_topics(vec![topic]);
    for _ in numbers {
        let id = fixture.call(&open).session_id;
        fixture.succeed(
            &FetchRequest::default()
                .with_session_id(id)
                .with_session_epoch(1),
            |response| response.error_code,
        );
    }
}

pub fn closed_connections(fixture: &Fixture, numbers: Range<usize>) {
    prepare(fixture, 0);
    accept(fixture, client_quotas([None]));
    for number in numbers {
        let client = connect(&fixture.cluster, &fixture.name(number));
        fixture
            .runtime
            .block_on(client.call(To::Any, &batches("t", 1, 0)))
            .unwrap();
    }
}

fn short_names(number: usize) -> impl Iterator<Item = String> {
    (0..50).map(move |index| format!("name-{number}-{index}"))
}

fn client_quotas(ids: impl IntoIterator<Item = Option<String>>) -> Command {
    let entries = ids.into_iter().map(|id| AlterQuotaEntity {
        entity: vec![("client-id".to_owned(), id)],
        ops: vec![("producer_byte_rate".to_owned(), Some(Limit::new(1e9)))],
    });
    Command::Security(SecurityCommand::AlterQuotas(AlterClientQuotas {
        entries: entries.collect(),
        validate_only: false,
    }))
}

pub fn new_acls(_: &Fixture, number: usize) -> Command {
    let acls = short_names(number)
        .map(|name| Acl::allow("User:alice", Operation::Read, ResourceType::Topic, name));
    Command::Security(SecurityCommand::CreateAcls(acls.collect()))
}

pub fn new_token(fixture: &Fixture, number: usize) -> Command {
    let user = TokenUser {
        kind: "User".to_owned(),
        name: fixture.name(number),
    };
    Command::Security(SecurityCommand::Token(TokenCommand::Create(
        DelegationToken {
            id: number.to_string(),
            owner: user.clone(),
            requester: user.clone(),
            renewers: vec![user],
            issued_ms: 0,
            max_ms: i64::MAX,
            expires_ms: i64::MAX,
            credentials: Vec::new(),
        },
    )))
}

pub fn new_group_config(fixture: &Fixture, number: usize) -> Command {
    let resource = ConfigResource::new(ConfigResourceType::Group, fixture.name(number));
    let configs = entries(&[("consumer.session.timeout.ms", "50000")]);
    Command::ReplaceConfigs(ReplaceConfigs {
        resources: vec![ReplaceResourceConfigs { resource, configs }],
        validate_only: false,
    })
}

pub fn new_topic_config(_: &Fixture, number: usize) -> Command {
    let replicas: Vec<String> = (0..300).map(|index| format!("{index}:1")).collect();
    new_topic(
        &format!("t{number}"),
        1,
        &[("leader.replication.throttled.replicas", &replicas.join(","))],
    )
}

pub fn acls(fixture: &Fixture, numbers: Range<usize>) {
    numbers.for_each(|number| accept(fixture, new_acls(fixture, number)));
}

pub fn users(fixture: &Fixture, numbers: Range<usize>) {
    let credential = ScramCredential::new(ScramMechanism::ALL[0], &[0; 32], vec![0; 32], 4096);
    for number in numbers {
        let changes = short_names(number).map(|user| ScramChange {
            user,
            mechanism: 1,
            credential: Some(credential.clone()),
        });
        accept(
            fixture,
            Command::Security(SecurityCommand::AlterScram(changes.collect())),
        );
    }
}

pub fn quotas(fixture: &Fixture, numbers: Range<usize>) {
    numbers.for_each(|number| accept(fixture, client_quotas(short_names(number).map(Some))));
}

pub fn tokens(fixture: &Fixture, numbers: Range<usize>) {
    numbers.for_each(|number| accept(fixture, new_token(fixture, number)));
}

pub fn group_configs(fixture: &Fixture, numbers: Range<usize>) {
    numbers.for_each(|number| accept(fixture, new_group_config(fixture, number)));
}

pub fn topic_configs(fixture: &Fixture, numbers: Range<usize>) {
    numbers.for_each(|number| accept(fixture, new_topic_config(fixture, number)));
}

pub fn schemas(fixture: &Fixture, numbers: Range<usize>) {
    for number in numbers {
        let schema = serde_json::json!({"title": fixture.name(number)});
        let body = serde_json::json!({"schemaType": "JSON", "schema": schema.to_string()});
        eventually(|| {
            read_response(fixture.send_http(
                &format!("POST /subjects/s{number}/versions"),
                &body.to_string(),
            ))
        });
    }
}
