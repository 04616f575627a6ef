//! Mistakes that brokers have been shipped with, to see that the simulation finds them.

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Mutation {
    #[default]
    None,
    /// Answers leave before their records are committed.
    AnswerBeforeCommit,
    /// A new coordinator answers before it has loaded what there is.
    AnswerBeforeLoad,
    /// It takes all that it has loaded to be committed.
    BelieveTheEnd,
    /// A coordinator answers as long as it has not heard of another one.
    AnswerWithoutLease,
    /// Offsets are kept by the name of their topic, whichever one that was.
    CommitByName,
    /// New partitions are looked for when a consumer is heard of, and never where all members speak the classic protocol.
    LookForConsumersAlone,
    /// What is remembered of a group is not looked through when that is gone.
    RememberForEver,
    /// Regular expressions are read as the `regex` crate reads them.
    ReadAnotherDialect,
    /// A thread that was told to give a task back is taken to have done so when it is heard of next.
    GiveAwayWhatIsHeld,
    /// The marker for an unknown changelog end offset is treated as an offset.
    UnknownEndIsLag,
}

impl Mutation {
    /// Those that chance finds.
    pub(super) const FOUND_BY_CHANCE: [Mutation; 2] =
        [Mutation::AnswerBeforeCommit, Mutation::AnswerBeforeLoad];
}
