//! One node of a simulated ensemble: its disk, its clock, and its process, which runs the production `Member` and the production log.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;
use std::sync::Arc;

use uuid::Uuid;

use crate::app::App;
use crate::chance::Chance;
use crate::clients::Purpose;
use crate::disk::{CrashOutcome, new_disk};
use dohle_base::disk::crash::CrashStorage;
use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, TimestampMs, Zxid};
use dohle_controller::ConfigSchema;
use dohle_controller::placement::BrokerWeights;
use dohle_controller::testing::TwoKeys;
use dohle_member::{Host, Identity, Member, Now, Stored, Targets};
use dohle_zab::{Hello, Peer, Persist, Snapshot, Voter};
use dohle_zab_log::{Opened, SnapshotWriter, ZabLog};

pub(crate) const DIR: &str = "/data/zab";
/// Enough for a few batches. The production size is much larger, which is slower to write and tests nothing more.
const PREALLOCATED_BYTES: usize = 2048;
/// Clocks run up to this many permille fast.
const MAX_DRIFT: u64 = 20;

#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) node: NodeId,
    /// Distinguishes the addresses that the node has had.
    pub(crate) port: u16,
    /// The disk's directory id, which changes when the disk is wiped.
    pub(crate) directory: Uuid,
    pub(crate) disk: CrashStorage,
    /// The cluster id in the disk's `meta.properties`, once the node has joined.
    pub(crate) cluster_id: Option<String>,
    /// The disks that were removed from this node, as they were at the time.
    pub(crate) shelf: Vec<(Uuid, CrashStorage, Option<String>)>,
    /// The node does not start before this time, unless the faults have ended.
    pub(crate) away_until: u64,
    /// The node never starts again.
    pub(crate) is_retired: bool,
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
    /// The node's milliseconds per simulated second.
    clock_rate: u64,
}

pub(crate) struct SimulatedHost {
    pub(crate) chance: RefCell<Chance>,
    pub(crate) weights: Arc<BrokerWeights>,
}

impl Host for SimulatedHost {
    /// A key of `Running::open`.
    type Waiter = u64;

    fn random(&self) -> u64 {
        self.chance.borrow_mut().next()
    }

    fn new_id(&self) -> Uuid {
        Uuid::from_u64_pair(self.random(), self.random())
    }

    fn schema(&self) -> &dyn ConfigSchema {
        &TwoKeys
    }

    fn broker_weights(&self) -> Arc<BrokerWeights> {
        Arc::clone(&self.weights)
    }
}

/// The state of a node's running process.
pub(crate) struct Running {
    pub(crate) member: Member<SimulatedHost>,
    pub(crate) log: ZabLog,
    pub(crate) app: App,
    /// The epochs that this process has led.
    pub(crate) led_epochs: BTreeSet<u32>,
    pub(crate) targets: Targets,
    pub(crate) identity: Identity,
    /// The connections that the member has accepted, with their numbers.
    pub(crate) connected: BTreeMap<NodeId, (u64, Hello)>,
    /// The work of the log's thread. The first item is in progress.
    pub(crate) writes: VecDeque<DiskWork>,
    pub(crate) taking: Option<(SnapshotWriter, Snapshot)>,
    /// The requests without a response.
    pub(crate) open: BTreeMap<u64, Purpose>,
    /// The next wakeup time.
    pub(crate) timer: Option<u64>,
    pub(crate) lease_until: Tick,
    /// Until this time, the process may be fenced during its lease, because one of its connections was reset.
    pub(crate) is_reset_until: u64,
}

impl std::fmt::Debug for Running {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.peer().status().fmt(f)
    }
}

#[derive(Debug)]
pub(crate) enum DiskWork {
    Persist(Persist),
    BeforeSnapshot(Snapshot),
    AfterSnapshot(Zxid),
}

impl Server {
    pub(crate) fn new(node: NodeId, disk_latency: u64, chance: &mut Chance) -> Self {
        Self {
            node,
            port: node.0 as u16,
            directory: Uuid::from_u64_pair(chance.next(), chance.next()),
            disk: new_disk(),
            cluster_id: None,
            shelf: Vec::new(),
            away_until: 0,
            is_retired: false,
            life: 0,
            running: None,
            paused_until: 0,
            blocks_on_disk: chance.permille(300),
            disk_latency,
            clock_ahead: chance.below(1 << 40),
            clock_rate: 1000 + chance.between(0, MAX_DRIFT),
        }
    }

    pub(crate) fn address(&self) -> Voter {
        Voter::at("node", self.port)
    }

    pub(crate) fn clocks(&self, now: u64) -> Now {
        let tick = Tick(self.clock_ahead + now * self.clock_rate / 1_000_000);
        let wall = TimestampMs(now as i64 / 1000);
        let lease = tick;
        Now { tick, lease, wall }
    }

    /// The simulation time at which the node's clock reaches `tick`.
    pub(crate) fn time_of(&self, tick: Tick) -> u64 {
        (tick.0.saturating_sub(self.clock_ahead) * 1_000_000).div_ceil(self.clock_rate)
    }

    /// Whether the node is paused or blocked, so that its events must wait.
    pub(crate) fn is_busy(&self, now: u64) -> bool {
        let blocked = |running: &Running| self.blocks_on_disk && !running.writes.is_empty();
        now < self.paused_until || self.running.as_ref().is_none_or(blocked)
    }

    pub(crate) fn open_log(&self, salt: u32) -> Result<(ZabLog, Stored), String> {
        let opened = ZabLog::open(Arc::new(self.disk.clone()), Path::new(DIR), salt);
        let Opened {
            mut log,
            recovered,
            snapshot,
        } = opened.map_err(|error| error.to_string())?;
        log.preallocate(PREALLOCATED_BYTES);
        let stored = Stored {
            suspected_loss: log.track_extent(&recovered).map_err(|e| e.to_string())?,
            earlier_digests: log.take_earlier_digests(),
            recovered,
            snapshot,
        };
        Ok((log, stored))
    }

    /// Kills the process. Its pending writes may be partly completed.
    pub(crate) fn crash(&mut self, outcome: CrashOutcome, chance: &mut Chance) {
        if let Some(mut running) = self.running.take() {
            if chance.permille(500) {
                self.disk.fail_after(Some(chance.below(16) as usize));
                running.finish_writes();
            }
            self.disk = outcome.apply(&self.disk, chance);
        }
        self.paused_until = 0;
    }

    pub(crate) fn wipe(&mut self, chance: &mut Chance) {
        self.crash(CrashOutcome::Nothing, chance);
        let directory = Uuid::from_u64_pair(chance.next(), chance.next());
        let removed = self.swap_disk((directory, new_disk(), None));
        self.shelf.push(removed);
    }

    /// Replaces the current disk with the most recently removed one.
    pub(crate) fn put_back(&mut self, chance: &mut Chance) {
        self.crash(CrashOutcome::Nothing, chance);
        if let Some(disk) = self.shelf.pop() {
            let removed = self.swap_disk(disk);
            self.shelf.insert(0, removed);
        }
    }

    fn swap_disk(
        &mut self,
        (directory, disk, cluster_id): (Uuid, CrashStorage, Option<String>),
    ) -> (Uuid, CrashStorage, Option<String>) {
        (
            std::mem::replace(&mut self.directory, directory),
            std::mem::replace(&mut self.disk, disk),
            std::mem::replace(&mut self.cluster_id, cluster_id),
        )
    }
}

impl Running {
    pub(crate) fn new(member: Member<SimulatedHost>, log: ZabLog, app: App) -> Self {
        Self {
            identity: member.identity(),
            member,
            log,
            app,
            led_epochs: BTreeSet::new(),
            targets: Targets::new(),
            connected: BTreeMap::new(),
            writes: VecDeque::new(),
            taking: None,
            open: BTreeMap::new(),
            timer: None,
            lease_until: Tick(0),
            is_reset_until: 0,
        }
    }

    pub(crate) fn peer(&self) -> &Peer {
        self.member.peer()
    }

    /// Performs the pending writes until the disk stops.
    pub(crate) fn finish_writes(&mut self) {
        if let Some((writer, snapshot)) = self.taking.take()
            && writer.write(&snapshot).is_err()
        {
            return;
        }
        for work in std::mem::take(&mut self.writes) {
            let done = match work {
                DiskWork::Persist(persist) => self.log.persist(&persist.writes),
                DiskWork::AfterSnapshot(zxid) => self.log.after_snapshot(zxid),
                DiskWork::BeforeSnapshot(_) => Ok(()),
            };
            if done.is_err() {
                return;
            }
        }
    }
}
