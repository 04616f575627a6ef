//! Deliberate bugs that the simulator must detect. Compiled only for tests.
//!
//! Each reproduces either a known bug (from a ZOOKEEPER issue or the notes on ZooKeeper's specification) or a plausible mistake in this code.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "test code"
)]

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Mutation {
    #[default]
    None,
    /// ZOOKEEPER-2845: proposals that are truncated on disk stay in memory, and count in the next election.
    TruncatedOnDiskOnly,
    /// ZOOKEEPER-3911, 3023 and 4785: NEWLEADER is acknowledged before the history is durable.
    NewLeaderAckedEarly,
    /// ZOOKEEPER-4643: currentEpoch is written before that epoch's history.
    EpochBeforeHistory,
    /// ZOOKEEPER-4646: a proposal is acknowledged before it is written.
    AckBeforeWrite,
    /// ZOOKEEPER-4685: proposals are acknowledged during synchronization, and those ACKs are mistaken for the ACK of NEWLEADER.
    EarlyAckCounts,
    /// ZOOKEEPER-4925: the learner does not write the proposals between NEWLEADER and UPTODATE.
    HolesOnJoining,
    /// ZOOKEEPER-1277: the counter overflows into the epoch.
    CounterOverflow,
    /// PROPOSE is not sent to learners that have not received UPTODATE yet.
    ProposeToUpToDateOnly,
    /// The leader sends a proposal twice, and the learner appends it twice.
    DuplicateProposeTaken,
    /// UPTODATE carries the commit point from the time of NEWLEADER, and pings carry none.
    UpToDateCarriesOldCommit,
    /// Half of the voters count as a quorum.
    QuorumOffByOne,
    /// Observers count in quorums.
    ObserversCounted,
    /// TRUNC is ignored.
    TruncationSkipped,
    /// A configuration takes effect only when it is committed.
    ReconfigAtCommit,
    /// A voter can be added or removed while another change is uncommitted.
    ReconfigWhilePending,
    /// The voters can be changed although a majority of the new voters is not responding.
    ReconfigWithoutQuorum,
    /// An epoch that was promised to another leader is promised again.
    EpochPromisedTwice,
    /// A leader continues although a member of its quorum has a better history.
    BetterHistoryIgnored,
    /// ACKEPOCH is sent before acceptedEpoch is durable.
    AckEpochEarly,
    /// Acknowledgments for an earlier leader are still sent.
    StaleAckSent,
    /// SYNC is answered without asking a quorum.
    SyncUnconfirmed,
    /// A committed proposal is delivered before it is durable locally.
    DeliverBeforeDurable,
    /// A node with an empty disk bootstraps a cluster although a voter is unreachable.
    FoundsWithoutAllVoters,
    /// A wiped disk votes in place of the previous disk.
    AnyDiskVotes,
    /// A lost disk's vote moves to the new disk in one step, so the old and new quorums need not overlap.
    DiskExchangedInOneStep,
    /// Nodes identify their cluster only by its id, which `cluster.id` can give to several clusters.
    FoundingUnmarked,
    /// Nodes compare their clusters only at the handshake, when a bootstrapping node has none yet.
    LinksJudgedOnce,
    /// A log that has lost its tail is treated as complete, because nothing records how long it was.
    ExtentUnchecked,
    /// An invalid last batch is always treated as a write that was never acknowledged.
    TornTailTrusted,
    /// The intact prefix of a damaged log counts in elections.
    DamagedHistoryVotes,
    /// A node with a damaged file refuses to start.
    DamageRefused,
    /// Histories with equal zxids are assumed to be equal.
    ChecksumsIgnored,
    /// A request that changed nothing gets no response if a later one is committed during a failover.
    OvertakenRequestsDropped,
    /// A new leader decides a resent command again.
    DuplicatesDecided,
    /// A node tells no other node the leader's address.
    NoReferrals,
    /// A node dials only those of `ensemble.voters` that are voters in its log.
    OptionsNotDialed,
    /// A former voter follows a leader only together with a quorum of the voters in its own log.
    JoinsOnlyWithQuorum,
    /// A connection that has timed out counts as the exit of its process.
    SilenceMeansExit,
    /// A lease begins although its broker has not applied a fencing that the leader has proposed.
    LeaseIgnoresProposedFencing,
    /// A broker's session lasts for as long as another process of its node is connected.
    RestartKeepsSession,
    /// A new leader continues with the next producer id in its metadata.
    ProducerIdsNotSkipped,
    /// Every new leader skips the same number of producer ids.
    ProducerIdsSkippedEqually,
}

impl Mutation {
    /// The mutations of the peer's protocol. The others concern its files, or the member around it.
    pub const ALL: [Mutation; 25] = [
        Mutation::TruncatedOnDiskOnly,
        Mutation::NewLeaderAckedEarly,
        Mutation::EpochBeforeHistory,
        Mutation::AckBeforeWrite,
        Mutation::EarlyAckCounts,
        Mutation::HolesOnJoining,
        Mutation::CounterOverflow,
        Mutation::ProposeToUpToDateOnly,
        Mutation::DuplicateProposeTaken,
        Mutation::UpToDateCarriesOldCommit,
        Mutation::QuorumOffByOne,
        Mutation::ObserversCounted,
        Mutation::TruncationSkipped,
        Mutation::ReconfigAtCommit,
        Mutation::ReconfigWhilePending,
        Mutation::ReconfigWithoutQuorum,
        Mutation::EpochPromisedTwice,
        Mutation::BetterHistoryIgnored,
        Mutation::AckEpochEarly,
        Mutation::StaleAckSent,
        Mutation::SyncUnconfirmed,
        Mutation::DeliverBeforeDurable,
        Mutation::FoundsWithoutAllVoters,
        Mutation::AnyDiskVotes,
        Mutation::DiskExchangedInOneStep,
    ];
}
