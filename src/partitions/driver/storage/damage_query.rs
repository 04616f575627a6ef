//! Queries another broker for its damaged replicas, in a tagged field of DescribeCluster.

use bytes::Bytes;

use crate::partition::Partition;
use dohle_explain::damage::{DamagedReplica, TAG};
use dohle_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};

pub(crate) fn damage_request() -> DescribeClusterRequest {
    DescribeClusterRequest::default().with_unknown_tagged_field(TAG, Bytes::new())
}

pub(crate) fn damage_in(response: &DescribeClusterResponse) -> Option<Vec<DamagedReplica>> {
    serde_json::from_slice(response.unknown_tagged_fields.get(&TAG)?).ok()
}

/// Whether a broker that reports `damaged` has all records of its replica of `partition`.
pub(crate) fn is_intact(damaged: &[DamagedReplica], partition: &Partition) -> bool {
    let (topic, index) = (&*partition.topic, partition.index.0);
    !(damaged.iter()).any(|own| own.topic == topic && own.partition == index && own.lacks_records())
}
