//! The parameters of a run, all derived from its seed: the number of nodes, the latencies, and the kinds and frequency of faults.
//!
//! Each run uses only some faults. A run in which everything fails constantly makes little progress, and some bugs need long quiet periods or a
//! single kind of fault.

use crate::chance::Chance;
use dohle_base::types::NodeId;
use dohle_zab::Settings;

#[derive(Debug, Clone)]
pub(crate) struct Plan {
    /// How the ensemble bootstraps, and whether it can lose essential disks.
    pub(crate) beginning: InitialCluster,
    pub(crate) voters: i32,
    pub(crate) observers: i32,
    /// The nodes that register as brokers.
    pub(crate) brokers: Vec<NodeId>,
    pub(crate) clients: usize,
    pub(crate) snapshot_after_bytes: u64,
    /// The probability, in permille, that a node takes another input before it does its work.
    pub(crate) batching: u64,
    pub(crate) settings: Settings,
    /// The typical network latency, in microseconds.
    pub(crate) latency: u64,
    /// The typical latency of a write and its flush, in microseconds.
    pub(crate) disk_latency: u64,
    /// The time between a client's requests, in microseconds.
    pub(crate) think_time: u64,
    /// The maximum padding of a payload.
    pub(crate) padding: u64,
    /// The time between faults, in microseconds.
    pub(crate) fault_interval: u64,
    /// When the faults end.
    pub(crate) faults_until: u64,
    /// The node that `Fault::Swing` affects.
    pub(crate) swinging: usize,
    /// The probability, in permille, that a fault occurs before a ZAB promise or a similar write is durable.
    pub(crate) ambushes: u64,
    /// The relative frequency of each kind of fault, in the order of `Fault::ALL`.
    pub(crate) weights: [u64; Fault::ALL.len()],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InitialCluster {
    /// The voters start together. A disk is wiped only while the others can replace it.
    Given,
    /// The voters discover each other as they start. Any disk may be wiped or restored at any time.
    Founded,
    /// Like `Founded`, but the first node runs alone until `at`.
    Grown { at: u64 },
    /// The voters bootstrap as in `Founded`, and again after all their disks are wiped at `at`. No other disk is wiped.
    Refounded { at: u64 },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    Kill,
    PowerCut,
    PowerCutOfAll,
    KillLeader,
    PauseLeader,
    IsolateLeader,
    Pause,
    CutOneWay,
    CutBoth,
    Partition,
    Bridge,
    Swing,
    Isolate,
    SlowLink,
    SlowDisk,
    Reset,
    Duplicate,
    Reconfigure,
    Wipe,
}

impl Fault {
    pub(crate) const ALL: [Fault; 19] = [
        Fault::Kill,
        Fault::PowerCut,
        Fault::PowerCutOfAll,
        Fault::KillLeader,
        Fault::PauseLeader,
        Fault::IsolateLeader,
        Fault::Pause,
        Fault::CutOneWay,
        Fault::CutBoth,
        Fault::Partition,
        Fault::Bridge,
        Fault::Swing,
        Fault::Isolate,
        Fault::SlowLink,
        Fault::SlowDisk,
        Fault::Reset,
        Fault::Duplicate,
        Fault::Reconfigure,
        Fault::Wipe,
    ];

    /// Combinations of faults that interact badly. Some runs favor one of them.
    const FAVOURITES: [&'static [Fault]; 6] = [
        &[],
        &[
            Fault::PowerCutOfAll,
            Fault::KillLeader,
            Fault::SlowDisk,
            Fault::PowerCut,
        ],
        &[
            Fault::IsolateLeader,
            Fault::PauseLeader,
            Fault::CutOneWay,
            Fault::Partition,
            Fault::Reset,
        ],
        &[Fault::Bridge, Fault::Swing, Fault::Reset, Fault::PowerCut],
        &[Fault::Swing, Fault::PowerCut],
        &[Fault::Reconfigure, Fault::IsolateLeader, Fault::KillLeader],
    ];
}

impl Plan {
    /// `voters` is the initial number of voters.
    pub(crate) fn new(voters: i32, chance: &mut Chance) -> Self {
        let timeout_ms = chance.pick(&[60, 150, 400, 2000]).unwrap_or(400);
        let settings = Settings {
            election_settle_ms: chance.pick(&[0, 5, 20]).unwrap_or(5),
            election_repeat_ms: timeout_ms / 4,
            ping_interval_ms: timeout_ms / 4,
            timeout_ms,
            sync_timeout_ms: timeout_ms * chance.pick(&[4, 15]).unwrap_or(4),
            session_timeout_ms: timeout_ms,
            history_bytes: chance.pick(&[0, 2000, 1 << 20, 1 << 20]).unwrap_or(0),
            snapshot_chunk_bytes: chance.between(1000, 20_000) as usize,
            snapshot_window: chance.between(1, 4) as usize,
            max_snapshot_bytes: 1 << 26,
            last_counter: match chance.below(4) {
                0 => chance.between(5, 60) as u32,
                _ => u32::MAX,
            },
        };
        let favourites = chance.pick(&Fault::FAVOURITES).unwrap_or_default();
        let weights = Fault::ALL.map(|fault| match chance.below(2) {
            _ if favourites.contains(&fault) => 30,
            0 => 0,
            _ => chance.between(1, 10),
        });
        let observers = chance.below(if voters == 1 { 1 } else { 3 }) as i32;
        let brokers = chance.below(2) as i32 * (voters + observers);
        Self {
            beginning: InitialCluster::Given,
            voters,
            observers,
            brokers: (1..=brokers).map(NodeId).collect(),
            snapshot_after_bytes: chance.pick(&[500, 5000, 1 << 20, 1 << 20]).unwrap_or(0),
            batching: chance.pick(&[0, 0, 100, 400]).unwrap_or(0),
            clients: chance.pick(&[1, 3, 8]).unwrap_or(3),
            settings,
            latency: timeout_ms * 1000 / chance.pick(&[1000, 400, 150]).unwrap_or(400),
            disk_latency: timeout_ms * 1000 / chance.pick(&[1000, 100, 20]).unwrap_or(400),
            think_time: timeout_ms * 1000 / chance.pick(&[1, 4, 16]).unwrap_or(4),
            padding: chance.pick(&[0, 0, 20, 300]).unwrap_or(0),
            fault_interval: timeout_ms * 1000 * chance.between(1, 8) / 4,
            faults_until: timeout_ms * 1000 * chance.between(3, 40),
            swinging: chance.below(9) as usize,
            ambushes: chance.pick(&[0, 20, 100, 300]).unwrap_or(0),
            weights,
        }
    }

    /// A plan for the bootstrap simulations.
    pub(crate) fn of_a_founding(voters: i32, chance: &mut Chance) -> Self {
        let mut plan = Self::new(voters, chance);
        for (fault, weight) in Fault::ALL.iter().zip(&mut plan.weights) {
            match fault {
                Fault::Wipe => *weight = 40,
                // Manual removal of voters is out of scope here.
                Fault::Reconfigure => *weight = 0,
                _ => {}
            }
        }
        let at = chance.below(plan.faults_until / 2);
        let grows = chance.permille(400);
        if !grows && chance.permille(400) {
            return plan.refounded(chance);
        }
        let beginning = if grows {
            InitialCluster::Grown { at }
        } else {
            InitialCluster::Founded
        };
        Self { beginning, ..plan }
    }

    pub(crate) fn without(mut self, faults: &[Fault]) -> Self {
        for (fault, weight) in Fault::ALL.iter().zip(&mut self.weights) {
            if faults.contains(fault) {
                *weight = 0;
            }
        }
        self
    }

    fn refounded(self, chance: &mut Chance) -> Self {
        let at = chance.between(self.faults_until / 4, self.faults_until / 2);
        let observers = self.observers.max(1);
        Self {
            beginning: InitialCluster::Refounded { at },
            observers,
            ..self.without(&[Fault::Wipe])
        }
    }

    /// A plan for an ensemble that serves another simulation. It is fast, runs as long as that simulation, and never loses a disk permanently.
    #[cfg(test)]
    pub(crate) fn of_a_cluster(voters: i32, chance: &mut Chance) -> Self {
        const QUICK_MS: u64 = 150;
        let mut plan = Self::new(voters, chance);
        while plan.settings.timeout_ms > QUICK_MS {
            plan = Self::new(voters, chance);
        }
        Self {
            observers: 0,
            brokers: Vec::new(),
            clients: 1,
            fault_interval: chance.between(100, 800) * 1000,
            faults_until: u64::MAX / 2,
            ..plan.without(&[Fault::Wipe])
        }
    }

    pub(crate) fn pick_fault(&self, chance: &mut Chance) -> Option<Fault> {
        let mut at = chance.below(self.weights.iter().sum());
        for (fault, weight) in Fault::ALL.iter().zip(self.weights) {
            match at.checked_sub(weight) {
                Some(rest) => at = rest,
                None => return Some(*fault),
            }
        }
        None
    }
}
