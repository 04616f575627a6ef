//! Decides which of two connections between the same pair of nodes to keep. Does no I/O.
//!
//! Both nodes dial, so that a restarted node reconnects immediately. Two attempts can therefore overlap. The node with the higher id decides for
//! both, once it has identified the peer. As a result, neither side has two connections at once, and both use the same connection number.
//!
//! The node with the lower id reports the last connection that closed on its side. This distinguishes two cases: after overlapping attempts, the
//! existing connection is kept; if only one side knows that the existing connection is dead, it is replaced.

use uuid::Uuid;

use super::handshake::LinkId;
use dohle_base::types::NodeId;

/// The established connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Standing {
    pub link: LinkId,
    /// The peer's incarnation.
    pub incarnation: Uuid,
}

/// How a peer identifies itself when it connects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnectingPeer {
    pub incarnation: Uuid,
    pub ended: LinkId,
}

pub fn decides(own: NodeId, other: NodeId) -> bool {
    own > other
}

/// Whether a new connection replaces the existing one. Another process gets here only if `incumbent` has admitted it.
pub fn replaces(standing: Option<Standing>, newcomer: ConnectingPeer) -> bool {
    standing.is_none_or(|standing| {
        standing.incarnation != newcomer.incarnation || standing.link == newcomer.ended
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_that_is_dead_on_the_other_side_is_replaced_and_one_that_crossed_is_not() {
        let newcomer = |incarnation, ended| ConnectingPeer {
            incarnation: Uuid::from_u128(incarnation),
            ended: LinkId(ended),
        };
        let standing = Some(Standing {
            link: LinkId(7),
            incarnation: Uuid::from_u128(1),
        });
        assert!(replaces(None, newcomer(1, 0)));
        assert!(!replaces(standing, newcomer(1, 0)), "crossed");
        assert!(
            !replaces(standing, newcomer(1, 6)),
            "crossed, the second time"
        );
        assert!(replaces(standing, newcomer(1, 7)), "half open");
        assert!(replaces(standing, newcomer(2, 0)), "restarted");
        assert!(decides(NodeId(2), NodeId(1)) && !decides(NodeId(1), NodeId(2)));
    }
}
