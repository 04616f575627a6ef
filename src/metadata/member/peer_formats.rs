//! The metadata formats that this node's peers can read. A dedicated controller has no registration, so only its greeting shows its release.
//!
//! Every node connects to every voter, and remembers a voter's last greeting while that voter is down.

use dohle_base::small_map::SmallMap;
use dohle_base::types::NodeId;
use dohle_controller::MetadataImage;
use dohle_controller::releases::{QUORUM_ACKS, ReleaseObstacle};
use dohle_zab::Voters;

#[derive(Default)]
pub(crate) struct PeerFormats {
    /// `None` for a release that announces no format.
    formats: SmallMap<NodeId, Option<u32>>,
    /// The cluster already uses quorum sets, so a voter that has been down since this node's start does not disable them.
    has_seen_sets: bool,
}

impl PeerFormats {
    /// A greeting is the first message of a connection, so the format is known after any message.
    pub(crate) fn on_message(&mut self, from: NodeId, format: Option<u32>) {
        self.formats.insert(from, format);
    }

    /// The node without a broker registration that prevents quorum sets. Forgets the disconnected nodes that are not voters.
    pub(crate) fn check(
        &mut self,
        image: &MetadataImage,
        me: NodeId,
        voters: &Voters,
        is_connected: impl Fn(NodeId) -> bool,
    ) -> Option<ReleaseObstacle> {
        self.has_seen_sets |= image.quorum_set_count() > 0;
        self.formats
            .retain(|node, _| voters.contains(*node) || is_connected(*node));
        let needs_proof = |node: NodeId| node != me && image.broker(node).is_none();
        let mut known = self.formats.iter();
        if let Some((node, _)) =
            known.find(|(node, format)| **format < Some(QUORUM_ACKS) && needs_proof(**node))
        {
            return Some(ReleaseObstacle::Older(*node));
        }
        let unknown = voters
            .nodes()
            .find(|node| needs_proof(*node) && !self.formats.contains_key(node))?;
        (!self.has_seen_sets).then_some(ReleaseObstacle::Unknown(unknown))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::types::{LeaderEpoch, PartitionId};
    use dohle_controller::quorum::QuorumSet;
    use dohle_controller::records::services::ServiceRecord;
    use dohle_controller::testing::{cluster_of, commit, partition_of};

    /// Node 4 checks, and no peer is connected.
    fn check(formats: &mut PeerFormats, image: &MetadataImage) -> Option<ReleaseObstacle> {
        formats.check(image, NodeId(4), &Voters::of([1, 4, 5].map(NodeId)), |_| {
            false
        })
    }

    #[test]
    fn an_absent_voter_counts_with_its_last_greeting() {
        let (mut formats, image, voter) =
            (PeerFormats::default(), cluster_of(&[(1, None)]), NodeId(5));
        assert_eq!(
            check(&mut formats, &image),
            Some(ReleaseObstacle::Unknown(voter))
        );
        formats.on_message(voter, None);
        assert_eq!(
            check(&mut formats, &image),
            Some(ReleaseObstacle::Older(voter))
        );
        formats.on_message(voter, Some(QUORUM_ACKS));
        formats.on_message(NodeId(9), None);
        assert_eq!(check(&mut formats, &image), None);
    }

    #[test]
    fn a_cluster_that_has_had_sets_needs_no_proof_from_an_absent_voter() {
        let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
        partition_of(&mut image, &[1, 2, 3], &[1, 2, 3], 1);
        let key = (image.topic_id("t").unwrap(), PartitionId(0));
        let set = QuorumSet {
            members: [1, 2, 3].into(),
            term: LeaderEpoch(0),
        };
        let mut formats = PeerFormats::default();
        for value in [Some(&set), None] {
            commit(&mut image, &[QuorumSet::to_record(&key, value)]);
            assert_eq!(check(&mut formats, &image), None);
        }
    }
}
