//! Damaged records of a link's topics that this cluster cannot repair. The source cluster may have the only good copy of them.

use crate::status::{LinkStatus, WARNING};
use dohle_base::cold::join_all;
use dohle_controller::links::MirrorState;
use dohle_explain::damage::{DamagedReplica, RepairState};
use dohle_node::Node;

/// The damaged replicas of linked topics for which no good copy is known. Brokers that do not respond are skipped.
pub(super) async fn unrepaired(node: &Node) -> Vec<DamagedReplica> {
    let image = node.metadata();
    let mut queries = Vec::new();
    if image.links().links().next().is_some() {
        for broker in image.brokers().filter(|broker| broker.is_active()) {
            queries.push(node.replicas.damage_on(broker.id));
        }
    }
    let reports = join_all(queries).await.into_iter().flatten().flatten();
    reports
        .filter(|replica| lacks_records(replica) && image.links().topic(&replica.topic).is_some())
        .collect()
}

fn lacks_records(replica: &DamagedReplica) -> bool {
    matches!(replica.state, RepairState::NoCopy | RepairState::Waiting(_))
        && replica.lacks_records()
}

/// Whether deleting the topic makes the link copy it again.
pub(super) fn is_mirror(node: &Node, topic: &str) -> bool {
    let image = node.metadata();
    let linked = image.links().topic(topic);
    linked.is_some_and(|linked| linked.state != MirrorState::Own)
}

/// Adds a warning to each damaged topic.
pub(super) fn add_warnings(node: &Node, damaged: &[DamagedReplica], links: &mut [LinkStatus]) {
    for topic in links.iter_mut().flat_map(|link| &mut link.topics) {
        for replica in damaged.iter().filter(|replica| replica.topic == topic.name) {
            let text = warning(replica, is_mirror(node, &replica.topic));
            topic.troubles.push(text);
        }
    }
}

fn warning(replica: &DamagedReplica, is_mirror: bool) -> String {
    let next = match is_mirror {
        true => "Before the promotion, you can delete the mirror topic to copy it again",
        false => "Keep the source cluster until you have recovered them",
    };
    format!(
        "{WARNING}{}-{}: records are damaged on broker {}, and {}. The source cluster may still have these records. {next}",
        replica.topic, replica.partition, replica.broker, replica.state
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_explain::damage::DamagedFile;

    fn replica(state: RepairState, offsets: &str) -> DamagedReplica {
        let file = DamagedFile {
            path: "t-0/0.log".to_owned(),
            offsets: offsets.parse().ok(),
        };
        DamagedReplica {
            broker: 1,
            topic: "t".to_owned(),
            partition: 0,
            state,
            files: vec![file],
            alternatives: Vec::new(),
        }
    }

    #[test]
    fn only_records_without_a_known_copy_are_reported() {
        assert!(lacks_records(&replica(RepairState::NoCopy, "3-9")));
        assert!(lacks_records(&replica(RepairState::Waiting(vec![2]), "3")));
        assert!(!lacks_records(&replica(RepairState::Repairing, "3-9")));
        assert!(!lacks_records(&replica(RepairState::NoCopy, "")));
    }

    #[test]
    fn deleting_a_promoted_topic_is_never_advised() {
        let damaged = replica(RepairState::NoCopy, "3-9");
        assert!(warning(&damaged, true).contains("delete"));
        assert!(!warning(&damaged, false).contains("delete"));
    }
}
