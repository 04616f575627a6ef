//! The balancer's state as operators see it. The active controller sends it to the brokers, so that each can serve `/balance`.

use serde::{Deserialize, Serialize};

/// The maximum number of moves that an overview lists.
pub const MAX_LISTED_MOVES: usize = 100;

/// Why a rebalance started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// A broker is marked as unsettled.
    Requested,
    Drain,
    FillingDisk,
    UnevenTraffic,
    UnevenBytes,
}

impl Cause {
    pub fn describe(self) -> &'static str {
        match self {
            Self::Requested => "a broker joined or changed its rack, or an operator requested it",
            Self::Drain => "a broker is being drained or is permanently gone",
            Self::FillingDisk => "a disk is filling up",
            Self::UnevenTraffic => "traffic is uneven",
            Self::UnevenBytes => "disk use is uneven",
        }
    }
}

/// Why a partition moves, most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    FillingDisk,
    Drain,
    Racks,
    Bytes,
    Traffic,
    ReplicaCount,
    LeaderCount,
    /// A user or an earlier plan started the reassignment.
    StartedEarlier,
}

impl Reason {
    pub(super) fn is_mandatory(self) -> bool {
        self <= Self::Drain
    }

    pub fn describe(self) -> &'static str {
        match self {
            Self::FillingDisk => "filling disk",
            Self::Drain => "drain",
            Self::Racks => "rack spread",
            Self::Bytes => "disk use",
            Self::Traffic => "traffic",
            Self::ReplicaCount => "replica count",
            Self::LeaderCount => "leader count",
            Self::StartedEarlier => "started earlier",
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Overview {
    /// Empty if the balancer uses only counts.
    pub loads: Vec<BrokerUsage>,
    pub plan: Option<Progress>,
    /// The number of replicas that must leave their broker but fit on no disk.
    pub replicas_without_space: usize,
    /// Sentences that explain why the balancer waits, or what it cannot do. They name no topics.
    pub notes: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerUsage {
    pub id: i32,
    /// The size of the broker's replicas once the running moves are complete.
    pub bytes: u64,
    pub target_bytes: u64,
    pub traffic_bytes_per_second: u64,
    /// At 100, the disk rejects writes.
    pub disk_percent: u8,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub cause: Cause,
    /// Rebalancing is paused, so no move starts.
    pub is_preview: bool,
    pub total_bytes: u64,
    pub copied_bytes: u64,
    pub completed_moves: usize,
    pub running_moves: usize,
    pub pending_moves: usize,
    /// The number of replicas that the pending moves copy.
    pub pending_copies: usize,
    /// The first moves, starting with the running ones.
    pub moves: Vec<ListedMove>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedMove {
    pub topic: String,
    pub partition: i32,
    /// Replica lists, with the preferred leader first.
    pub from: Vec<i32>,
    pub to: Vec<i32>,
    pub reason: Reason,
    pub bytes: u64,
    /// `None` until the move starts.
    pub copied_bytes: Option<u64>,
}

impl Progress {
    /// The number of running and pending moves that `moves` omits.
    pub fn unlisted_moves(&self) -> usize {
        (self.running_moves + self.pending_moves).saturating_sub(self.moves.len())
    }
}

impl ListedMove {
    /// For example, `1,2,3 -> 1,2,4`.
    pub fn describe_replicas(&self) -> String {
        let list = |ids: &[i32]| ids.iter().map(i32::to_string).collect::<Vec<_>>().join(",");
        format!("{} -> {}", list(&self.from), list(&self.to))
    }

    pub fn describe_progress(&self) -> String {
        match self.copied_bytes {
            Some(copied) => format!("{}%", copied.saturating_mul(100) / self.bytes.max(1)),
            None => "pending".to_owned(),
        }
    }
}
