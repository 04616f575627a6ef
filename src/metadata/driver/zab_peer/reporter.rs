//! Turns the member's events into log messages and metrics. Owned by the metadata thread.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use dohle_base::metrics::Metrics;
use dohle_base::metrics::events::Event as MetricEvent;
use dohle_base::types::{NodeId, PartitionId, TopicId, Zxid};
use dohle_controller::MetadataImage;
use dohle_controller::cluster_events::Partitions;
use dohle_host::log_limit::LogLimit;
use dohle_member::{Event, OutageChange, Waiting};

pub(super) struct Reporter {
    pub metrics: Arc<Metrics>,
    /// Since when there has been no leader.
    looking_since: Option<Instant>,
    is_leading: bool,
    /// When this leader made each of its open proposals.
    proposed: VecDeque<(Zxid, Instant)>,
    violations: LogLimit,
}

impl Reporter {
    pub(super) fn new(metrics: Arc<Metrics>) -> Self {
        Self {
            metrics,
            looking_since: Some(Instant::now()),
            is_leading: false,
            proposed: VecDeque::new(),
            violations: LogLimit::seldom(),
        }
    }

    pub(super) fn report(&mut self, event: Event) {
        match event {
            Event::Looking => {
                self.looking_since.get_or_insert_with(Instant::now);
                self.is_leading = false;
                self.proposed.clear();
            }
            Event::Leading { epoch } => {
                dohle_base::info!(epoch, "this node is now the ensemble leader");
                self.is_leading = true;
                self.on_elected();
            }
            Event::Following { leader, epoch } => {
                dohle_base::info!(
                    leader = leader.0,
                    epoch,
                    "this node is now following the ensemble leader"
                );
                self.on_elected();
            }
            Event::Proposed(zxid) => {
                self.metrics.metadata_proposed();
                self.proposed.push_back((zxid, Instant::now()));
            }
            Event::Applied {
                proposal,
                records: count,
                is_leader,
            } => {
                let own = self.proposed.pop_front_if(|(own, _)| *own == proposal.zxid);
                own.inspect(|(_, since)| self.metrics.zab_committed(since.elapsed()));
                (self.metrics.events()).emit(|| MetricEvent::MetadataRecords { count, is_leader });
            }
            Event::Restored(_) => {}
            Event::VotersChanged(voters) => dohle_base::info!(%voters, "changing the voters"),
            Event::VoterMoved(node, at) => {
                dohle_base::info!(
                    node = node.0,
                    host = %at.host,
                    port = at.port,
                    "recording a voter's new address"
                );
            }
            Event::Formatted(cluster_id) => {
                dohle_base::info!("formatted the new cluster {cluster_id}")
            }
            Event::Marked => dohle_base::info!("adding the cluster mark"),
            Event::SessionExpired(node) => dohle_base::warn!(
                node = node.0,
                "node session expired: no contact for broker.session.timeout.ms"
            ),
            Event::UnsupportedPeer(node, reason) => {
                if let Some(unlogged) = self.violations.admit(Instant::now()) {
                    dohle_base::error!(
                        node = node.0,
                        unlogged,
                        reason,
                        "rejected a peer connection"
                    );
                }
            }
            Event::Undecodable(Some(from)) => dohle_base::warn!(
                "cannot decode a request from node {from}: that node runs a different release"
            ),
            Event::Undecodable(None) => {
                dohle_base::warn!("cannot decode a response from the ensemble leader");
            }
            Event::Violation { by, what } => {
                if let Some(unlogged) = self.violations.admit(Instant::now()) {
                    dohle_base::error!(
                        node = by.0,
                        unlogged,
                        "a peer violated the ensemble protocol: {what}"
                    );
                }
            }
        }
    }

    fn on_elected(&mut self) {
        if let Some(since) = self.looking_since.take() {
            self.metrics.zab_elected(since.elapsed());
        }
    }

    /// Returns the snapshot's size.
    pub(super) fn on_snapshot_written(&self, written: std::io::Result<u64>) -> Option<u64> {
        match &written {
            Ok(bytes) => self.metrics.zab_snapshot_written(*bytes),
            Err(error) => dohle_base::warn!("failed to write a metadata snapshot: {error}"),
        }
        written.ok()
    }

    /// Every node counts the elections, because the new leader may fail before it is scraped.
    pub(super) fn on_unclean_elections(
        &self,
        image: &MetadataImage,
        elections: &BTreeSet<(TopicId, PartitionId)>,
    ) {
        self.metrics.count_unclean_elections(elections.len());
        if self.is_leading {
            let mut partitions = Partitions::default();
            for (id, index) in elections {
                if let Some(topic) = image.topic_by_id(*id) {
                    partitions.add(&topic.name, *index);
                }
            }
            dohle_base::warn!(%partitions, "unclean election; acknowledged records may be lost");
        }
    }
}

/// `waiting` lists the missing voters.
pub(super) fn log_outage(change: OutageChange, waiting: Option<&Waiting>, leader: Option<NodeId>) {
    match (change, waiting) {
        (OutageChange::Begins { seconds }, Some(waiting)) => dohle_base::warn!(
            seconds,
            "this node has lost the quorum: {waiting}. Until the quorum is restored, topics, options, ACLs and leaders cannot be changed, \
             and acks=all writes block on partitions with an unreachable replica. Records on this node can still be read"
        ),
        (OutageChange::Begins { .. }, None) => {}
        (OutageChange::EndsAfter { ms }, _) => {
            let leader = leader.map(|leader| leader.0);
            dohle_base::info!(
                seconds = ms / 1000,
                leader,
                "this node has regained the quorum"
            );
        }
    }
}
