//! Replays committed proposals and a leader's snapshot into the image, and learns the cluster's identity from them.

use std::sync::Arc;

use crate::interface::{Event, Failure, Host, Output, RequestError};
use crate::leader_requests::LeaderResponse;
use crate::member::Member;
use dohle_controller::configs::previous_release::may_reveal_release;
use dohle_controller::records::{Record, RequestRecord};
use dohle_controller::snapshot::{RecordsError, decode_records};
use dohle_controller::{MetadataDelta, MetadataImage};
use dohle_zab::{Proposal, ProposalKind, Snapshot};

/// The cluster to which this process belongs.
pub(crate) struct ClusterIdentity {
    /// The image has a cluster id, and the ZAB peer knows it.
    pub is_known: bool,
    /// The cluster mark. It may come from the log, before the log is applied.
    pub founding: Option<u64>,
    /// The rest of the node has acted on the image.
    pub has_ever_joined: bool,
    /// The leader's snapshot is replacing a history that has diverged.
    pub has_diverged: bool,
}

impl ClusterIdentity {
    pub(crate) fn new(is_known: bool, founding: Option<u64>) -> Self {
        Self {
            is_known,
            founding,
            has_ever_joined: false,
            has_diverged: false,
        }
    }
}

fn records_of(proposal: &Proposal) -> Result<Vec<Record>, RecordsError> {
    match proposal.kind {
        ProposalKind::Data => decode_records(&proposal.payload),
        ProposalKind::Reconfig => Ok(Vec::new()),
    }
}

impl<H: Host> Member<H> {
    pub(crate) fn apply(&mut self, proposals: Vec<Proposal>) -> Result<(), Failure> {
        if proposals.is_empty() {
            return Ok(());
        }
        let (mut delta, mut responses) = (MetadataDelta::default(), Vec::new());
        for proposal in proposals {
            let zxid = proposal.zxid;
            assert!(zxid > self.image.applied(), "a proposal is applied twice");
            let failed = |error| Failure::Records(zxid, error);
            let own = self
                .leadership
                .as_mut()
                .and_then(|it| it.take_proposed(zxid));
            let records = own.map_or_else(|| records_of(&proposal).map_err(failed), Ok)?;
            (self.image.replay_all(zxid, &records, &mut delta))
                .map_err(|error| failed(error.into()))?;
            self.report(Event::Applied {
                proposal,
                records: records.len(),
                is_leader: self.peer.is_leading(),
            });
            responses.extend(records.into_iter().filter_map(|record| match record {
                Record::Request(request) => self.response_to(request),
                _ => None,
            }));
        }
        if let Some(leadership) = &mut self.leadership {
            leadership.share_memory_with(&self.image);
        }
        self.publish(delta);
        self.outputs.extend(responses);
        Ok(())
    }

    fn response_to(&mut self, request: RequestRecord) -> Option<Output<H::Waiter>> {
        let is_own =
            request.node == self.options.node && request.incarnation == self.options.incarnation;
        let waiter = is_own.then(|| self.requests.on_committed(request.seq))??;
        let response = request.reply.map(|it| Some(LeaderResponse::Reply(it)));
        let response = response.ok_or(RequestError::Interrupted);
        Some(Output::Respond(waiter, response))
    }

    /// Replaces all applied state with the leader's snapshot.
    pub(crate) fn restore(&mut self, snapshot: Snapshot) -> Result<(), Failure> {
        if std::mem::take(&mut self.cluster.has_diverged) && self.cluster.has_ever_joined {
            return Err(Failure::Diverged);
        }
        let image = MetadataImage::from_snapshot(&snapshot.body, snapshot.zxid)
            .map_err(|error| Failure::Records(snapshot.zxid, error))?;
        let delta = MetadataDelta::between(&self.image, &image);
        self.image = image;
        self.snapshots.on_restored(&self.image);
        self.report(Event::Restored(snapshot));
        self.publish(delta);
        if let Some(last) = self.last_applied_request() {
            let skipped = self.requests.on_skipped(last);
            self.fail(skipped, RequestError::Interrupted);
        }
        Ok(())
    }

    /// The number of this process's last request that has changed the image.
    pub(crate) fn last_applied_request(&self) -> Option<u64> {
        let last = self.image.last_request(self.options.node)?;
        (last.incarnation == self.options.incarnation).then_some(last.seq)
    }

    fn publish(&mut self, delta: MetadataDelta) {
        // The format decides which peers are acceptable, and which version this node speaks.
        self.connections.is_stale |= delta.features;
        if delta.features || may_reveal_release(&delta) {
            self.close_unsupported_peers();
        }
        self.outputs.push_back(Output::Publish {
            image: Arc::new(self.image.clone()),
            delta: Box::new(delta),
            is_replay: !self.cluster.has_ever_joined,
        });
        // A new node learns its cluster from the first records that it applies.
        if self.image.founding().is_some() && self.cluster.founding != self.image.founding() {
            self.cluster.founding = self.image.founding();
            self.connections.is_stale = true;
        }
        if !self.cluster.is_known && !self.image.cluster_id().is_empty() {
            self.peer.set_cluster_id(self.image.cluster_id().to_owned());
            self.cluster.is_known = true;
            self.connections.is_stale = true;
        }
    }

    /// The image with the committed proposals that this node's disk has not flushed yet, or `None` if there are none. It continues `earlier`, a
    /// preview that is newer than the image.
    ///
    /// A preview never counts as applied. It only redirects clients and compares disks while the lease is expired. If a record cannot be
    /// replayed, the node stops later, when that record is applied.
    pub fn preview(&self, earlier: Option<Arc<MetadataImage>>) -> Option<Arc<MetadataImage>> {
        let from = earlier.as_deref().unwrap_or(&self.image).applied();
        assert!(from >= self.image.applied(), "the preview is stale");
        let mut preview = earlier;
        for proposal in self.peer.committed_after(from) {
            let records = records_of(proposal).ok()?;
            let image = preview.get_or_insert_with(|| Arc::new(self.image.clone()));
            let delta = &mut MetadataDelta::default();
            let replayed = Arc::make_mut(image).replay_all(proposal.zxid, &records, delta);
            replayed.ok()?;
        }
        preview
    }
}
