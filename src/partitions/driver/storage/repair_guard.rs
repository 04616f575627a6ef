//! Rejects a reassignment that would delete the replicas that the remaining replicas need in order to repair their damage.
//!
//! The metadata does not record damage, so the node that receives the request asks the remaining replicas. A reassignment that adds a replica needs
//! no check: it completes only after the new replica has fetched every record, and damaged records are never served.

use std::collections::BTreeSet;
use std::time::Duration;

use super::damage_query::{damage_in, damage_request};
use super::repairs::status::damaged_replicas;
use crate::Replicas;
use dohle_base::cold::{CollectMap, join_all};
use dohle_base::error::ErrorCode;
use dohle_base::types::NodeId;
use dohle_controller::command::{ApiError, Reassignment};
use dohle_controller::image::MetadataImage;
use dohle_explain::damage::{DamagedReplica, RepairState};

/// A broker that does not respond within this time is assumed to have no damage.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

impl Replicas {
    /// One result for each reassignment, in order.
    pub async fn check_repairs(&self, requested: &[Reassignment]) -> Vec<Result<(), ApiError>> {
        let image = self.cluster.metadata();
        let remaining = |partition| remaining_replicas(&image, partition);
        let brokers: BTreeSet<NodeId> = requested
            .iter()
            .filter_map(remaining)
            .flatten()
            .copied()
            .collect_set();
        let reports = brokers.into_iter().map(|broker| self.damage_on(broker));
        let reports = join_all(reports).await;
        let damaged: Vec<DamagedReplica> = reports.into_iter().flatten().flatten().collect();
        let results = requested.iter().map(|partition| {
            remaining(partition).map_or(Ok(()), |replicas| check(partition, replicas, &damaged))
        });
        results.collect()
    }

    /// Returns `None` if the broker is unreachable or rejects the request.
    pub async fn damage_on(&self, broker: NodeId) -> Option<Vec<DamagedReplica>> {
        if broker == self.cluster.id {
            return Some(damaged_replicas(self));
        }
        let request = damage_request();
        let response =
            tokio::time::timeout(RESPONSE_TIMEOUT, self.cluster.call_broker(broker, &request));
        damage_in(&response.await.ok()?.ok()?)
    }
}

/// The target replicas, if the reassignment removes some and adds none.
fn remaining_replicas<'a>(
    image: &MetadataImage,
    requested: &'a Reassignment,
) -> Option<&'a [NodeId]> {
    let current = &image
        .topic(&requested.topic)?
        .partition(requested.partition)?
        .replicas;
    let target = requested.replicas.as_deref()?;
    let only_removes = target.len() < current.len() && target.iter().all(|id| current.contains(id));
    only_removes.then_some(target)
}

/// Fails if every remaining replica lacks records, and another replica may still have them.
fn check(
    requested: &Reassignment,
    remaining: &[NodeId],
    damaged: &[DamagedReplica],
) -> Result<(), ApiError> {
    let (topic, partition) = (&requested.topic, requested.partition.0);
    let report_of = |id: &NodeId| {
        damaged.iter().find(|replica| {
            (replica.broker, &replica.topic, replica.partition) == (id.0, topic, partition)
                && replica.lacks_records()
        })
    };
    let reports: Option<Vec<&DamagedReplica>> = remaining.iter().map(report_of).collect();
    let mut reports = reports.into_iter().flatten();
    let needs_others = |replica: &&DamagedReplica| {
        replica.state != RepairState::NoCopy || !replica.alternatives.is_empty()
    };
    let Some(repairing) = reports.find(needs_others) else {
        return Ok(());
    };
    let reason = format!(
        "Cannot remove replicas of {topic}-{partition}: all remaining replicas are damaged, and {}. Run `dohle explain {topic}-{partition}`, and \
         retry when the damage is repaired or skipped.",
        repairing.state
    );
    Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, reason))
}
