//! Runs complete transactions through the APIs of one node, as both old and new clients do.

use std::sync::Arc;

use bytes::BytesMut;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, CreateTopicsRequest, DescribeTransactionsRequest, EndTxnRequest,
    FindCoordinatorRequest, InitProducerIdRequest, ProduceRequest, ProduceResponse, TopicName,
    TransactionalId, add_partitions_to_txn_request, create_topics_request,
};
use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};

use crate::groups::find_coordinator;
use crate::testing::node;
use crate::topics::create_topics;
use crate::transactions::{describe_transactions, init_producer_id};
use dohle_base::config::BrokerConfig;
use dohle_base::config::broker::Origin;
use dohle_base::error::ErrorCode;
use dohle_base::types::{Offset, PartitionId, ProducerEpoch, ProducerId, TimestampMs};
use dohle_data_plane::ResponsePart;
use dohle_data_plane::records::produce;
use dohle_data_plane::testing::{check_encodes, context};
use dohle_data_plane::transactions::{add_partitions_to_txn, end_txn};
use dohle_node::Node;
use dohle_protocol::batch_builder::BatchBuilder;
use dohle_protocol::compression::Compression;

const TRANSACTION: i8 = 1;

fn id() -> TransactionalId {
    TransactionalId(StrBytes::from_static_str("tx"))
}

fn topic() -> TopicName {
    TopicName(StrBytes::from_static_str("t"))
}

fn code(code: i16) -> ErrorCode {
    ErrorCode::from_code(code).unwrap()
}

/// A node with a topic and a transaction coordinator.
async fn ready() -> Arc<Node> {
    let mut config = BrokerConfig::default();
    for (name, value) in [
        ("log.durable.acks", "false"),
        ("transaction.state.log.num.partitions", "2"),
        ("transaction.state.log.segment.bytes", "1048576"),
    ] {
        config.set_static(name, value, Origin::File).unwrap();
    }
    let node = node(config).await;
    let created = create_topics_request::CreatableTopic::default()
        .with_name(topic())
        .with_num_partitions(2)
        .with_replication_factor(1);
    let request = CreateTopicsRequest::default()
        .with_topics(vec![created])
        .with_timeout_ms(30_000);
    create_topics::handle(context(&node, 7), request).await;
    let request = FindCoordinatorRequest::default()
        .with_key_type(TRANSACTION)
        .with_key(id().0);
    let found = find_coordinator::handle(context(&node, 1), request).await;
    assert_eq!(
        (code(found.error_code), found.node_id.0),
        (ErrorCode::None, 1)
    );
    node
}

async fn init(node: &Arc<Node>) -> (ProducerId, i16) {
    init_for(node, id(), 60_000).await
}

async fn init_for(node: &Arc<Node>, id: TransactionalId, timeout_ms: i32) -> (ProducerId, i16) {
    loop {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(id.clone()))
            .with_transaction_timeout_ms(timeout_ms)
            .with_producer_id((-1).into())
            .with_producer_epoch(-1);
        let response = init_producer_id::handle(context(node, 5), request).await;
        match code(response.error_code) {
            ErrorCode::None => {
                return (ProducerId(response.producer_id.0), response.producer_epoch);
            }
            ErrorCode::CoordinatorLoadInProgress => tokio::task::yield_now().await,
            error => panic!("{error}"),
        }
    }
}

async fn produce(
    node: &Arc<Node>,
    version: i16,
    (producer, epoch): (ProducerId, i16),
    sequence: i32,
) -> ErrorCode {
    let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None)
        .producer(producer, ProducerEpoch(epoch), sequence)
        .transactional(true);
    batch.append(TimestampMs(0), None, Some(b"v"), &[]);
    let records = PartitionProduceData::default().with_records(Some(batch.build().into()));
    let request = ProduceRequest::default()
        .with_acks(1)
        .with_timeout_ms(1000)
        .with_transactional_id(Some(id()))
        .with_topic_data(vec![
            TopicProduceData::default()
                .with_name(topic())
                .with_partition_data(vec![records]),
        ]);
    let mut body = BytesMut::new();
    request.encode(&mut body, version).unwrap();
    let response = produce::handle(context(node, version), body.freeze()).await;
    let parts = response.unwrap().unwrap().parts;
    let ResponsePart::Bytes(bytes) = &parts[0] else {
        panic!("not bytes");
    };
    let response = ProduceResponse::decode(&mut bytes.slice(9..), version).unwrap();
    code(response.responses[0].partition_responses[0].error_code)
}

async fn end(
    node: &Arc<Node>,
    version: i16,
    (producer, epoch): (ProducerId, i16),
    committed: bool,
) -> Result<(ProducerId, i16), ErrorCode> {
    let request = EndTxnRequest::default()
        .with_transactional_id(id())
        .with_producer_id(producer.0.into())
        .with_producer_epoch(epoch)
        .with_committed(committed);
    let response = end_txn::handle(context(node, version), request).await;
    check_encodes(&response, version);
    match code(response.error_code) {
        ErrorCode::None => Ok((ProducerId(response.producer_id.0), response.producer_epoch)),
        error => Err(error),
    }
}

async fn state(node: &Arc<Node>) -> String {
    let request = DescribeTransactionsRequest::default().with_transactional_ids(vec![id()]);
    let response = describe_transactions::handle(context(node, 0), request).await;
    check_encodes(&response, 0);
    response.transaction_states[0].transaction_state.to_string()
}

async fn over(node: &Arc<Node>, wanted: &str) {
    while state(node).await != wanted {
        tokio::task::yield_now().await;
    }
}

fn stable(node: &Arc<Node>) -> (i64, i64) {
    let partition = node.partition_by_name("t", PartitionId(0)).unwrap();
    let view = partition.with_leader_log(dohle_base::types::LeaderEpoch::UNKNOWN, |view| {
        (view.last_stable_offset.0, view.high_watermark.0)
    });
    view.unwrap()
}

#[tokio::test]
async fn a_partition_joins_by_being_written_to_and_each_transaction_has_its_epoch() {
    let node = ready().await;
    let mut me = init(&node).await;
    for (round, committed) in [true, false, true].into_iter().enumerate() {
        assert_eq!(produce(&node, 12, me, 0).await, ErrorCode::None);
        assert_eq!(produce(&node, 12, me, 1).await, ErrorCode::None);
        let before = 3 * round as i64;
        assert_eq!(stable(&node), (before, before + 2));
        let next = end(&node, 5, me, committed).await.unwrap();
        assert_eq!(next, (me.0, me.1 + 1));
        let wanted = if committed {
            "CompleteCommit"
        } else {
            "CompleteAbort"
        };
        over(&node, wanted).await;
        assert_eq!(stable(&node), (before + 3, before + 3));
        // KAFKA-14402: a late batch must not start a transaction that never ends.
        let late = produce(&node, 12, me, 2).await;
        assert_eq!(late, ErrorCode::InvalidProducerEpoch);
        me = next;
    }
}

#[tokio::test]
async fn an_older_client_adds_its_partitions_and_they_are_verified() {
    let node = ready().await;
    let me = init(&node).await;
    assert_eq!(produce(&node, 9, me, 0).await, ErrorCode::InvalidTxnState);
    assert_eq!(
        produce(&node, 11, me, 0).await,
        ErrorCode::TransactionAbortable
    );
    let added = add_partitions_to_txn_request::AddPartitionsToTxnTopic::default()
        .with_name(topic())
        .with_partitions(vec![0]);
    let request = AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(id())
        .with_v3_and_below_producer_id(me.0.0.into())
        .with_v3_and_below_producer_epoch(me.1)
        .with_v3_and_below_topics(vec![added]);
    let response = add_partitions_to_txn::handle(context(&node, 3), request).await;
    check_encodes(&response, 3);
    let results = &response.results_by_topic_v3_and_below[0].results_by_partition;
    assert_eq!(code(results[0].partition_error_code), ErrorCode::None);
    assert_eq!(produce(&node, 9, me, 0).await, ErrorCode::None);
    end(&node, 4, me, true).await.unwrap();
    over(&node, "CompleteCommit").await;
    assert_eq!(stable(&node), (2, 2));
    assert_eq!(produce(&node, 9, me, 1).await, ErrorCode::InvalidTxnState);
}

/// A transaction whose records were rejected, or that had none, blocks no consumer, and the next transaction proceeds.
#[tokio::test]
async fn a_transaction_without_a_record_ends_like_any_other() {
    let node = ready().await;
    let me = init(&node).await;
    // Out of sequence, so the partition is added to the transaction but gets no records.
    let refused = produce(&node, 12, me, 5).await;
    assert_eq!(refused, ErrorCode::OutOfOrderSequenceNumber);
    let me = end(&node, 5, me, true).await.unwrap();
    over(&node, "CompleteCommit").await;
    // The log contains only the marker.
    assert_eq!(stable(&node), (1, 1));
    let me = end(&node, 5, me, false).await.unwrap();
    over(&node, "CompleteAbort").await;
    assert_eq!(produce(&node, 12, me, 0).await, ErrorCode::None);
    assert_eq!(stable(&node), (1, 2));
}

/// `read_committed` consumers wait for the crashed producer no longer than its transaction timeout.
#[tokio::test]
async fn a_crashed_producer_that_returns_with_another_id_does_not_block_consumers() {
    let node = ready().await;
    let crashed = init_for(&node, id(), 50).await;
    assert_eq!(produce(&node, 12, crashed, 0).await, ErrorCode::None);
    assert_eq!(stable(&node), (0, 1));
    let other = TransactionalId(StrBytes::from_static_str("another"));
    init_for(&node, other, 60_000).await;
    over(&node, "CompleteAbort").await;
    assert_eq!(stable(&node), (2, 2));
}
