//! Delivers transaction markers from the coordinators to the partition leaders.
//!
//! One task per coordinator shard waits for markers and batches them by broker. Failed writes are reported to the shard, which issues the
//! markers again. A partition that is no longer in the committed metadata needs no marker.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::watch;

use super::coordinator::shards::Shard;
use crate::node::Node;
use crate::peers::broker_connection::Asks;
use dohle_base::error::ErrorCode;
use dohle_base::types::{AppendOrigin, NodeId, ProducerId, TopicPartition};
use dohle_controller::image::MetadataImage;
use dohle_controller::topics::CONSUMER_OFFSETS;
use dohle_group::coordinator::TransactionEnd;
use dohle_protocol::end_txn_marker::EndTxnMarker;
use dohle_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use dohle_protocol::messages::{StrBytes, WriteTxnMarkersRequest};
use dohle_txn::TxnCoordinator;
use dohle_txn::command::{Answer, Marker, Request, WrittenMarker};

/// Serves the shards that begin, until the node stops.
pub async fn run(node: Arc<Node>, mut shutdown: watch::Receiver<bool>) {
    let Some(mut begun) = node.transactions.begun() else {
        return;
    };
    loop {
        tokio::select! {
            shard = begun.recv() => match shard {
                Some(shard) => drop(tokio::spawn(serve(Arc::clone(&node), shard))),
                None => return,
            },
            _ = shutdown.wait_for(|stops| *stops) => return,
        }
    }
}

async fn serve(node: Arc<Node>, shard: Arc<Shard<TxnCoordinator>>) {
    // An unloaded shard answers with an error.
    while let Ok(Answer::Markers(markers)) = shard.request(Request::TakeMarkers).await {
        for (leader, markers) in by_leader(&node.metadata(), &markers) {
            let (node, shard) = (Arc::clone(&node), Arc::clone(&shard));
            tokio::spawn(async move {
                let written = match leader {
                    Some(leader) => send(&node, leader, markers).await,
                    None => markers
                        .iter()
                        .map(|one| all(one, ErrorCode::None))
                        .collect(),
                };
                // When the shard is gone the next one writes them again.
                let _ = shard.request(Request::MarkersWritten(written)).await;
            });
        }
    }
}

/// The markers that each broker is to write; without a leader, those that nobody needs any more.
fn by_leader(image: &MetadataImage, markers: &[Marker]) -> BTreeMap<Option<NodeId>, Vec<Marker>> {
    let mut by_leader: BTreeMap<Option<NodeId>, Vec<Marker>> = BTreeMap::new();
    for marker in markers {
        let mut partitions: BTreeMap<Option<NodeId>, BTreeSet<TopicPartition>> = BTreeMap::new();
        for partition in &marker.partitions {
            let known = image.partition(&partition.topic, partition.partition);
            let leader = known.map(|state| state.leader);
            partitions
                .entry(leader)
                .or_default()
                .insert(partition.clone());
        }
        for (leader, partitions) in partitions {
            let marker = Marker {
                partitions,
                ..marker.clone()
            };
            by_leader.entry(leader).or_default().push(marker);
        }
    }
    by_leader
}

fn all(marker: &Marker, error: ErrorCode) -> WrittenMarker {
    let partitions = marker.partitions.iter();
    WrittenMarker {
        transaction: marker.transaction.clone(),
        coordinator_epoch: marker.coordinator_epoch,
        partitions: partitions
            .map(|partition| (partition.clone(), error))
            .collect(),
    }
}

async fn send(node: &Node, leader: NodeId, markers: Vec<Marker>) -> Vec<WrittenMarker> {
    if leader != node.id {
        return send_to(node, leader, &markers).await;
    }
    let written = markers.into_iter().map(async |marker| WrittenMarker {
        coordinator_epoch: marker.coordinator_epoch,
        partitions: write(node, end_of(&marker), &marker.partitions).await,
        transaction: marker.transaction,
    });
    join_all(written).await
}

impl Asks for WriteTxnMarkersRequest {
    const VERSION: i16 = 2;
}

async fn send_to(node: &Node, leader: NodeId, markers: &[Marker]) -> Vec<WrittenMarker> {
    let request = WriteTxnMarkersRequest {
        markers: markers.iter().map(asked).collect(),
        ..WriteTxnMarkersRequest::default()
    };
    let answer = match node.ask_broker(leader, &request).await {
        Ok(answer) => answer,
        Err(error) => {
            dohle_base::debug!(leader = leader.0, %error, "failed to send transaction markers; retrying");
            let failed = markers.iter();
            return failed
                .map(|marker| all(marker, ErrorCode::NetworkException))
                .collect();
        }
    };
    let mut errors = BTreeMap::new();
    for result in &answer.markers {
        for topic in &result.topics {
            for found in &topic.partitions {
                let key = (
                    result.producer_id.0,
                    topic.name.as_str(),
                    found.partition_index,
                );
                errors.entry(key).or_insert(found.error_code);
            }
        }
    }
    let error_of = |producer: ProducerId, name: &TopicPartition| {
        let code = errors
            .get(&(producer.0, &*name.topic, name.partition.0))
            .copied()?;
        ErrorCode::from_code(code)
    };
    let written = markers.iter().map(|marker| {
        let partitions = marker.partitions.iter().map(|partition| {
            let error = error_of(marker.transaction.producer_id, partition);
            (
                partition.clone(),
                error.unwrap_or(ErrorCode::UnknownServerError),
            )
        });
        WrittenMarker {
            transaction: marker.transaction.clone(),
            coordinator_epoch: marker.coordinator_epoch,
            partitions: partitions.collect(),
        }
    });
    written.collect()
}

fn asked(marker: &Marker) -> WritableTxnMarker {
    let mut topics: Vec<WritableTxnMarkerTopic> = Vec::new();
    for TopicPartition { topic, partition } in &marker.partitions {
        match topics.last_mut() {
            Some(last) if **last.name == **topic => last.partition_indexes.push(partition.0),
            _ => topics.push(WritableTxnMarkerTopic {
                name: StrBytes::from_string(topic.to_string()).into(),
                partition_indexes: vec![partition.0],
                ..WritableTxnMarkerTopic::default()
            }),
        }
    }
    WritableTxnMarker {
        producer_id: marker.transaction.producer_id.0.into(),
        producer_epoch: marker.transaction.epoch.0,
        transaction_result: marker.committed,
        topics,
        coordinator_epoch: marker.coordinator_epoch,
        transaction_version: i8::try_from(marker.transaction_version).unwrap_or(0),
        ..WritableTxnMarker::default()
    }
}

fn end_of(marker: &Marker) -> TransactionEnd {
    TransactionEnd {
        producer_id: marker.transaction.producer_id,
        epoch: marker.transaction.epoch,
        marker: EndTxnMarker {
            committed: marker.committed,
            coordinator_epoch: marker.coordinator_epoch,
        },
        transaction_version: marker.transaction_version,
    }
}

/// Ends a transaction in partitions that are led here; the answer comes when the markers are committed.
pub async fn write(
    node: &Node,
    end: TransactionEnd,
    partitions: &BTreeSet<TopicPartition>,
) -> Vec<(TopicPartition, ErrorCode)> {
    let timeout_ms = u64::try_from(node.config().request_timeout_ms).unwrap_or(0);
    let timeout = Duration::from_millis(timeout_ms);
    let written = partitions.iter().map(async |partition| {
        let written = tokio::time::timeout(timeout, write_one(node, end, partition)).await;
        let error = written.unwrap_or(ErrorCode::RequestTimedOut);
        (partition.clone(), error)
    });
    join_all(written).await
}

async fn write_one(node: &Node, end: TransactionEnd, partition: &TopicPartition) -> ErrorCode {
    let TopicPartition { topic, partition } = partition;
    let Ok(led) = node.partitions.by_name(topic, *partition) else {
        return ErrorCode::UnknownTopicOrPartition;
    };
    if &**topic == CONSUMER_OFFSETS {
        // Offsets are pending in their groups' coordinator, too.
        return node.groups.end_transaction(*partition, end).await;
    }
    let now = node.now();
    let batch = end.marker.to_batch(end.producer_id, end.epoch, now);
    let origin = AppendOrigin::Marker {
        transaction_version: end.transaction_version,
    };
    match led.append(&batch, origin, true, now) {
        Err(error) => error.code(),
        Ok(appended) => match appended.commit {
            None => ErrorCode::None,
            Some(commit) => match commit.await {
                Ok(outcome) => outcome.err().unwrap_or(ErrorCode::None),
                Err(_) => ErrorCode::NotLeaderOrFollower,
            },
        },
    }
}
