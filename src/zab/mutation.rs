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
    /// 2845: what is truncated on disk stays in memory, and counts in the next election.
    TruncatedOnDiskOnly,
    /// 3911, 3023, 4785: NEWLEADER is acknowledged before the history is durable.
    NewLeaderAckedEarly,
    /// 4643: currentEpoch is written before the history it speaks of.
    EpochBeforeHistory,
    /// 4646: a proposal is acknowledged before it is written.
    AckBeforeWrite,
    /// 4685: proposals of the synchronization are acknowledged, and taken for NEWLEADER's acknowledgement.
    EarlyAckCounts,
    /// 4925: what is proposed between NEWLEADER and UPTODATE is not written by the learner.
    HolesOnJoining,
    /// 1277: the counter runs into the epoch.
    CounterOverflow,
    /// PROPOSE does not go to those who have not got UPTODATE yet.
    ProposeToUpToDateOnly,
    /// A proposal that comes twice is taken twice. (The leader sends one twice.)
    DuplicateProposeTaken,
    /// UPTODATE carries what was committed when NEWLEADER was sent, and pings carry nothing.
    UpToDateCarriesOldCommit,
    /// Half of the voters is a quorum.
    QuorumOffByOne,
    /// Observers count in quorums.
    ObserversCounted,
    /// TRUNC is not carried out.
    TruncationSkipped,
    /// A configuration takes effect when it is committed.
    ReconfigAtCommit,
    /// A voter may come or go while another change is not committed.
    ReconfigWhilePending,
    /// An epoch that was promised to another leader is promised again.
    EpochPromisedTwice,
    /// A leader goes on although somebody in its quorum has a better history.
    BetterHistoryIgnored,
    /// ACKEPOCH goes before acceptedEpoch is durable.
    AckEpochEarly,
    /// Acknowledgements for an earlier leader are still sent.
    StaleAckSent,
    /// SYNC is answered without asking a quorum.
    SyncUnconfirmed,
    /// A commit is delivered that is not durable here.
    DeliverBeforeDurable,
    /// A server with an empty disk founds a cluster although a voter cannot be asked.
    FoundsUnasked,
    /// An emptied disk votes with what the one before it promised.
    AnyDiskVotes,
    /// The vote of a lost disk goes to the new one in one step: quorums of before and after need not meet.
    DiskExchangedAtOnce,
    /// Servers know their cluster by its id alone, which `cluster.id` gives to every founding.
    FoundingUnmarked,
    /// Servers compare their clusters at the handshake only, when one that founds has none yet.
    LinksJudgedOnce,
    /// A log that has lost its end passes for complete, because nothing records how long it was.
    ExtentUnchecked,
    /// An invalid last batch is always taken for a write that was never acknowledged.
    TornTailTrusted,
    /// The intact prefix of a damaged log counts in elections.
    DamagedHistoryVotes,
    /// A node with a damaged file refuses to start.
    DamageRefused,
    /// Histories with equal zxids are taken for equal.
    ChecksumsIgnored,
}

impl Mutation {
    /// Of the peer. `FoundingUnmarked` and `LinksJudgedOnce` are of its links.
    pub const ALL: [Mutation; 24] = [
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
        Mutation::EpochPromisedTwice,
        Mutation::BetterHistoryIgnored,
        Mutation::AckEpochEarly,
        Mutation::StaleAckSent,
        Mutation::SyncUnconfirmed,
        Mutation::DeliverBeforeDurable,
        Mutation::FoundsUnasked,
        Mutation::AnyDiskVotes,
        Mutation::DiskExchangedAtOnce,
    ];
}
