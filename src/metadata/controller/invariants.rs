//! The invariants of the controller's decisions, which are asserted before any record is proposed.
//!
//! Only a bug in a decision can violate them. Replay asserts nothing, because a stored record would then stop every node at every start.

use crate::command::Reply;
use crate::decide::Decision;
use crate::image::MetadataImage;
use crate::image::topic_image::PartitionState;
use crate::records::{PartitionChangeRecord, Record};
use dohle_base::types::NodeId;

/// Checks new partitions and blocks of producer ids.
pub(crate) fn check_decision(image: &MetadataImage, decision: &Decision) {
    let mut next_producer_id = image.next_producer_id();
    for record in &decision.records {
        if let Record::Partition(new) = record {
            assert!(
                is_consistent(new.leader, &new.isr, &new.replicas),
                "a new partition's leader is outside its ISR, or its ISR is outside its replicas: {new:?}"
            );
        } else if let Record::ProducerIds(ids) = record {
            next_producer_id = ids.next_producer_id;
        }
    }
    if let Reply::ProducerIds(Ok(block)) = &decision.reply {
        let end = block.first.0.saturating_add(i64::from(block.len));
        assert!(
            block.first >= image.next_producer_id() && end <= next_producer_id.0,
            "a block of producer ids overlaps an earlier or a later block: {block:?}"
        );
    }
}

/// Checks the result of `PartitionChange`, which decides elections, changes of the ISR and reassignments.
pub(crate) fn check_partition_change(before: &PartitionState, change: &PartitionChangeRecord) {
    // Stored or imported metadata may be inconsistent already, and a change need not repair it.
    if !is_subset(&before.isr, &before.replicas) {
        return;
    }
    let leader = change.leader.unwrap_or(before.leader);
    let isr = change.isr.as_ref().unwrap_or(&before.isr);
    let elr = change.elr.as_ref().unwrap_or(before.elr());
    let replicas = change.replicas.as_ref().unwrap_or(&before.replicas);
    assert!(
        is_consistent(leader, isr, replicas),
        "a partition's leader is outside its ISR, or its ISR is outside its replicas: {before:?} with {change:?}"
    );
    assert!(
        is_subset(elr, replicas) && !elr.iter().any(|node| isr.contains(node)),
        "a partition's ELR is outside its replicas, or overlaps its ISR: {before:?} with {change:?}"
    );
}

fn is_consistent(leader: NodeId, isr: &[NodeId], replicas: &[NodeId]) -> bool {
    (leader == NodeId::NONE || isr.contains(&leader)) && is_subset(isr, replicas)
}

fn is_subset(part: &[NodeId], whole: &[NodeId]) -> bool {
    part.iter().all(|node| whole.contains(node))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::ProducerIdBlock;
    use dohle_base::types::{LeaderEpoch, PartitionId, ProducerId, TopicId};

    /// Checks a change of a partition with the replicas 1 and 2, whose ISR is only `leader`.
    fn check(leader: i32, edit: impl FnOnce(&mut PartitionChangeRecord)) {
        let isr = [leader].into();
        let before = PartitionState::new([1, 2].into(), isr, NodeId(leader), LeaderEpoch(0));
        let mut change = PartitionChangeRecord::new(TopicId::ZERO, PartitionId(0));
        edit(&mut change);
        check_partition_change(&before, &change);
    }

    #[test]
    #[should_panic(expected = "leader is outside its ISR")]
    fn leader_is_in_the_isr() {
        check(1, |change| change.leader = Some(NodeId(2)));
    }

    #[test]
    #[should_panic(expected = "ISR is outside its replicas")]
    fn isr_has_only_replicas() {
        check(1, |change| change.isr = Some([1, 3].into()));
    }

    #[test]
    #[should_panic(expected = "overlaps its ISR")]
    fn elr_has_no_in_sync_replica() {
        check(1, |change| change.elr = Some([1].into()));
    }

    #[test]
    fn inconsistent_stored_partition_does_not_stop_the_controller() {
        check(3, |change| change.recovering = Some(false));
    }

    #[test]
    #[should_panic(expected = "producer ids overlaps")]
    fn block_of_producer_ids_needs_a_record() {
        let block = ProducerIdBlock {
            first: ProducerId(0),
            len: 1000,
        };
        let decision = Decision {
            records: Vec::new(),
            reply: Reply::ProducerIds(Ok(block)),
        };
        check_decision(&MetadataImage::default(), &decision);
    }
}
