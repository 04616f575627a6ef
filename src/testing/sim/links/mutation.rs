//! Deliberate bugs in a cluster link. The simulation must find each of them.

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Mutation {
    #[default]
    None,
    /// A transactional id keeps the producer id that it had before the link.
    KeepOldProducerId,
    /// The reverse link resumes from the checkpoint of an earlier promotion.
    TrustEarlierCheckpoint,
    /// Local retention applies to mirror topics.
    ApplyLocalRetention,
    /// Copied offsets are never renewed, so their retention period starts when they are first copied.
    NeverRenewOffsets,
    /// A commit is copied only if its offset changes.
    IgnoreCommitMetadata,
    /// Sealing ends when the link is deleted.
    SealOnlyWithLink,
    /// A leader reports the start offset of its locally written records before the mirrored records are replicated.
    SealBeforeReplication,
    /// A commit keeps a leader epoch that the mirror partition has not reached.
    CopyUnknownEpoch,
    /// The reverse link sends a whole fetch as one batch.
    SendOneBatch,
    /// Finishing a reverse link waits for a checkpoint of every partition.
    WaitForEveryCheckpoint,
    /// A group's offsets are committed in one request.
    CommitAllTogether,
    /// A group that the link's user may not describe fails the query for all groups.
    FailOnHiddenGroups,
    /// The link keeps the trust store that it read first.
    NeverRereadFiles,
    /// A group's promotion waits for an offset beyond the end of the log.
    WaitBeyondLogEnd,
    /// The link fetches while the source has muted its connection.
    IgnoreFetchQuota,
    /// The source's tiered storage metadata is mirrored like any other topic.
    MirrorRemoteLogMetadata,
    /// The life cycle's blockers are not published.
    HideBlockers,
    /// The reverse link replaces the offset of a group that has already resumed on the source.
    RewindResumedGroup,
}

impl Mutation {
    /// Each mutation, the seed that last found it, and part of the failing check's message.
    pub(super) const FOUND: [(Mutation, u64, &str); 18] = [
        (
            Mutation::KeepOldProducerId,
            1,
            "acknowledged but not stored",
        ),
        (Mutation::TrustEarlierCheckpoint, 13, "after the failback"),
        (Mutation::ApplyLocalRetention, 1, "the source still serves"),
        (Mutation::NeverRenewOffsets, 1, "about to expire"),
        (Mutation::IgnoreCommitMetadata, 4, "stale commit"),
        (Mutation::SealOnlyWithLink, 56, "stays open"),
        (Mutation::SealBeforeReplication, 27, "counts as copied"),
        (Mutation::CopyUnknownEpoch, 1, "unknown leader epoch"),
        (Mutation::SendOneBatch, 1, "never finishes"),
        (Mutation::WaitForEveryCheckpoint, 16, "never finishes"),
        (Mutation::CommitAllTogether, 3, "is never promoted"),
        (Mutation::FailOnHiddenGroups, 1, "is never promoted"),
        (Mutation::NeverRereadFiles, 48, "never catches up"),
        (Mutation::WaitBeyondLogEnd, 22, "is never promoted"),
        (Mutation::IgnoreFetchQuota, 1, "reported as an outage"),
        (Mutation::MirrorRemoteLogMetadata, 1, "internal topic"),
        (Mutation::HideBlockers, 7, "reports no blocker"),
        (Mutation::RewindResumedGroup, 28, "is rewound"),
    ];
}
