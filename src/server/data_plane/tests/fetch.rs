//! Tests which clients' fetches are paced.

use bytes::BytesMut;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{FetchRequest, TopicName};
use kafka_protocol::protocol::{Encodable, StrBytes};

use super::produce::produce_records;
use crate::RequestContext;
use crate::records::fetch;
use crate::testing::{context, make_topic};
use dohle_base::config::{BrokerConfig, Origin};
use dohle_base::state_machine::Tick;
use dohle_base::types::{Offset, TimestampMs};
use dohle_host::clock::testing::SIMULATED;
use dohle_node::testing::node;
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::BatchBuilder;

const VERSION: i16 = 11;

/// The size of the response to a 1 MiB fetch at simulated time `at`.
async fn fetched(ctx: &RequestContext, at: u64, min_bytes: i32) -> usize {
    SIMULATED.set(Some(Tick(at)));
    let partition = FetchPartition::default().with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default()
        .with_topic(TopicName(StrBytes::from_static_str("t")))
        .with_partitions(vec![partition]);
    let request = FetchRequest::default()
        .with_min_bytes(min_bytes)
        .with_session_epoch(-1)
        .with_topics(vec![topic]);
    let mut body = BytesMut::new();
    request.encode(&mut body, VERSION).unwrap();
    let response = fetch::handle(ctx.clone(), body.freeze()).await;
    SIMULATED.set(None);
    response.unwrap().unwrap().len()
}

#[tokio::test]
async fn only_the_connection_that_has_paused_gets_smaller_replies() {
    const FULL: usize = 1_000_000;
    let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None);
    for _ in 0..1_000 {
        batch.append(TimestampMs(1), None, Some(&[0; 20]), &[]);
    }
    let batch = batch.build();
    for (is_on, software, is_paced) in [
        (true, "librdkafka 2.12.1", true),
        (true, "confluent-kafka-dotnet 2.12.0", true),
        (true, "apache-kafka-java 4.3.1", false),
        (true, "", false),
        (false, "librdkafka 2.12.1", false),
    ] {
        let mut config = BrokerConfig::default();
        for (name, value) in [("log.durable.acks", false), ("fetch.pacing.enable", is_on)] {
            config
                .set_static(name, &value.to_string(), Origin::File)
                .unwrap();
        }
        let node = node(config).await;
        make_topic(&node, "t").await;
        for _ in 0..50 {
            let error_code = produce_records(context(&node, 9), ("t", 1), 0, batch.clone()).await;
            assert_eq!(error_code, 0);
        }
        let (ctx, other) = (context(&node, VERSION), context(&node, VERSION));
        for ctx in [&ctx, &other] {
            ctx.activity.speaks(software.to_owned());
        }
        for at in 0..5 {
            assert!(fetched(&ctx, at, 1).await > FULL);
        }
        let after_pause = fetched(&ctx, 1_005, 1).await;
        assert_eq!(
            after_pause < FULL / 3,
            is_paced,
            "{software}: {after_pause}"
        );
        assert!(fetched(&ctx, 1_006, 1 << 20).await > FULL);
        assert!(fetched(&other, 1_007, 1).await > FULL);
    }
}
