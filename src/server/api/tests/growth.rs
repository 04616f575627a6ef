//! Checks that the cost of a request grows linearly with the number of topics or partitions in it.
//!
//! The tests measure their own thread's CPU time, which load on the machine does not inflate. A quadratic algorithm exceeds the limit
//! many times over.

use std::time::Duration;

use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::describe_topic_partitions_request::Cursor;
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, DescribeTopicPartitionsRequest, GroupId, OffsetDeleteRequest,
    TopicName,
};
use kafka_protocol::protocol::StrBytes;

use crate::groups::offset_delete;
use crate::testing::node;
use crate::topics::describe_topic_partitions;
use dohle_base::config::BrokerConfig;
use dohle_base::types::{LeaderEpoch, Offset, ProducerId, TimestampMs, TopicId};
use dohle_controller::Command;
use dohle_controller::command::CreatableTopic;
use dohle_controller::security_changes::SecurityCommand;
use dohle_controller::testing::{cluster_of, run};
use dohle_data_plane::groups::offset_commit;
use dohle_data_plane::testing::context;
use dohle_data_plane::transactions::{add_partitions_to_txn, write_txn_markers};
use dohle_group::GroupCoordinatorState;
use dohle_group::records::{OffsetCommitValue, Record};
use dohle_partition_logic::fetch_session::{
    Begun, FetchPartition, FetchTopic, FetchedState, SessionCache, SessionKind, SessionRequest,
};
use dohle_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use dohle_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use dohle_protocol::messages::{OffsetCommitRequest, WriteTxnMarkersRequest};
use dohle_security::acl::{Acl, AclFilter, PatternFilter};
use dohle_security::{Operation, ResourceType};

const MANY: i32 = 50_000;
const LIMIT: Duration = Duration::from_secs(4);

fn thread_time() -> Duration {
    Duration::try_from(rustix::time::clock_gettime(
        rustix::time::ClockId::ThreadCPUTime,
    ))
    .unwrap()
}

async fn quickly<T>(work: impl Future<Output = T>) -> T {
    let before = thread_time();
    let outcome = work.await;
    let took = thread_time() - before;
    assert!(took < LIMIT, "{took:?}");
    outcome
}

fn name(number: i32) -> TopicName {
    TopicName(StrBytes::from_string(format!("topic-{number:06}")))
}

fn group() -> GroupId {
    GroupId(StrBytes::from_static_str("g"))
}

#[tokio::test]
async fn offsets_are_committed_and_deleted_in_many_topics() {
    let ctx = context(&node(BrokerConfig::default()).await, 8);
    let topics = (0..MANY).map(|number| OffsetCommitRequestTopic {
        name: name(number),
        partitions: vec![OffsetCommitRequestPartition::default()],
        ..Default::default()
    });
    let request = OffsetCommitRequest {
        group_id: group(),
        topics: topics.collect(),
        ..Default::default()
    };
    let response = quickly(offset_commit::handle(ctx.clone(), request)).await;
    assert!(
        response
            .topics
            .into_iter()
            .map(|topic| topic.name)
            .eq((0..MANY).map(name))
    );

    let topics = (0..MANY).map(|number| {
        OffsetDeleteRequestTopic::default()
            .with_name(name(number))
            .with_partitions(vec![OffsetDeleteRequestPartition::default()])
    });
    let request = OffsetDeleteRequest::default()
        .with_group_id(group())
        .with_topics(topics.collect());
    quickly(offset_delete::handle(ctx, request)).await;
}

#[tokio::test]
async fn a_transaction_has_many_partitions() {
    let ctx = context(&node(BrokerConfig::default()).await, 2);
    let unknown = dohle_base::error::ErrorCode::UnknownTopicOrPartition.code();
    let topic = AddPartitionsToTxnTopic::default()
        .with_name(name(0))
        .with_partitions((0..MANY).collect());
    let request = AddPartitionsToTxnRequest::default().with_v3_and_below_topics(vec![topic]);
    let response = quickly(add_partitions_to_txn::handle(ctx.clone(), request)).await;
    let added = &response.results_by_topic_v3_and_below[0].results_by_partition;
    assert!(added.iter().all(|one| one.partition_error_code == unknown));

    let topic = WritableTxnMarkerTopic {
        name: name(0),
        partition_indexes: (0..MANY).collect(),
        ..Default::default()
    };
    let marker = WritableTxnMarker {
        topics: vec![topic],
        ..Default::default()
    };
    let request = WriteTxnMarkersRequest {
        markers: vec![marker],
        ..Default::default()
    };
    let response = quickly(write_txn_markers::handle(ctx, request)).await;
    let written = &response.markers[0].topics[0].partitions;
    assert!(written.iter().all(|one| one.error_code == unknown));
}

#[tokio::test]
async fn a_connection_writes_to_many_topics() {
    let ctx = context(&node(BrokerConfig::default()).await, 9);
    let topics: Vec<_> = (0..MANY)
        .map(|number| name(number).as_str().into())
        .collect();
    let rounds = topics.iter().cycle().take(4 * topics.len());
    quickly(async { rounds.for_each(|topic| ctx.activity.wrote(topic, 1_000)) }).await;
}

#[tokio::test]
async fn a_fetch_session_forgets_many_partitions() {
    let key = |index| (FetchTopic::Id(TopicId::ZERO), index);
    let requested = FetchPartition {
        fetch_offset: Offset::ZERO,
        max_bytes: 1,
        current_leader_epoch: LeaderEpoch::UNKNOWN,
        last_fetched_epoch: LeaderEpoch::UNKNOWN,
        log_start_offset: Offset::ZERO,
        alert: None,
    };
    let state = FetchedState {
        high_watermark: Offset::ZERO,
        log_start_offset: Offset::ZERO,
        has_records: false,
        has_error: false,
        must_tell: false,
    };
    let all = (0..=MANY).map(|index| (key(index), requested.clone(), state));
    let kind = SessionKind {
        by_id: true,
        from_follower: false,
    };
    let mut sessions = SessionCache::new(1);
    let request = SessionRequest {
        session_id: sessions.open(all.collect(), kind, 1, TimestampMs(0)),
        epoch: 1,
        partitions: Vec::new(),
        forgotten: (0..MANY).map(key).collect(),
        by_id: true,
        from_follower: false,
    };
    let begun = quickly(async { sessions.begin_fetch(request, TimestampMs(0)) }).await;
    let Begun::Incremental(session) = begun else {
        panic!("{begun:?}")
    };
    assert!(session.partitions().map(|(key, _)| key).eq([&key(MANY)]));
}

#[tokio::test]
async fn many_acls_are_deleted_by_their_names() {
    let acl = |number| {
        Acl::allow(
            "User:a",
            Operation::Read,
            ResourceType::Topic,
            name(number).to_string(),
        )
    };
    let filter = |acl: &Acl| AclFilter {
        resource: Some(acl.resource),
        pattern: PatternFilter::Literal,
        name: Some(acl.name.clone()),
        ..AclFilter::ANY
    };
    let acls: Vec<Acl> = (0..MANY / 4).map(acl).collect();
    let delete = SecurityCommand::DeleteAcls(acls.iter().skip(1).map(filter).collect());
    let mut image = cluster_of(&[(1, None)]);
    run(
        &mut image,
        Command::Security(SecurityCommand::CreateAcls(acls)),
    );
    quickly(async { run(&mut image, Command::Security(delete)) }).await;
    assert!(image.security().acls().iter().eq([&acl(0)]));
}

#[tokio::test]
async fn a_deleted_topic_finds_its_groups_among_many() {
    let mut state = GroupCoordinatorState::default();
    let topic = |number| std::sync::Arc::<str>::from(name(number).as_str());
    let value = OffsetCommitValue {
        offset: Offset::ZERO,
        leader_epoch: LeaderEpoch::UNKNOWN,
        metadata: "".into(),
        commit_timestamp: TimestampMs(0),
        expire_timestamp: None,
        topic_id: TopicId::ZERO,
    };
    let commit = |number: i32, value| Record::OffsetCommit {
        group: number.to_string().into(),
        topic: topic(number),
        partition: 0,
        value,
    };
    let groups = 0..MANY / 5;
    for number in groups.clone() {
        state.replay(
            &commit(number, Some(value.clone())),
            Offset::ZERO,
            ProducerId::NONE,
        );
    }
    let found = |number| {
        state
            .offsets()
            .in_topics(Some(&[topic(number)].into()))
            .len()
    };
    assert!(quickly(async { groups.clone().all(|number| found(number) == 1) }).await);
    for number in groups {
        state.replay(&commit(number, None), Offset::ZERO, ProducerId::NONE);
    }
    assert_eq!(state, GroupCoordinatorState::default());
}

#[tokio::test]
async fn all_topics_are_described_page_by_page() {
    const TOPICS: i32 = 5_000;
    let ctx = context(&node(BrokerConfig::default()).await, 0);
    let topics = (0..TOPICS).map(|number| CreatableTopic::with_defaults(name(number).as_str()));
    let create = Command::create_topics(topics.collect());
    ctx.node.submit(create).await.unwrap();
    let mut cursor = None;
    let pages = async {
        for number in 0..TOPICS {
            let request = DescribeTopicPartitionsRequest::default()
                .with_response_partition_limit(1)
                .with_cursor(cursor.take());
            let page = describe_topic_partitions::handle(ctx.clone(), request).await;
            assert_eq!(page.topics[0].name, Some(name(number)));
            cursor = page
                .next_cursor
                .map(|next| Cursor::default().with_topic_name(next.topic_name));
        }
    };
    quickly(pages).await;
    assert_eq!(cursor, None);
}
