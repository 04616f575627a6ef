//! Tests that a consumer's incremental fetch notices every change of an idle partition, although it does not read that partition.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{FetchRequest, FetchResponse, TopicName};
use kafka_protocol::protocol::{Decodable as _, Encodable as _, StrBytes};

use crate::records::fetch;
use crate::testing::{context, make_topic};
use crate::{RequestContext, ResponsePart};
use dohle_base::config::{BrokerConfig, Origin};
use dohle_base::error::ErrorCode;
use dohle_base::memory::Cache as _;
use dohle_base::state_machine::Tick;
use dohle_base::types::{AppendOrigin, LeaderEpoch, Offset, PartitionId, TimestampMs};
use dohle_controller::security_changes::SecurityCommand;
use dohle_controller::{Command, PartitionState};
use dohle_node::testing::node;
use dohle_partition_driver::partition::Partition;
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::BatchBuilder;
use dohle_security::acl::Acl;
use dohle_security::{Operation, ResourceType};

const VERSION: i16 = 11;
/// A test that waits this long has failed.
const FOREVER_MS: i32 = 600_000;

struct Consumer {
    ctx: RequestContext,
    request: FetchRequest,
}

fn append(partition: &Arc<Partition>, bytes: usize) {
    let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None);
    batch.append(TimestampMs(1), None, Some(&vec![0; bytes]), &[]);
    partition
        .append(&batch.build(), AppendOrigin::Client, false, TimestampMs(1))
        .unwrap();
}

impl Consumer {
    /// Opens a session at the end of the topics `a` and `b`, which have one record each.
    async fn idle() -> (Self, [Arc<Partition>; 2]) {
        let mut config = BrokerConfig::default();
        for (name, value) in [
            ("log.durable.acks", "false"),
            (
                "authorizer.class.name",
                "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            ),
            ("allow.everyone.if.no.acl.found", "true"),
        ] {
            config.set_static(name, value, Origin::File).unwrap();
        }
        let (node, mut request) = (
            node(config).await,
            FetchRequest::default().with_session_epoch(0),
        );
        for name in ["a", "b"] {
            make_topic(&node, name).await;
            let partition = FetchPartition::default()
                .with_fetch_offset(1)
                .with_partition_max_bytes(1 << 20);
            let topic =
                FetchTopic::default().with_topic(TopicName(StrBytes::from_static_str(name)));
            request.topics.push(topic.with_partitions(vec![partition]));
        }
        let partitions =
            ["a", "b"].map(|name| node.partition_by_name(name, PartitionId(0)).unwrap());
        partitions.iter().for_each(|partition| append(partition, 1));
        let mut consumer = Self {
            ctx: context(&node, VERSION),
            request,
        };
        assert_eq!(consumer.fetch(0, 1).await.responses.len(), 2);
        assert_eq!(consumer.fetch(0, 1).await.responses.len(), 0);
        (consumer, partitions)
    }

    async fn fetch(&mut self, max_wait_ms: i32, min_bytes: i32) -> FetchResponse {
        let (mut body, mut frame) = (BytesMut::new(), BytesMut::new());
        (self.request.max_wait_ms, self.request.min_bytes) = (max_wait_ms, min_bytes);
        self.request.encode(&mut body, VERSION).unwrap();
        let response = tokio::time::timeout(
            Duration::from_secs(60),
            fetch::handle(self.ctx.clone(), body.freeze()),
        );
        for part in &response.await.unwrap().unwrap().unwrap().parts {
            match part {
                ResponsePart::Bytes(bytes) => frame.extend_from_slice(bytes),
                ResponsePart::File(range) => frame.resize(frame.len() + range.len, 0),
            }
        }
        frame.advance(8);
        let response = FetchResponse::decode(&mut frame, VERSION).unwrap();
        self.request.topics.clear();
        self.request.session_id = response.session_id;
        self.request.session_epoch += 1;
        response
    }

    /// The only partition in the next response.
    async fn change(&mut self) -> PartitionData {
        let mut topics = self.fetch(0, 1).await.responses;
        assert_eq!(topics.len(), 1, "{topics:?}");
        topics[0].partitions.remove(0)
    }
}

async fn is_waiting(fetch: impl Future) -> bool {
    tokio::time::timeout(Duration::from_millis(5), fetch)
        .await
        .is_err()
}

#[tokio::test]
async fn a_fetch_waits_for_min_bytes_across_idle_partitions() {
    for isolation_level in [0, 1] {
        let (mut consumer, [a, b]) = Consumer::idle().await;
        consumer.request.isolation_level = isolation_level;
        let mut fetch = pin!(consumer.fetch(FOREVER_MS, 3_000));
        for partition in [&a, &b, &a] {
            assert!(is_waiting(&mut fetch).await);
            append(partition, 1_000);
        }
        assert_eq!(fetch.await.responses.len(), 2);
    }
}

#[tokio::test]
async fn a_fetch_does_not_touch_an_idle_partition() {
    let (mut consumer, [a, b]) = Consumer::idle().await;
    let ((locked, is_locked), (release, is_released)) =
        (std::sync::mpsc::channel(), std::sync::mpsc::channel());
    let holder = std::thread::spawn(move || {
        a.with_log(|_| {
            locked.send(()).unwrap();
            is_released.recv_timeout(Duration::from_secs(30))
        })
    });
    is_locked.recv().unwrap();
    append(&b, 1);
    assert_eq!(consumer.change().await.high_watermark, 2);
    release.send(()).unwrap();
    holder.join().unwrap().unwrap();
}

#[tokio::test]
async fn a_new_log_start_and_a_closed_log_are_reported() {
    let (mut consumer, [a, _]) = Consumer::idle().await;
    a.with_log(|log| log.delete_records_before(Offset(1)))
        .unwrap();
    assert_eq!(consumer.change().await.log_start_offset, 1);
    let mut fetch = pin!(consumer.fetch(FOREVER_MS, 1));
    assert!(is_waiting(&mut fetch).await);
    a.close(ErrorCode::KafkaStorageError);
    assert_eq!(
        fetch.await.responses[0].partitions[0].error_code,
        ErrorCode::KafkaStorageError.code()
    );
}

#[tokio::test]
async fn a_revoked_permission_is_reported() {
    let (mut consumer, _) = Consumer::idle().await;
    let denial = Acl::deny("User:*", Operation::Read, ResourceType::Topic, "a");
    let command = Command::Security(SecurityCommand::CreateAcls(vec![denial]));
    consumer.ctx.node.submit(command).await.unwrap();
    assert_eq!(
        consumer.change().await.error_code,
        ErrorCode::TopicAuthorizationFailed.code()
    );
}

#[tokio::test]
async fn a_leader_without_a_lease_does_not_omit_a_partition() {
    let (mut consumer, [a, _]) = Consumer::idle().await;
    let node = Arc::clone(&consumer.ctx.node);
    let state = PartitionState::new([1, 2].into(), [1, 2].into(), node.id, LeaderEpoch(0));
    a.on_metadata(&state, node.id, node.partitions.isr_changes());
    assert_eq!(consumer.fetch(0, 1).await.responses.len(), 0);
    node.partitions.isr_changes().lease().set(Tick(0));
    assert_eq!(
        consumer.change().await.error_code,
        ErrorCode::NotLeaderOrFollower.code()
    );
}

#[tokio::test]
async fn a_memory_shortage_evicts_the_session() {
    let (mut consumer, _) = Consumer::idle().await;
    consumer.ctx.node.shrink(1);
    assert_eq!(
        consumer.fetch(0, 1).await.error_code,
        ErrorCode::FetchSessionIdNotFound.code()
    );
}

#[tokio::test]
async fn abandoned_sessions_make_room_for_another_application() {
    let (mut consumer, _) = Consumer::idle().await;
    *consumer.ctx.node.fetch_sessions.lock() =
        dohle_partition_logic::fetch_session::SessionCache::new(10);
    let mut gets_session = async |client_id: &str| {
        let topic = FetchTopic::default()
            .with_topic(TopicName(StrBytes::from_static_str("a")))
            .with_partitions(vec![FetchPartition::default().with_fetch_offset(1)]);
        consumer.ctx.client_id = Some(client_id.into());
        consumer.request = FetchRequest::default()
            .with_session_epoch(0)
            .with_topics(vec![topic]);
        consumer.fetch(0, 1).await.session_id != 0
    };
    for job in 0..12 {
        assert_eq!(gets_session(&format!("consumer-job-{job}")).await, job < 10);
    }
    assert!(gets_session("shop").await);
}
