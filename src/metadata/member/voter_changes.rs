//! A leader's changes of the voters.
//!
//! The ZAB peer accepts a change if a majority of the new voters has responded within the timeout. A voter that has just lost power still counts by
//! that rule. A requested change therefore waits until every learner has responded since the request, or has timed out.

use uuid::Uuid;

use crate::interface::{Event, Host};
use crate::leader_requests::{AddVoter, LeaderResponse, RemoveVoter, Submitter};
use crate::member::Member;
use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, TopicId};
use dohle_controller::command::ApiError;
use dohle_zab::{Change, ReconfigError, Voter, VoterChangeError, Voters};

pub(crate) enum Requested {
    Add(AddVoter),
    Remove(RemoveVoter),
}

pub(crate) struct Deferred {
    submitter: Submitter,
    change: Requested,
    since: Tick,
}

impl<H: Host> Member<H> {
    /// The response follows in `decide_deferred`.
    pub(crate) fn defer(
        &mut self,
        submitter: Submitter,
        change: Requested,
    ) -> Option<LeaderResponse> {
        let since = self.now.tick;
        (self.leadership.as_mut()?.deferred).push_back(Deferred {
            submitter,
            change,
            since,
        });
        // A sync makes the leader ping its learners.
        let _ = self.peer.sync(self.syncs.next_seq());
        None
    }

    /// Decides the oldest requested change if it is due. Returns whether it was.
    pub(crate) fn decide_deferred(&mut self) -> bool {
        let (now, timeout_ms) = (self.now.tick, self.timeout_ms());
        let Some(leadership) = self.leadership.as_mut().filter(|_| self.peer.is_leading()) else {
            return false;
        };
        let is_due = |deferred: &mut Deferred| {
            let mut contacts = self
                .peer
                .status()
                .learners
                .into_iter()
                .map(|it| it.last_contact);
            contacts.all(|at| at >= deferred.since || at.plus_ms(timeout_ms) <= now)
        };
        let Some(Deferred {
            submitter, change, ..
        }) = leadership.deferred.pop_front_if(is_due)
        else {
            return false;
        };
        // The submitter would not learn the outcome. If it still waits, it sends the request again.
        if !self.is_connected(submitter) {
            return true;
        }
        let changed = match change {
            Requested::Add(added) => self.add_voter(&added),
            Requested::Remove(RemoveVoter { node, directory }) => {
                check_removed(self.peer.voters(), node, directory)
                    .and_then(|()| self.change_voters(Change::Remove(node)))
            }
        };
        let Submitter { node, seq, .. } = submitter;
        let response = LeaderResponse::VotersChanged(changed);
        self.respond(node, seq, self.peer.last_zxid(), response);
        true
    }

    fn add_voter(&mut self, added: &AddVoter) -> Result<(), ApiError> {
        let voter = Voter::at(&added.host, added.port).with_directory(added.directory);
        self.change_voters(Change::Add(added.node, voter))
    }

    fn change_voters(&mut self, change: Change) -> Result<(), ApiError> {
        self.peer.change_voters(change).map_err(|error| {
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
        self.report(Event::VotersChanged(self.peer.voters().clone()));
        Ok(())
    }

    /// Returns whether a voter's new address was proposed. While another change is pending, a later round retries.
    pub(crate) fn update_address(&mut self) -> bool {
        let Some(node) = (self.leadership.as_mut()).and_then(|it| it.moved.pop_first()) else {
            return false;
        };
        let (Some(mut voter), Some(logged)) =
            (self.new_address_of(node), self.peer.voters().get(node))
        else {
            return true;
        };
        voter.directory = logged.directory;
        let is_proposed = self
            .peer
            .change_voters(Change::Update(node, voter.clone()))
            .is_ok();
        match &mut self.leadership {
            _ if is_proposed => self.report(Event::VoterMoved(node, voter)),
            Some(leadership) => drop(leadership.moved.insert(node)),
            None => {}
        }
        is_proposed || !self.peer.is_leading()
    }
}

/// A voter is identified by both node id and directory id, unless no disk holds its vote. The message is the same as in Kafka's controller.
fn check_removed(voters: &Voters, node: NodeId, directory: Uuid) -> Result<(), ApiError> {
    let recorded = voters.get(node).map(|voter| voter.directory);
    match recorded {
        Some(recorded) if recorded.is_none_or(|known| known == directory || known.is_nil()) => {
            Ok(())
        }
        _ => {
            let reason = format!(
                "Cannot remove voter {node} with directory id {} because it is not in the set of voters.",
                TopicId(directory)
            );
            Err(ApiError::new(ErrorCode::VoterNotFound, reason))
        }
    }
}
