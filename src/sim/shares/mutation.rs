//! Mistakes that a queue can be shipped with, to see that the simulation finds them.

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Mutation {
    #[default]
    None,
    /// A worker is answered before what it said is stored.
    ConfirmBeforeStoring,
    /// A new leader reads the state without its epoch, so that the one before can go on writing.
    LoadWithoutEpoch,
    /// A leader gives out records as long as it has not heard of another one.
    GiveWithoutLease,
    /// A lock is said to be renewed, and is not.
    ForgetRenewals,
    /// Locks end with their connections alone.
    LockForEver,
    /// What was given out is stored as done with.
    StoreWhatWasGiven,
    /// A record is archived before its dead letter is written.
    ArchiveBeforeBurial,
    /// A write that comes after later ones sets the stored start back to its own.
    LetLateWritesGoBack,
}

impl Mutation {
    /// Each with the seed that found it last, and words of the check that did.
    pub(super) const FOUND: [(Mutation, u64, &str); 8] = [
        (Mutation::ConfirmBeforeStoring, 1, "confirmed"),
        (Mutation::LoadWithoutEpoch, 3, "confirmed"),
        (Mutation::GiveWithoutLease, 70, "is given"),
        (Mutation::ForgetRenewals, 1, "whose lock holds"),
        (Mutation::LockForEver, 4, "not finished"),
        (Mutation::StoreWhatWasGiven, 2, "is lost"),
        (Mutation::ArchiveBeforeBurial, 13, "no dead letter"),
        (Mutation::LetLateWritesGoBack, 2, "next leader would"),
    ];
}
