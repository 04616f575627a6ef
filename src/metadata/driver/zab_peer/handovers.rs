//! The ensemble's part in a planned change of leader (`partitions/driver/handover.rs`): conditional commands, and drain requests.
//!
//! The ensemble's leader relays a drain request to the broker and the response back, so a dedicated controller needs no access to a broker's
//! listeners for it. The leader keeps no state: the submitter's request stays open until the response arrives, and is repeated after an election.

use std::collections::BTreeSet;

use futures_util::future::BoxFuture;
use minicbor::{Decode, Encode};

use super::driver::Driver;
use super::leader_requests::{LeaderRequest, LeaderResponse, Relayed, Submitter};
use super::{MetadataHandle, SubmitError};
use dohle_base::types::{NodeId, Zxid};
use dohle_controller::handover::{LeadershipTerm, TermsByLeader};
use dohle_controller::{Command, Reply};
use dohle_partition_logic::admission::HandoverId;

/// The maximum number of relayed requests queued for this broker. Further requests are dropped, and their drains time out.
pub(super) const QUEUED_HANDOVERS: usize = 256;

/// Encoded as CBOR, under the rules of `controller::records`.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct HandoverRequest {
    #[n(0)]
    pub terms: Vec<LeadershipTerm>,
    /// How long to wait for pending produce requests. `None` cancels the handover.
    #[n(1)]
    pub drain_ms: Option<u32>,
    #[n(2)]
    pub id: HandoverId,
    /// The last zxid that the submitter has applied. A partition leader that has applied less may not know of its leadership term yet.
    #[n(3)]
    pub applied: Zxid,
}

impl MetadataHandle {
    /// Like `submit`, but the command may end only the leadership terms in `drained`. If it would end others, nothing is changed and the inner error
    /// lists them.
    pub fn submit_if_drained(
        &self,
        command: Command,
        drained: BTreeSet<LeadershipTerm>,
    ) -> BoxFuture<'_, Result<Result<Reply, TermsByLeader>, SubmitError>> {
        Box::pin(async move {
            if let Some(node) = self.image().too_old_for(&command) {
                return Err(SubmitError::TooOld(node));
            }
            let request = LeaderRequest::Command(command, Some(drained));
            match self.call_leader(request).await? {
                LeaderResponse::Reply(reply) => Ok(Ok(reply)),
                LeaderResponse::Undrained(reigns) => Ok(Err(reigns)),
                _ => Err(SubmitError::Misunderstood),
            }
        })
    }

    /// Resolves when the broker has served the request, or at once if the broker is disconnected or runs an earlier release.
    pub async fn relay_handover(
        &self,
        broker: NodeId,
        request: HandoverRequest,
    ) -> Result<(), SubmitError> {
        self.call_leader(LeaderRequest::Handover(broker, request))
            .await
            .map(drop)
    }

    /// The next request for this broker; none once the peer has stopped.
    pub async fn next_handover(&self) -> Option<(Submitter, HandoverRequest)> {
        let relayed = self.handovers.lock().await.recv().await?;
        Some((relayed.submitter, relayed.request))
    }

    pub async fn complete_handover(&self, submitter: Submitter) {
        // Ignore errors: if the response is lost, the submitter reports a timeout.
        let _ = self
            .call_leader(LeaderRequest::HandoverServed(submitter))
            .await;
    }
}

impl Driver {
    /// Returns whether the broker can receive the request.
    pub(super) fn relay_handover(&mut self, broker: NodeId, relayed: Relayed) -> bool {
        let is_reachable = broker == self.options.node || self.peer.is_upgraded_learner(broker);
        if is_reachable {
            self.send_answer(
                broker,
                0,
                self.peer.last_zxid(),
                LeaderResponse::Handover(relayed),
            );
        }
        is_reachable
    }

    pub(super) fn on_handover_served(&mut self, submitter: Submitter) {
        let Submitter {
            node,
            incarnation,
            seq,
        } = submitter;
        let current = match node == self.options.node {
            true => Some(self.incarnation),
            false => self.hellos.get(&node).map(|hello| hello.incarnation),
        };
        if current == Some(incarnation) {
            self.send_answer(
                node,
                seq,
                self.peer.last_zxid(),
                LeaderResponse::HandoverServed,
            );
        }
    }
}
