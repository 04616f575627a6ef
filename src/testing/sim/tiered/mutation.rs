//! Deliberate bugs that the simulation must detect. They are injected through the environment of the production code.

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Mutation {
    #[default]
    None,
    /// The controller accepts commands from former leaders.
    IgnoreLeaderEpoch,
    /// The controller publishes a list that is based on an earlier revision.
    IgnoreRevision,
    /// Local segments are released for deletion although their remote copies were not read back.
    ReleaseUnverified,
    /// A segment is published without waiting for its objects.
    PublishBeforeUpload,
    /// A deleted topic's tier head is removed before its objects are deleted.
    ForgetWithoutPurge,
    /// Leaders never find unlisted objects.
    NoSweep,
    /// A replica that skips the tiered records gets no producer state.
    NoProducerState,
}
