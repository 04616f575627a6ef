//! Reports which replicas cannot leave a draining broker, and why.

use super::Plan;
use crate::image::MetadataImage;
use dohle_base::types::{NodeId, PartitionId, TopicId};

#[doc(hidden)]
pub use self::DrainBlockers as Staying;

/// Replicas of one broker that cannot move, in topic order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DrainBlockers {
    /// All other brokers have one, or take none.
    pub nowhere: Vec<(TopicId, PartitionId)>,
    /// Nobody leads the partition: there is nothing to copy from.
    pub leaderless: Vec<(TopicId, PartitionId)>,
}

pub fn staying(image: &MetadataImage, plan: &Plan, broker: NodeId) -> DrainBlockers {
    let mut staying = DrainBlockers::default();
    for topic in image.topics() {
        for (partition, state) in topic.partitions() {
            if !state.replicas.contains(&broker) {
                continue;
            }
            if state.leader == NodeId::NONE {
                staying.leaderless.push((topic.id, partition));
            } else if plan.stuck.contains(&(broker, topic.id, partition)) {
                staying.nowhere.push((topic.id, partition));
            }
        }
    }
    staying
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::balance::{Scope, plan};
    use crate::records::{PartitionChangeRecord, Record};
    use crate::testing::{cluster_of, commit, make, topic};

    #[test]
    fn a_replica_stays_for_want_of_a_place_or_of_a_leader() {
        let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
        make(&mut image, vec![topic("all", 2, 3), topic("some", 3, 2)]);
        let id = |name: &str| image.topic(name).unwrap().id;
        let (all, some) = (id("all"), id("some"));
        let mut lost = PartitionChangeRecord::new(all, PartitionId(1));
        lost.leader = Some(NodeId::NONE);
        commit(&mut image, &[Record::PartitionChange(lost)]);
        let plan = plan(&image, &[NodeId(2)].into(), Scope::Leaving, &|_, _| 0);
        let found = staying(&image, &plan, NodeId(2));
        assert_eq!(found.nowhere, [(all, PartitionId(0))]);
        assert_eq!(found.leaderless, [(all, PartitionId(1))]);
        assert!(plan.moves.iter().all(|one| one.topic_id == some));
        assert_eq!(staying(&image, &plan, NodeId(1)).nowhere, []);
    }
}
