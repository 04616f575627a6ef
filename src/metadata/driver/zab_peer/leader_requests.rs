//! Requests to the leader's driver and their responses: controller commands and operations on the ensemble itself. Both are sent between
//! nodes (ZAB's REQUEST) and follow the encoding rules of `controller::records`.

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};
use uuid::Uuid;

use super::handovers::HandoverRequest;
use super::{MetadataHandle, SubmitError};
use dohle_base::types::{NodeId, TimestampMs, Zxid};
use dohle_controller::command::{ApiError, Command, Reply};
use dohle_controller::handover::{LeadershipTerm, TermsByLeader};
use dohle_controller::records::uuid_bytes;
use dohle_zab::{Status, Voters};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[expect(
    clippy::large_enum_variant,
    reason = "almost every request is a command"
)]
pub(super) enum LeaderRequest {
    /// A controller command. If a set of drained leadership terms is given, the command may end no other terms (`controller::handover`). Earlier
    /// releases ignore the set.
    #[n(0)]
    Command(#[n(0)] Command, #[n(1)] Option<BTreeSet<LeadershipTerm>>),
    #[n(1)]
    DescribeQuorum,
    #[n(2)]
    AddVoter(#[n(0)] AddVoter),
    #[n(3)]
    RemoveVoter(#[n(0)] RemoveVoter),
    /// To be relayed to this broker. Sent only after `LeaderResponse::Undrained`.
    #[n(4)]
    Handover(#[n(0)] NodeId, #[n(1)] HandoverRequest),
    /// The broker's response, to be relayed back.
    #[n(5)]
    HandoverServed(#[n(0)] Submitter),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(super) enum LeaderResponse {
    #[n(0)]
    Reply(#[n(0)] Reply),
    /// With the leader's wall clock in milliseconds, which earlier releases omit and ignore.
    #[n(1)]
    Quorum(#[n(0)] Quorum, #[n(1)] Option<i64>),
    #[n(2)]
    VotersChanged(#[n(0)] Result<(), ApiError>),
    /// Nothing was proposed, because the command would end these undrained leadership terms. Sent only for a command that lists its drained terms, so
    /// an earlier release never receives this response.
    #[n(3)]
    Undrained(#[n(0)] TermsByLeader),
    /// Not a response: the leader relays another node's request.
    #[n(4)]
    Handover(#[n(0)] Relayed),
    #[n(5)]
    HandoverServed,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(super) struct Relayed {
    #[n(0)]
    pub(super) submitter: Submitter,
    #[n(1)]
    pub(super) request: HandoverRequest,
}

/// Identifies the open request that waits for a broker's response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Submitter {
    #[n(0)]
    pub(super) node: NodeId,
    #[n(1)]
    #[cbor(with = "uuid_bytes")]
    pub(super) incarnation: Uuid,
    #[n(2)]
    pub(super) seq: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AddVoter {
    #[n(0)]
    pub node: NodeId,
    #[n(1)]
    #[cbor(with = "uuid_bytes")]
    pub directory: Uuid,
    #[n(2)]
    pub host: String,
    #[n(3)]
    pub port: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RemoveVoter {
    #[n(0)]
    pub node: NodeId,
    #[n(1)]
    #[cbor(with = "uuid_bytes")]
    pub directory: Uuid,
}

/// The ensemble, as its leader sees it.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Quorum {
    #[n(0)]
    pub leader: NodeId,
    #[n(1)]
    pub epoch: u32,
    #[n(2)]
    pub committed: Zxid,
    #[n(3)]
    pub elections: u64,
    /// Sorted by id.
    #[n(4)]
    pub members: Vec<QuorumMember>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct QuorumMember {
    #[n(0)]
    pub node: NodeId,
    #[n(1)]
    pub is_voter: bool,
    /// Known once the voter has followed a leader.
    #[n(2)]
    #[cbor(with = "uuid_bytes")]
    pub directory: Uuid,
    #[n(3)]
    pub host: String,
    #[n(4)]
    pub port: u16,
    /// The member's last durable zxid, or `None` if the leader has not heard from it.
    #[n(5)]
    pub durable: Option<Zxid>,
    #[n(6)]
    pub is_up_to_date: bool,
    /// Milliseconds since the leader last heard from the member.
    #[n(7)]
    pub silent_ms: Option<u64>,
}

impl MetadataHandle {
    /// Like `describe_quorum`, with the leader's wall clock if its release reports it.
    pub async fn quorum_and_clock(&self) -> Result<(Quorum, Option<TimestampMs>), SubmitError> {
        match self.call_leader(LeaderRequest::DescribeQuorum).await? {
            LeaderResponse::Quorum(quorum, wall_ms) => Ok((quorum, wall_ms.map(TimestampMs))),
            _ => Err(SubmitError::Misunderstood),
        }
    }
}

impl Quorum {
    /// Built from the leader's own status. `ensemble.voters` takes precedence over the log for the address of a voter that has moved.
    pub(super) fn of(
        status: &Status,
        named: &Voters,
        now: dohle_base::state_machine::Tick,
    ) -> Self {
        let mut members: Vec<QuorumMember> = status
            .voters
            .iter()
            .map(|(node, voter)| {
                let own = node == status.node;
                let place = named.get(node).filter(|named| !named.host.is_empty());
                let place = place.unwrap_or(voter);
                QuorumMember {
                    node,
                    is_voter: true,
                    directory: voter.directory.unwrap_or_default(),
                    host: place.host.clone(),
                    port: place.port,
                    durable: own.then_some(status.durable),
                    is_up_to_date: own,
                    silent_ms: own.then_some(0),
                }
            })
            .collect();
        for learner in &status.learners {
            let at = members.binary_search_by_key(&learner.node, |member| member.node);
            let at = at.unwrap_or_else(|at| {
                let observer = QuorumMember {
                    node: learner.node,
                    is_voter: false,
                    directory: Uuid::nil(),
                    host: String::new(),
                    port: 0,
                    durable: None,
                    is_up_to_date: false,
                    silent_ms: None,
                };
                members.insert(at, observer);
                at
            });
            if let Some(member) = members.get_mut(at) {
                member.is_voter = learner.is_voter;
                member.durable = Some(learner.acked);
                member.is_up_to_date = learner.is_up_to_date;
                member.silent_ms = Some(now.0.saturating_sub(learner.last_contact.0));
            }
        }
        Self {
            leader: status.node,
            epoch: status.current_epoch,
            committed: status.committed,
            elections: status.elections,
            members,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::state_machine::Tick;
    use dohle_zab::{Peer, PeerOptions, Recovered, Voter};

    #[test]
    fn a_voter_that_has_moved_is_shown_where_it_is() {
        let at = |hosts: [&str; 2]| {
            let hosts = hosts.iter().enumerate();
            Voters::new(hosts.map(|(at, host)| (NodeId(at as i32 + 1), Voter::at(*host, 9))))
        };
        let before = PeerOptions::new(NodeId(1), at(["a", "b"]));
        let status = Peer::new(before, Recovered::default()).unwrap().status();
        let quorum = Quorum::of(&status, &at(["", "c"]), Tick(0));
        let hosts = quorum.members.iter().map(|member| member.host.as_str());
        assert_eq!(hosts.collect::<Vec<_>>(), ["a", "c"]);
    }
}
