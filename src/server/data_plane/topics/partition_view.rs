//! A partition as reported by Metadata and DescribeTopicPartitions: which replicas are reachable through the client's listener and
//! are in an online log directory.

use kafka_protocol::messages::BrokerId;

use crate::RequestContext;
use dohle_base::error::ErrorCode;
use dohle_base::types::{LeaderEpoch, NodeId, PartitionId, TopicId};
use dohle_controller::image::MetadataImage;
use dohle_controller::node_list::NodeList;
use dohle_controller::topic_image::PartitionState;
use dohle_partition_logic::admission::Isolated;

/// Whether clients of this listener can reach the broker.
pub(crate) fn is_reachable(image: &MetadataImage, id: NodeId, listener: &str) -> bool {
    image
        .broker(id)
        .is_some_and(|broker| !broker.fenced && broker.endpoint(listener).is_some())
}

pub fn broker_ids(nodes: &NodeList) -> Vec<BrokerId> {
    nodes.iter().map(|node| BrokerId(node.0)).collect()
}

pub fn offline_replicas(
    image: &MetadataImage,
    partition: &PartitionState,
    listener: &str,
) -> Vec<BrokerId> {
    partition
        .replicas
        .iter()
        .filter(|node| {
            !is_reachable(image, **node, listener) || !image.is_in_online_dir(partition, **node)
        })
        .map(|node| BrokerId(node.0))
        .collect()
}

/// The leader, or the reason why clients cannot reach it.
pub fn leader(
    ctx: &RequestContext,
    image: &MetadataImage,
    partition: &PartitionState,
) -> Result<NodeId, ErrorCode> {
    match image.broker(partition.leader) {
        Some(broker) if broker.fenced || ctx.node.has_lost(broker.id) => {
            Err(ErrorCode::LeaderNotAvailable)
        }
        Some(broker) if broker.endpoint(&ctx.listener).is_none() => {
            Err(ErrorCode::ListenerNotFound)
        }
        Some(broker) => Ok(broker.id),
        None => Err(ErrorCode::LeaderNotAvailable),
    }
}

/// Like `leader`, for producers and consumers. An isolated leader does not report itself as the leader, except to consumers while its peers are down, so that
/// they can still read.
pub fn serving_leader(
    ctx: &RequestContext,
    image: &MetadataImage,
    topic_id: TopicId,
    index: PartitionId,
    state: &PartitionState,
    is_producer: bool,
) -> Result<NodeId, ErrorCode> {
    let leader = leader(ctx, image, state)?;
    let isolated =
        (leader == ctx.node.id).then(|| ctx.node.replicas.isolated.get(topic_id, index, state));
    match isolated.flatten() {
        Some(Isolated::CutOff) => Err(ErrorCode::LeaderNotAvailable),
        Some(Isolated::PeersDown) if is_producer => Err(ErrorCode::LeaderNotAvailable),
        _ => Ok(leader),
    }
}

/// The leader and the epoch to show to this client, given the result of `serving_leader`. Only the metadata may pair a leader with an epoch, because
/// a client must see one leader per epoch.
pub fn shown_leader(
    ctx: &RequestContext,
    image: &MetadataImage,
    (topic, state): (TopicId, &PartitionState),
    serving: Option<NodeId>,
) -> (Option<NodeId>, LeaderEpoch) {
    let leader = match serving.and_then(|_| ctx.proxy(image, topic, state)) {
        None => serving,
        // The proxy may have left the ISR, and this broker would not learn of the new epoch.
        Some(_) if !ctx.node.metadata.lease().is_in_contact() => {
            return (serving, LeaderEpoch::UNKNOWN);
        }
        Some(proxy) => (!ctx.node.has_lost(proxy)).then_some(proxy),
    };
    // A leader that this broker hides can return within the epoch.
    match leader.is_none() && state.leader != NodeId::NONE && ctx.activity.keeps_first_leader() {
        true => (None, LeaderEpoch::UNKNOWN),
        false => (leader, state.leader_epoch),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_controller::records::DirectoryId;
    use dohle_controller::testing::{cluster_of, fence, lies_in, partition_of};

    #[tokio::test]
    async fn a_hidden_leader_has_no_epoch_for_clients_that_would_not_accept_its_return() {
        let node = dohle_node::testing::node(Default::default()).await;
        let (ctx, state) = (
            crate::testing::context(&node, 12),
            PartitionState::alone(NodeId(1), LeaderEpoch(7)),
        );
        for (software, epoch) in [
            ("librdkafka 2.4.0", -1),
            ("confluent-kafka-python 2.6.1-rdkafka-2.6.1", -1),
            ("confluent-kafka-javascript 1.0.0-librdkafka-v2.6.1-RC1", -1),
            ("confluent-kafka-python 2.6.1-rdkafka-2.12.1", 7),
            ("librdkafka 2.3.0", 7),
            ("apache-kafka-java 2.5.0", 7),
        ] {
            ctx.activity.speaks(software.into());
            let shown =
                |serving| shown_leader(&ctx, &node.metadata(), (TopicId::ZERO, &state), serving);
            assert_eq!(shown(None), (None, LeaderEpoch(epoch)), "{software}");
            assert_eq!(shown(Some(NodeId(1))), (Some(NodeId(1)), LeaderEpoch(7)));
        }
    }

    #[test]
    fn a_replica_is_offline_with_its_broker_its_listener_or_its_directory() {
        let mut image = cluster_of(&[(1, None), (2, None)]);
        partition_of(&mut image, &[1, 2, 9], &[1, 2], 1);
        let shown = |image: &MetadataImage, listener: &str| -> Vec<i32> {
            let state = image.partition("t", PartitionId(0)).unwrap();
            let offline = offline_replicas(image, state, listener);
            offline.into_iter().map(|id| id.0).collect()
        };
        assert_eq!(shown(&image, "PLAINTEXT"), [9]);
        assert_eq!(shown(&image, "OTHER"), [1, 2, 9]);
        let dir = |n| DirectoryId(uuid::Uuid::from_u128(n));
        for (dir, offline) in [
            (dir(1001), &[9][..]),
            (dir(1), &[9]),
            (dir(0), &[9]),
            (dir(7777), &[1, 9]),
            (DirectoryId::LOST, &[1, 9]),
        ] {
            lies_in(&mut image, 0, dir);
            assert_eq!(shown(&image, "PLAINTEXT"), offline, "{dir:?}");
        }
        fence(&mut image, 2);
        assert_eq!(shown(&image, "PLAINTEXT"), [1, 2, 9]);
    }
}
