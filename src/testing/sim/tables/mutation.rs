//! Deliberate bugs that the simulation must detect. They are injected through the environment of the production code.

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Mutation {
    #[default]
    None,
    /// A commit does not assert its parent snapshot.
    UnconditionalCommit,
    /// A conflict counts as proof that the commit's files are unused.
    DeleteAfterConflict,
    /// A failed upload counts as complete.
    IgnoreFailedUpload,
    /// The key index keeps the first row of a key.
    StaleKeyIndex,
    /// Jobs convert the records of aborted transactions.
    ReadAborted,
    /// Jobs do not compare leader epochs, so they miss a truncation.
    IgnoreLeaderEpoch,
    /// The sweep considers only the current snapshot.
    SweepOldSnapshots,
    /// The sweep never finds a file.
    NoSweep,
    /// The dead-letter table does not record which round it has received.
    ForgetDelivery,
    /// A committer writes to the table of another cluster.
    IgnoreOwner,
    /// A summary counts only the new rows.
    WrongTotals,
    /// A committer writes new data files although its last commit failed.
    ForgetFailedCommit,
    /// A committer loads an idle table in every step.
    PollCatalog,
}
