//! A follower that gains a partition changes its fetch session on the connection that it has, and does not wait for its fetch to time out. A follower
//! whose log is detached continues to replicate its other partitions.

use std::time::{Duration, Instant};

use dohle::Embedded;
use dohle_base::types::{AppendOrigin, Offset, PartitionId};
use dohle_broker::Broker;
use dohle_controller::command::CreatableTopic;
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::BatchBuilder;
use tokio::time::timeout;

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
    // The controller connects once, for load reports, and each other broker may still probe the address. Followers that reconnect would add ten connections.
    let added = accepted_connections(brokers[0]).await - before;
    assert!(added <= 3, "{added} new connections");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_detached_log_on_a_follower_delays_only_its_own_partition() {
    const PARTITIONS: i32 = 24;
    let cluster = Embedded::builder()
        .brokers(2)
        .set("num.partitions", PARTITIONS)
        .set("default.replication.factor", 2)
        .set("replica.lag.time.max.ms", 120_000)
        .set("broker.session.timeout.ms", 120_000)
        .start()
        .unwrap();
    let [first, second] = [1, 2].map(|id| cluster.broker(id).unwrap());
    crate::create_topics(first, vec![CreatableTopic::with_defaults("t")]).await;
    let (leader, follower) = (&first.node, &second.node);
    for node in [leader, follower] {
        let has_topic = node.current_metadata_with(|image| image.topic("t").is_some(), FETCH_WAIT);
        has_topic.await.unwrap();
    }
    let is_led =
        |index: &PartitionId| leader.metadata().partition("t", *index).unwrap().leader.0 == 1;
    let led: Vec<_> = (0..PARTITIONS).map(PartitionId).filter(is_led).collect();
    let write = |index: &PartitionId| {
        let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None);
        batch.append(leader.now(), None, Some(b"value"), &[]);
        let partition = leader.partition_by_name("t", *index).unwrap();
        let appended = partition.append(&batch.build(), AppendOrigin::Client, true, leader.now());
        let commit = timeout(FETCH_WAIT, appended.unwrap().commit.unwrap());
        async {
            commit
                .await
                .expect("the write is committed")
                .unwrap()
                .unwrap()
        }
    };
    for index in &led {
        write(index).await;
    }

    let replica = follower.partition_by_name("t", led[0]).unwrap();
    let (detached, receiver) = std::sync::mpsc::sync_channel(0);
    std::thread::spawn(move || replica.with_log(|_| receiver.iter().count()));
    detached.send(()).unwrap();
    let delayed = write(&led[0]);
    for index in &led[1..] {
        write(index).await;
    }
    drop(detached);
    delayed.await;
}
