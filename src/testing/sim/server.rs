//! One node of a simulated ensemble: the real peer, the real log on a simulated disk, and a minimal driver.
//!
//! The driver follows the contract in `zab::ready`. It performs writes in order and confirms each when it is durable, sends messages
//! immediately, and applies committed proposals. It holds responses and reads until their zxid is applied locally, and drops them when an
//! election begins.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use uuid::Uuid;

use crate::app::App;
use crate::chance::Chance;
use crate::clients::ClientOperation;
use crate::disk::{CrashOutcome, new_disk};
use crate::history::RequestId;
use dohle_base::disk::crash::CrashStorage;
use dohle_base::disk::storage::Storage;
use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, Zxid};
use dohle_zab::{Peer, PeerOptions, Persist, Settings, Snapshot, Voters};
use dohle_zab_log::{Opened, SnapshotWriter, ZabLog, ZabLogError};

pub(crate) const DIR: &str = "/data/zab";
/// Enough for a few batches. The production size is much larger, which is slower to write and tests nothing more.
const PREALLOCATED_BYTES: usize = 2048;

#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) node: NodeId,
    /// The disk's directory id, which changes when the disk is wiped.
    pub(crate) directory: Uuid,
    pub(crate) disk: CrashStorage,
    /// The cluster mark on this disk, once the node has applied it.
    pub(crate) founding: Option<u64>,
    /// The disks that were removed from this node, as they were at the time.
    pub(crate) shelf: Vec<(Uuid, CrashStorage)>,
    /// The node does not start before this time.
    pub(crate) away_until: u64,
    /// Whether the node verifies its files and its history, as the current release does. If false, it models an earlier release.
    pub(crate) has_checks: bool,
    /// The number of starts.
    pub(crate) life: u64,
    pub(crate) running: Option<Running>,
    /// The node is paused until this time.
    pub(crate) paused_until: u64,
    /// Whether the node blocks while its disk writes.
    pub(crate) blocks_on_disk: bool,
    /// The typical disk latency, in microseconds.
    pub(crate) disk_latency: u64,
    /// How far the node's clock is ahead of the simulation's, in milliseconds.
    clock_ahead: u64,
}

/// The state of a node's running process.
#[derive(Debug)]
pub(crate) struct Running {
    pub(crate) peer: Peer,
    pub(crate) log: ZabLog,
    pub(crate) app: App,
    /// The hello that each peer sent when its connection opened.
    pub(crate) hellos: BTreeMap<NodeId, dohle_zab::Hello>,
    /// The peers whose connections this node considers open.
    pub(crate) connected: BTreeSet<NodeId>,
    /// The writes that are not durable yet. The first is in progress.
    pub(crate) writes: VecDeque<Persist>,
    /// The requests that this leader has proposed but not applied.
    pub(crate) proposed: BTreeMap<RequestId, Zxid>,
    /// The pending client requests.
    pub(crate) pending: BTreeMap<u64, ClientRequest>,
    /// Responses that are sent once their zxid is applied.
    pub(crate) parked: Vec<(Zxid, ClientRequest)>,
    pub(crate) taking: Option<PendingSnapshot>,
    /// The next wakeup time.
    pub(crate) timer: Option<u64>,
    /// Whether a peer is waiting for a snapshot.
    pub(crate) snapshot_wanted: bool,
}

/// One attempt of a client's request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClientRequest {
    pub(crate) client: usize,
    pub(crate) attempt: u64,
    pub(crate) operation: ClientOperation,
}

/// A snapshot that is being written.
#[derive(Debug)]
pub(crate) struct PendingSnapshot {
    pub(crate) writer: SnapshotWriter,
    pub(crate) snapshot: Snapshot,
}

impl Server {
    pub(crate) fn new(node: NodeId, disk_latency: u64, chance: &mut Chance) -> Self {
        Self {
            node,
            directory: Uuid::from_u64_pair(chance.next(), chance.next()),
            disk: new_disk(),
            founding: None,
            shelf: Vec::new(),
            away_until: 0,
            has_checks: false,
            life: 0,
            running: None,
            paused_until: 0,
            blocks_on_disk: chance.permille(300),
            disk_latency,
            clock_ahead: chance.below(1 << 40),
        }
    }

    pub(crate) fn tick(&self, now: u64) -> Tick {
        Tick(self.clock_ahead + now / 1000)
    }

    /// The simulation time at which the node's clock reaches `tick`.
    pub(crate) fn time_of(&self, tick: Tick) -> u64 {
        tick.0.saturating_sub(self.clock_ahead) * 1000
    }

    /// Whether the node is paused or blocked, so that its events must wait.
    pub(crate) fn is_busy(&self, now: u64) -> bool {
        let blocked = |running: &Running| self.blocks_on_disk && !running.writes.is_empty();
        now < self.paused_until || self.running.as_ref().is_none_or(blocked)
    }

    /// Loads the node's state from disk, without starting the peer.
    pub(crate) fn start(
        &mut self,
        voters: &Voters,
        settings: &Settings,
        awaits_peers: bool,
        chance: &mut Chance,
    ) -> Result<&mut Running, String> {
        self.life += 1;
        let storage: Arc<dyn Storage> = Arc::new(self.disk.clone());
        let salt = chance.next() as u32;
        let opened = ZabLog::open(storage, Path::new(DIR), salt).map_err(|e| e.to_string())?;
        let Opened {
            mut log,
            recovered,
            snapshot,
        } = opened;
        log.preallocate(PREALLOCATED_BYTES);
        let app = match snapshot {
            Some(body) => App::from_snapshot(recovered.snapshot, &body)
                .ok_or("the snapshot's body is not what was written")?,
            None => App::default(),
        };
        let options = PeerOptions {
            directory: Some(self.directory),
            cluster_id: None,
            asks: awaits_peers,
            settings: settings.clone(),
            seed: chance.next(),
            ..PeerOptions::new(self.node, voters.clone())
        };
        let suspected_loss = self.has_checks.then(|| log.track_extent(&recovered));
        let suspected_loss = suspected_loss.transpose().map_err(|e| e.to_string())?;
        let mut peer = Peer::new(options, recovered).map_err(|e| e.to_string())?;
        if let Some(suspected_loss) = suspected_loss {
            peer.enable_checks(suspected_loss, log.take_earlier_digests());
        }
        Ok(self.running.insert(Running {
            peer,
            log,
            app,
            hellos: BTreeMap::new(),
            connected: BTreeSet::new(),
            writes: VecDeque::new(),
            proposed: BTreeMap::new(),
            pending: BTreeMap::new(),
            parked: Vec::new(),
            taking: None,
            timer: None,
            snapshot_wanted: false,
        }))
    }

    /// Kills the process. Its pending writes may be partly completed.
    pub(crate) fn crash(&mut self, outcome: CrashOutcome, chance: &mut Chance) {
        if let Some(mut running) = self.running.take() {
            if chance.permille(500) {
                self.disk.fail_after(Some(chance.below(16) as usize));
                running.write_on();
            }
            self.disk = outcome.apply(&self.disk, chance);
        }
        self.paused_until = 0;
    }

    pub(crate) fn wipe(&mut self, chance: &mut Chance) {
        self.crash(CrashOutcome::Nothing, chance);
        self.shelf.push((
            self.directory,
            std::mem::replace(&mut self.disk, new_disk()),
        ));
        self.directory = Uuid::from_u64_pair(chance.next(), chance.next());
        self.founding = None;
    }

    /// Updates the cluster mark. Call it after applying proposals.
    pub(crate) fn learn_founding(&mut self) {
        let applied = || self.running.as_ref()?.app.founding();
        self.founding = self.founding.or_else(applied);
    }

    /// Replaces the current disk with the most recently removed one.
    pub(crate) fn put_back(&mut self, chance: &mut Chance) {
        self.crash(CrashOutcome::Nothing, chance);
        if let Some((directory, disk)) = self.shelf.pop() {
            let present = std::mem::replace(&mut self.directory, directory);
            let disk = std::mem::replace(&mut self.disk, disk);
            self.shelf.insert(0, (present, disk));
        }
    }
}

impl Running {
    /// Performs the pending writes until the disk stops.
    fn write_on(&mut self) {
        if let Some(taking) = self.taking.take()
            && taking.writer.write(&taking.snapshot).is_err()
        {
            return;
        }
        for persist in &self.writes {
            if self.log.persist(&persist.writes).is_err() {
                return;
            }
        }
    }

    /// Starts a snapshot. Later proposals go to a new segment.
    pub(crate) fn begin_snapshot(&mut self) {
        self.log.before_snapshot();
        self.taking = Some(PendingSnapshot {
            writer: self.log.snapshot_writer(),
            snapshot: Snapshot {
                zxid: self.app.zxid,
                voters: self.peer.voters_at(self.app.zxid).clone(),
                body: self.app.to_snapshot(),
            },
        });
    }

    pub(crate) fn end_snapshot(&mut self) -> Result<(), ZabLogError> {
        let Some(taking) = self.taking.take() else {
            return Ok(());
        };
        let written = taking.writer.write(&taking.snapshot);
        written.expect("the disk works until it crashes");
        self.log.after_snapshot(taking.snapshot.zxid)
    }

    /// Drops the requests that were sent to the previous leader.
    pub(crate) fn clear_pending(&mut self) {
        self.proposed.clear();
        self.pending.clear();
        self.parked.clear();
    }

    /// Takes the held responses whose zxid has been applied.
    pub(crate) fn take_parked(&mut self) -> Vec<ClientRequest> {
        let applied = self.app.zxid;
        let due = self.parked.extract_if(.., |(zxid, _)| *zxid <= applied);
        due.map(|(_, request)| request).collect()
    }

    pub(crate) fn body(&self) -> (Zxid, Bytes) {
        (self.app.zxid, self.app.to_snapshot())
    }
}
