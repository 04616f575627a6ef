//! A peer's timeouts and limits. The defaults match those of the corresponding options.

/// Values are in milliseconds, unless the name says otherwise.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// How long to wait for a better vote once a candidate has a quorum.
    pub election_settle_ms: u64,
    /// How often a looking node resends its vote.
    pub election_repeat_ms: u64,
    /// How often a leader pings.
    pub ping_interval_ms: u64,
    /// How long a follower waits for its leader, and a leader for a quorum, before starting an election.
    pub timeout_ms: u64,
    /// How long a new leader waits for a quorum to receive its history.
    pub sync_timeout_ms: u64,
    /// `broker.session.timeout.ms`: how long a learner may be silent before its session expires.
    pub session_timeout_ms: u64,
    /// The bytes of committed proposals to keep in memory. A learner that is further behind gets a snapshot.
    pub history_bytes: usize,
    pub snapshot_chunk_bytes: usize,
    /// The maximum number of chunks in flight.
    pub snapshot_window: usize,
    /// A larger snapshot is rejected.
    pub max_snapshot_bytes: u64,
    /// The last counter of an epoch, after which an election starts. Only tests set it below `u32::MAX`.
    pub last_counter: u32,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            election_settle_ms: 20,
            election_repeat_ms: 200,
            ping_interval_ms: 500,
            timeout_ms: 2_000,
            sync_timeout_ms: 30_000,
            session_timeout_ms: 2_000,
            history_bytes: 16 << 20,
            snapshot_chunk_bytes: 256 << 10,
            snapshot_window: 4,
            max_snapshot_bytes: 4 << 30,
            last_counter: u32::MAX,
        }
    }
}
