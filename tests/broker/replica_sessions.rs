//! A follower that gains a partition changes its fetch session on the connection that it has, and does not wait for its fetch to time out.

use std::time::{Duration, Instant};

use dohle::Embedded;
use dohle_base::types::{AppendOrigin, Offset, PartitionId};
use dohle_broker::Broker;
use dohle_controller::command::CreatableTopic;
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::BatchBuilder;

use crate::http_rights::ask;

const FETCH_WAIT: Duration = Duration::from_secs(28);

/// Creates a topic with one partition per broker, and commits a record that needs a leased receive buffer to each.
pub(crate) async fn create_and_write(brokers: [&Broker; 3], name: &str) {
    let topics = vec![CreatableTopic::with_defaults(name)];
    crate::create_topics(brokers[0], topics).await;
    for index in (0..3).map(PartitionId) {
        let leader = brokers[0]
            .node
            .metadata()
            .partition(name, index)
            .unwrap()
            .leader;
        let node = &brokers[leader.0 as usize - 1].node;
        node.current_metadata_with(|image| image.topic(name).is_some(), FETCH_WAIT)
            .await
            .unwrap();
        let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None);
        batch.append(node.now(), None, Some(&vec![0; 100_000]), &[]);
        let partition = node.partition_by_name(name, index).unwrap();
        let appended = partition.append(&batch.build(), AppendOrigin::Client, true, node.now());
        appended.unwrap().commit.unwrap().await.unwrap().unwrap();
    }
}

async fn accepted_connections(broker: &Broker) -> u32 {
    let (_, metrics) = ask(broker, "GET /metrics", "", "").await;
    let line = metrics
        .lines()
        .find_map(|line| line.strip_prefix("dohle_connections_accepted_total "));
    line.unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_keeps_its_connection_when_it_gains_partitions() {
    let cluster = Embedded::builder()
        .brokers(3)
        .set("http.listen", "127.0.0.1:0")
        .set("num.partitions", 3)
        .set("default.replication.factor", 3)
        .set("replica.fetch.wait.max.ms", FETCH_WAIT.as_millis())
        .set("broker.session.timeout.ms", 30_000)
        .start()
        .unwrap();
    let brokers = [1, 2, 3].map(|id| cluster.broker(id).unwrap());
    create_and_write(brokers, "first").await;
    let before = accepted_connections(brokers[0]).await;
    for number in 0..5 {
        let started = Instant::now();
        create_and_write(brokers, &format!("new-{number}")).await;
        assert!(started.elapsed() < FETCH_WAIT / 2);
    }
    // The controller connects once, for load reports. Followers that reconnect would add ten connections.
    let added = accepted_connections(brokers[0]).await - before;
    assert!(added <= 1, "{added} new connections");
}
