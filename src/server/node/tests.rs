//! Tests of the coordinators that need a whole node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::runtime::{Builder, Runtime};

use crate::Node;
use dohle_base::config::BrokerConfig;
use dohle_base::config::broker::Origin;
use dohle_base::error::ErrorCode;
use dohle_base::types::{PartitionId, ProducerEpoch, ProducerId, TopicPartition};
use dohle_controller::Command;
use dohle_controller::command::CreatableTopic;
use dohle_coordinator_driver::txn_markers;
use dohle_group::coordinator::TransactionEnd;
use dohle_protocol::end_txn_marker::EndTxnMarker;

const PARTITIONS: i32 = 300;

async fn node_with_topic() -> Arc<Node> {
    let mut config = BrokerConfig::default();
    let relaxed = config.set_static("log.durable.acks", "false", Origin::File);
    relaxed.unwrap();
    let node = crate::testing::node(config).await;
    let topic = CreatableTopic {
        num_partitions: PARTITIONS,
        ..CreatableTopic::with_defaults("t")
    };
    let create = Command::create_topics(vec![topic]);
    node.submit(create).await.unwrap();
    node
}

fn commit_of(producer_id: usize) -> TransactionEnd {
    TransactionEnd {
        producer_id: ProducerId(producer_id as i64),
        epoch: ProducerEpoch(0),
        marker: EndTxnMarker {
            committed: true,
            coordinator_epoch: 0,
        },
        transaction_version: 1,
    }
}

/// Commits one transaction per set of partitions, on a runtime with one worker thread. Returns how many other threads took over that worker's tasks.
fn handoffs(node: &Arc<Node>, sets: Vec<BTreeSet<TopicPartition>>) -> usize {
    let threads = Arc::new(AtomicUsize::new(0));
    let (started, node) = (Arc::clone(&threads), Arc::clone(node));
    let runtime = Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .on_thread_start(move || {
            started.fetch_add(1, Ordering::SeqCst);
        })
        .build()
        .unwrap();
    let task = runtime.spawn(async move {
        let ends: Vec<_> = (0..sets.len()).map(commit_of).zip(&sets).collect();
        let result = |name: &TopicPartition| match name.partition.0 < PARTITIONS {
            true => (name.clone(), ErrorCode::None),
            false => (name.clone(), ErrorCode::UnknownTopicOrPartition),
        };
        let expected: Vec<Vec<_>> = sets
            .iter()
            .map(|set| set.iter().map(result).collect())
            .collect();
        assert_eq!(txn_markers::write(&node.txn_context, &ends).await, expected);
    });
    runtime.block_on(task).unwrap();
    drop(runtime);
    threads.load(Ordering::SeqCst) - 1
}

#[test]
fn many_markers_are_appended_off_the_connection_thread() {
    let runtime = Runtime::new().unwrap();
    let node = runtime.block_on(node_with_topic());
    // The last partition does not exist.
    let all = (0..=PARTITIONS).map(|index| TopicPartition {
        topic: "t".into(),
        partition: PartitionId(index),
    });
    assert_eq!(handoffs(&node, vec![all.clone().collect()]), 1);
    let one_each = all.clone().map(|name| BTreeSet::from([name]));
    assert_eq!(handoffs(&node, one_each.collect()), 1);
    assert_eq!(handoffs(&node, vec![all.take(10).collect()]), 0);
}
