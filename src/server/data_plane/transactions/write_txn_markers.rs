//! WriteTxnMarkers (27), versions 1–2: a transaction coordinator writes commit or abort markers to partitions that this broker leads
//! (KIP-98).
//!
//! v1 is flexible; v2 adds the `transaction.version` used to validate the marker (KIP-1228). `kafka-transactions abort` also sends this
//! request.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use crate::codec::serve_message;
use crate::{RequestContext, ServedRequest};
use dohle_base::error::ErrorCode;
use dohle_base::types::{PartitionId, ProducerEpoch, ProducerId, TopicPartition};
use dohle_coordinator_driver::txn_markers;
use dohle_coordinator_driver::txn_partitions::by_partition;
use dohle_group::coordinator::TransactionEnd;
use dohle_protocol::end_txn_marker::EndTxnMarker;
use dohle_protocol::messages::write_txn_markers_request::WritableTxnMarker;
use dohle_protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use dohle_protocol::messages::{WriteTxnMarkersRequest, WriteTxnMarkersResponse};
use dohle_security::authorizer::CLUSTER;
use dohle_security::{Operation, ResourceType};

pub fn start(ctx: RequestContext, body: Bytes) -> ServedRequest {
    serve_message(ctx, body, handle)
}

pub async fn handle(
    ctx: RequestContext,
    request: WriteTxnMarkersRequest,
) -> WriteTxnMarkersResponse {
    let is_allowed = ctx.may(Operation::Alter, ResourceType::Cluster, CLUSTER)
        || ctx.authorize(Operation::ClusterAction, ResourceType::Cluster, CLUSTER);
    let mut partitions: Vec<_> = request.markers.iter().map(partitions_of).collect();
    for marked in &mut partitions {
        marked.retain(|partition| ctx.authorize_marker(&partition.topic));
    }
    let ends: Vec<_> = request
        .markers
        .iter()
        .map(end_of)
        .zip(&partitions)
        .collect();
    let written = match is_allowed {
        true => txn_markers::write(&ctx.node.txn_context, &ends).await,
        false => vec![Vec::new(); ends.len()],
    };
    for (partition, _) in written
        .iter()
        .flatten()
        .filter(|(_, error)| *error == ErrorCode::NotLeaderOrFollower)
    {
        if let Some(topic) = ctx.node.metadata().topic(&partition.topic) {
            ctx.require_real_leader(topic.id, partition.partition);
        }
    }
    let markers = request.markers.iter().zip(&written);
    WriteTxnMarkersResponse {
        markers: markers
            .map(|(marker, written)| result_of(marker, written))
            .collect(),
        ..WriteTxnMarkersResponse::default()
    }
}

fn partitions_of(marker: &WritableTxnMarker) -> BTreeSet<TopicPartition> {
    let mut partitions = BTreeSet::new();
    for topic in &marker.topics {
        let name: Arc<str> = topic.name.as_str().into();
        partitions.extend(topic.partition_indexes.iter().map(|index| TopicPartition {
            topic: Arc::clone(&name),
            partition: PartitionId(*index),
        }));
    }
    partitions
}

fn end_of(marker: &WritableTxnMarker) -> TransactionEnd {
    TransactionEnd {
        producer_id: ProducerId(marker.producer_id.0),
        epoch: ProducerEpoch(marker.producer_epoch),
        marker: EndTxnMarker {
            committed: marker.transaction_result,
            coordinator_epoch: marker.coordinator_epoch,
        },
        transaction_version: i16::from(marker.transaction_version),
    }
}

/// Builds the result for one marker. A partition that is missing from `written` was not authorized.
fn result_of(
    marker: &WritableTxnMarker,
    written: &[(TopicPartition, ErrorCode)],
) -> WritableTxnMarkerResult {
    let written = by_partition(written);
    let topics = marker.topics.iter().map(|topic| {
        let partitions = topic.partition_indexes.iter().map(|index| {
            let error = written.get(&(topic.name.as_str(), *index)).copied();
            let error = error.unwrap_or(ErrorCode::ClusterAuthorizationFailed);
            WritableTxnMarkerPartitionResult {
                partition_index: *index,
                error_code: error.code(),
                ..WritableTxnMarkerPartitionResult::default()
            }
        });
        WritableTxnMarkerTopicResult {
            name: topic.name.clone(),
            partitions: partitions.collect(),
            ..WritableTxnMarkerTopicResult::default()
        }
    });
    WritableTxnMarkerResult {
        producer_id: marker.producer_id,
        topics: topics.collect(),
        ..WritableTxnMarkerResult::default()
    }
}
