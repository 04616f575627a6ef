//! Handles requests when this node is the ensemble leader, and forwards them when it is not.
//!
//! The controller and the ZAB peer make the decisions. This module determines which of them is consulted, in what order, and what happens
//! to the result.

use std::collections::BTreeSet;
use std::time::Instant;

use bytes::Bytes;
use uuid::Uuid;

use super::ZabPeerError;
use super::driver::Driver;
use super::leader_requests::{
    AddVoter, LeaderRequest, LeaderResponse, Quorum, Relayed, RemoveVoter, Submitter,
};
use dohle_base::error::ErrorCode;
use dohle_base::metrics::events::Event;
use dohle_base::types::{NodeId, TopicId, Zxid, random_uuid};
use dohle_controller::command::{ApiError, Command, FormatCluster, Reply};
use dohle_controller::handover::{LeadershipTerm, check_drained};
use dohle_controller::lease;
use dohle_controller::quorum::{AlterQuorum, QuorumChange};
use dohle_controller::records::{Record, RequestRecord};
use dohle_controller::releases::ReleaseObstacle;
use dohle_controller::snapshot::encode_records;
use dohle_controller::{
    Environment, MetadataDelta, Mutations, WithObservations, decide, features, founding_mark,
    producer_ids,
};
use dohle_zab::{Change, ReconfigError, Request, Voter, VoterChangeError, Voters};

impl Driver {
    pub(super) fn session_timeout_ms(&self) -> i64 {
        i64::try_from(self.options.zab.session_timeout_ms).unwrap_or(i64::MAX)
    }

    /// After this long without contact with the ensemble, a broker no longer considers itself the leader of any partition.
    pub(super) fn patience_ms(&self) -> i64 {
        lease::patience_ms(&self.committed, self.session_timeout_ms())
    }

    /// Passes this node's commands to the current leader. Returns whether there was any work.
    pub(super) fn decide_own(&mut self) -> Result<bool, ZabPeerError> {
        let me = self.options.node;
        let Some(leader) = self.leader else {
            return Ok(false);
        };
        let mut any = false;
        if leader == me {
            any |= self.format()?;
            any |= self.mark_founding()?;
            for command in self.sessions.due(&self.speculative, self.now()) {
                self.propose(&command, None, None)?;
                any = true;
            }
        }
        for (seq, request, payload) in self.requests.take_unsent() {
            any = true;
            if leader == me {
                self.decide(me, self.incarnation, seq, &request)?;
            } else {
                // If the leader is gone, the request is resent to the next one.
                let _ = self.peer.request(seq, payload);
            }
        }
        Ok(any)
    }

    pub(super) fn on_request(&mut self, request: &Request) -> Result<(), ZabPeerError> {
        let (from, seq) = (request.from, request.seq);
        let Some((incarnation, leader_request)) = decode_request(&request.payload) else {
            dohle_base::warn!(
                "cannot decode a request from node {from}: that node runs a different release"
            );
            return Ok(());
        };
        if self.hellos.get(&from).map(|hello| hello.incarnation) == Some(incarnation) {
            self.decide(from, incarnation, seq, &leader_request)?;
        }
        Ok(())
    }

    /// Decides a request and proposes its records. A request that changes nothing gets a direct reply.
    fn decide(
        &mut self,
        from: NodeId,
        incarnation: Uuid,
        seq: u64,
        leader_request: &LeaderRequest,
    ) -> Result<(), ZabPeerError> {
        // Handover requests are exempt from duplicate detection. They never enter the log, so a later command from the same node would make them look
        // already applied.
        let is_handover = matches!(
            leader_request,
            LeaderRequest::Handover { .. } | LeaderRequest::HandoverServed { .. }
        );
        if !self.peer.is_leading()
            || !is_handover && self.speculative.is_applied(from, incarnation, seq)
        {
            // The requesting node either retries at the next leader, or learns the result when it applies the proposal.
            return Ok(());
        }
        let mut after = self.peer.last_zxid();
        let answer = match leader_request {
            LeaderRequest::Command(command, drained) => {
                let by = (from, incarnation, seq);
                match self.propose(command, drained.as_ref(), Some(by))? {
                    Some(answer) => answer,
                    None => return Ok(()),
                }
            }
            LeaderRequest::DescribeQuorum => {
                let (status, named) = (self.peer.status(), &self.options.voters);
                let wall = dohle_host::wall_clock();
                LeaderResponse::Quorum(Quorum::of(&status, named, self.now()), Some(wall.0))
            }
            LeaderRequest::AddVoter(AddVoter {
                node,
                directory,
                host,
                port,
            }) => {
                let voter = Voter::at(host, *port).with_directory(*directory);
                LeaderResponse::VotersChanged(
                    self.change_voters(&mut after, Change::Add(*node, voter)),
                )
            }
            LeaderRequest::RemoveVoter(RemoveVoter { node, directory }) => {
                let checked = check_removed(self.peer.voters(), *node, *directory);
                LeaderResponse::VotersChanged(
                    checked.and_then(|()| self.change_voters(&mut after, Change::Remove(*node))),
                )
            }
            LeaderRequest::Handover(broker, request) => {
                let submitter = Submitter {
                    node: from,
                    incarnation,
                    seq,
                };
                let request = request.clone();
                if self.relay_handover(*broker, Relayed { submitter, request }) {
                    return Ok(());
                }
                LeaderResponse::HandoverServed
            }
            LeaderRequest::HandoverServed(submitter) => {
                self.on_handover_served(*submitter);
                LeaderResponse::HandoverServed
            }
        };
        self.send_answer(from, seq, after, answer);
        Ok(())
    }

    pub(super) fn send_answer(
        &mut self,
        to: NodeId,
        seq: u64,
        after: Zxid,
        answer: LeaderResponse,
    ) {
        if to == self.options.node {
            self.on_answer(seq, after, answer);
        } else {
            let payload = minicbor::to_vec(&answer).unwrap_or_default();
            self.peer.answer(to, seq, after, payload.into());
        }
    }

    pub(super) fn on_answer(&mut self, seq: u64, after: Zxid, answer: LeaderResponse) {
        match answer {
            LeaderResponse::Handover(relayed) => drop(self.handovers.try_send(relayed)),
            answer => self.requests.on_answer(seq, after, answer),
        }
    }

    /// Sets `after` to the zxid that must commit before the reply is valid.
    fn change_voters(&mut self, after: &mut Zxid, change: Change) -> Result<(), ApiError> {
        *after = self.peer.change_voters(change).map_err(|error| {
            let VoterChangeError::Invalid(invalid) = error else {
                return ApiError::new(ErrorCode::InvalidRequest, error.to_string());
            };
            let code = match invalid {
                ReconfigError::NotLeading => ErrorCode::NotController,
                ReconfigError::AlreadyAVoter(_) => ErrorCode::DuplicateVoter,
                ReconfigError::NotAVoter(_) => ErrorCode::VoterNotFound,
                // Kafka returns this error for a change that may succeed on retry.
                ReconfigError::Pending | ReconfigError::NotUpToDate(_) => {
                    ErrorCode::RequestTimedOut
                }
                _ => ErrorCode::InvalidRequest,
            };
            ApiError::new(code, error.to_string())
        })?;
        Ok(())
    }

    pub(super) fn release_obstacle(&mut self) -> Option<ReleaseObstacle> {
        let (me, voters, hellos) = (self.options.node, self.peer.voters(), &self.hellos);
        self.formats.check(&self.committed, me, voters, |node| {
            hellos.contains_key(&node)
        })
    }

    /// Returns the reply if there was nothing to propose.
    fn propose(
        &mut self,
        command: &Command,
        drained: Option<&BTreeSet<LeadershipTerm>>,
        requester: Option<(NodeId, Uuid, u64)>,
    ) -> Result<Option<LeaderResponse>, ZabPeerError> {
        let obstacle = self.release_obstacle();
        if let Some(reply) = obstacle.and_then(|obstacle| reject_quorum_sets(command, obstacle)) {
            return Ok(Some(LeaderResponse::Reply(reply)));
        }
        if self.must_skip_producer_ids && matches!(command, Command::AllocateProducerIds(_)) {
            self.must_skip_producer_ids = false;
            if let Some(skip) = producer_ids::skip_ahead(&self.speculative, rand::random()) {
                self.propose_records(vec![skip])?;
            }
        }
        let now = self.now();
        let started = Instant::now();
        let decision = decide(
            &self.speculative,
            command,
            &mut Environment {
                new_id: &mut random_uuid,
                schema: &WithObservations(
                    &*self.options.schema,
                    &self.status.broker_weights.load(),
                    obstacle,
                ),
                settings: &self.options.settings,
                mutations: Mutations::new(&mut self.buckets, now),
            },
        );
        self.options
            .metrics
            .events()
            .emit(|| Event::CommandDecided(started.elapsed()));
        if decision.records.is_empty() {
            return Ok(Some(LeaderResponse::Reply(decision.reply)));
        }
        let mut records = decision.records;
        if let Some(drained) = drained
            && let Err(undrained) = check_drained(&self.speculative, command, &mut records, drained)
        {
            return Ok(Some(LeaderResponse::Undrained(undrained)));
        }
        if let Some((node, incarnation, seq)) = requester {
            records.push(Record::Request(RequestRecord {
                node,
                incarnation,
                seq,
                reply: Some(decision.reply),
            }));
        }
        self.propose_records(records)?;
        Ok(None)
    }

    fn propose_records(&mut self, records: Vec<Record>) -> Result<(), ZabPeerError> {
        let payload = self
            .scratch
            .encoded(|bytes| encode_records(&records, bytes));
        let Ok(zxid) = self.peer.propose(payload) else {
            // The epoch's zxid counter is exhausted. The request is retried after the election.
            return Ok(());
        };
        self.options.metrics.metadata_proposed();
        self.speculative
            .replay_all(zxid, &records, &mut MetadataDelta::default())
            .map_err(|error| ZabPeerError::Records(zxid, error.into()))?;
        self.proposed.push_back((zxid, records, Instant::now()));
        Ok(())
    }

    /// Returns whether the cluster mark was proposed.
    fn mark_founding(&mut self) -> Result<bool, ZabPeerError> {
        let is_due = self.speculative.founding().is_none() && self.peer.is_leading();
        if !is_due || !self.peer.are_voters_upgraded() {
            return Ok(false);
        }
        let directories = self.peer.voters().iter().map(|(_, voter)| voter.directory);
        let Some(mark) = founding_mark::decide(&self.speculative, directories) else {
            return Ok(false);
        };
        dohle_base::info!("all nodes are upgraded; adding the cluster mark");
        self.propose_records(vec![mark])?;
        Ok(true)
    }

    /// The first leader of a new cluster assigns the cluster id.
    fn format(&mut self) -> Result<bool, ZabPeerError> {
        if !self.speculative.cluster_id().is_empty() {
            return Ok(false);
        }
        let wanted = self.options.wanted_cluster.clone();
        let cluster_id = wanted.unwrap_or_else(|| TopicId(random_uuid()).to_string());
        dohle_base::info!("formatted the new cluster {cluster_id}");
        let command = Command::FormatCluster(FormatCluster {
            cluster_id,
            features: features::of_a_new_cluster(),
            founding: Some(rand::random()),
        });
        self.propose(&command, None, None)?;
        Ok(true)
    }
}

/// The reply to a command that would store a quorum set.
fn reject_quorum_sets(command: &Command, obstacle: ReleaseObstacle) -> Option<Reply> {
    let changes = AlterQuorum::of(command)?.changes;
    changes.contains(&Some(QuorumChange::Replace)).then(|| {
        let reason = format!("{obstacle}; upgrade it");
        Reply::AlterPartition(Err(ApiError::new(ErrorCode::UnsupportedVersion, reason)))
    })
}

/// A voter is identified by both node id and directory id. The message is the same as in Kafka's controller.
fn check_removed(voters: &Voters, node: NodeId, directory: Uuid) -> Result<(), ApiError> {
    let recorded = voters.get(node).map(|voter| voter.directory);
    match recorded {
        Some(recorded) if recorded.is_none_or(|known| known == directory) => Ok(()),
        _ => {
            let reason = format!(
                "Cannot remove voter {node} with directory id {} because it is not in the set of voters.",
                TopicId(directory)
            );
            Err(ApiError::new(ErrorCode::VoterNotFound, reason))
        }
    }
}

/// A reusable buffer for encoding values of unknown length. Each result is then copied to an allocation of its exact size.
#[derive(Default)]
pub(super) struct Scratch(Vec<u8>);

impl Scratch {
    /// A buffer that has grown beyond this size is not kept.
    const KEPT_BYTES: usize = 64 << 10;

    fn encoded(&mut self, encode: impl FnOnce(&mut Vec<u8>)) -> Bytes {
        encode(&mut self.0);
        let encoded = Bytes::copy_from_slice(&self.0);
        self.0.clear();
        self.0.shrink_to(Self::KEPT_BYTES);
        encoded
    }
}

pub(super) fn encode_request(
    incarnation: Uuid,
    request: &LeaderRequest,
    scratch: &mut Scratch,
) -> Bytes {
    scratch.encoded(|bytes| {
        bytes.extend_from_slice(incarnation.as_bytes());
        // Writing to a `Vec` cannot fail.
        let _ = minicbor::encode(request, bytes);
    })
}

fn decode_request(payload: &[u8]) -> Option<(Uuid, LeaderRequest)> {
    let (incarnation, encoded) = payload.split_at_checked(16)?;
    let incarnation = Uuid::from_slice(incarnation).ok()?;
    Some((incarnation, minicbor::decode(encoded).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_planned_command_is_compatible_with_the_previous_release() {
        #[derive(Debug, PartialEq, minicbor::Encode, minicbor::Decode)]
        enum Previous {
            #[n(0)]
            Command(#[n(0)] Command),
        }
        let command = || Command::RebalanceLeaders(1);
        let planned =
            minicbor::to_vec(LeaderRequest::Command(command(), Some(BTreeSet::new()))).unwrap();
        let read: Previous = minicbor::decode(&planned).unwrap();
        assert_eq!(read, Previous::Command(command()));
        let previous = minicbor::to_vec(read).unwrap();
        let read: LeaderRequest = minicbor::decode(&previous).unwrap();
        assert_eq!(read, LeaderRequest::Command(command(), None));
    }

    #[test]
    fn a_long_command_does_not_keep_its_memory() {
        let mut scratch = Scratch::default();
        let long = scratch.encoded(|bytes| bytes.resize(8 << 20, 1));
        assert_eq!(long.len(), 8 << 20);
        assert!(scratch.0.capacity() <= Scratch::KEPT_BYTES);
        let short = scratch.encoded(|bytes| bytes.extend(b"short"));
        assert_eq!(&short[..], b"short");
    }
}
