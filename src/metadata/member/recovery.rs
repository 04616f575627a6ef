//! Creates a member from its options and the contents of its disk.

use std::collections::VecDeque;

use bytes::Bytes;
use uuid::Uuid;

use crate::apply::ClusterIdentity;
use crate::connections::Connections;
use crate::interface::{Failure, Host, Now};
use crate::member::Member;
use crate::requests::{OpenLimits, Requests};
use crate::snapshots::Snapshots;
use dohle_base::cluster_format::ClusterFormat;
use dohle_base::rate_windows::Windows;
use dohle_base::state_machine::Tick;
use dohle_base::types::NodeId;
use dohle_controller::lease::Lease;
use dohle_controller::records::Record;
use dohle_controller::sessions::Sessions;
use dohle_controller::snapshot::decode_records;
use dohle_controller::{MetadataImage, Settings, releases};
use dohle_security::token_bucket::Buckets;
use dohle_zab::checksums::Digest;
use dohle_zab::lost_proposals::SuspectedLoss;
use dohle_zab::{Peer, PeerOptions, Proposal, ProposalKind, Recovered, Voters, founding};

#[derive(Debug, Clone)]
pub struct MemberOptions {
    pub node: NodeId,
    /// Identifies this process.
    pub incarnation: Uuid,
    /// `ensemble.voters`.
    pub voters: Voters,
    /// The directory id of this node's data.
    pub directory: Option<Uuid>,
    /// `cluster.id`.
    pub wanted_cluster: Option<String>,
    /// The cluster id recorded in any of the node's log directories.
    pub cluster_id: Option<String>,
    /// False for a single node that no other node will join. It needs no lease.
    pub has_peers: bool,
    /// The node's peer listener is bound to its own entry in `voters`, which proves that entry.
    pub listens_as_named: bool,
    pub settings: Settings,
    pub zab: dohle_zab::Settings,
    pub open: OpenLimits,
    /// The windows of the quota on partition creations and deletions.
    pub mutation_windows: Windows,
    /// A log shorter than this is not worth a snapshot.
    pub snapshot_after_bytes: u64,
    /// The format of a cluster that this node bootstraps.
    pub first_format: ClusterFormat,
}

/// The contents of the metadata directory.
#[derive(Debug)]
pub struct Stored {
    pub recovered: Recovered,
    pub snapshot: Option<Bytes>,
    /// The evidence for `Peer::enable_checks`.
    pub suspected_loss: Option<SuspectedLoss>,
    pub earlier_digests: Vec<Digest>,
}

impl<H: Host> Member<H> {
    /// The member does nothing until `start`.
    pub fn recover(options: MemberOptions, stored: Stored, host: H) -> Result<Self, Failure> {
        let recovered = stored.recovered;
        let image = match &stored.snapshot {
            Some(body) => MetadataImage::from_snapshot(body, recovered.snapshot)
                .map_err(|error| Failure::Records(recovered.snapshot, error))?,
            None => MetadataImage::default(),
        };
        let cluster_id = Some(image.cluster_id().to_owned()).filter(|id| !id.is_empty());
        // Use the log's cluster mark only if this node has joined before. Otherwise the first records of its log may not have been committed.
        let founding = (options.cluster_id.as_ref())
            .and_then(|_| image.founding().or_else(|| mark_in(&recovered.proposals)));
        let cluster = ClusterIdentity::new(cluster_id.is_some(), founding);
        let peer_options = PeerOptions {
            directory: options.directory,
            cluster_id: cluster_id.or_else(|| options.cluster_id.clone()),
            wanted_cluster: options.wanted_cluster.clone(),
            asks: true,
            settings: options.zab.clone(),
            seed: host.random(),
            ..PeerOptions::new(options.node, options.voters.clone())
        };
        let mut peer = Peer::new(peer_options, recovered)?;
        peer.enable_checks(stored.suspected_loss, stored.earlier_digests);
        peer.announce_format(releases::NEWEST);
        if !options.has_peers {
            founding::can_be_alone(options.node, peer.voters())?;
        }
        let mut sessions = Sessions::default();
        // A single node has no other broker to hand its partitions to.
        let leases_end = Tick(if options.has_peers { 0 } else { u64::MAX });
        sessions.on_connected(options.node, options.incarnation, leases_end);
        let snapshot_bytes = stored.snapshot.map_or(0, |body| body.len() as u64);
        let session_timeout_ms = i64::try_from(options.zab.session_timeout_ms).unwrap_or(i64::MAX);
        Ok(Self {
            host,
            now: Now::default(),
            peer,
            snapshots: Snapshots::new(options.snapshot_after_bytes.max(snapshot_bytes), &image),
            image,
            cluster,
            leader: None,
            leadership: None,
            buckets: Buckets::new(options.mutation_windows),
            connections: Connections::default(),
            dialing: Default::default(),
            sessions,
            lease: Lease::of_session(session_timeout_ms),
            requests: Requests::new(options.open),
            syncs: Default::default(),
            outage: Default::default(),
            scratch: Default::default(),
            outputs: VecDeque::new(),
            options,
        })
    }
}

/// The cluster mark, if the log has it. Only the first proposals and short ones are searched: a new cluster writes the mark at the start, and `migrate`
/// writes it in a proposal of its own.
fn mark_in(proposals: &[Proposal]) -> Option<u64> {
    const FIRST: usize = 8;
    const SHORT_BYTES: usize = 128;
    let changes = proposals
        .iter()
        .filter(|proposal| proposal.kind == ProposalKind::Data);
    let mut records = changes
        .enumerate()
        .filter(|(index, entry)| *index < FIRST || entry.payload.len() <= SHORT_BYTES)
        .flat_map(|(_, entry)| decode_records(&entry.payload).unwrap_or_default());
    records.find_map(|record| match record {
        Record::Cluster(cluster) => cluster.founding,
        _ => None,
    })
}
