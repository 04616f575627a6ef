//! Bugs that brokers have shipped with, which the simulation must detect.

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Mutation {
    #[default]
    None,
    /// Markers are written for a decision that is not committed yet.
    MarkBeforeCommit,
    /// A new coordinator does not carry out its predecessor's decisions (KIP-664).
    ForgetDecisions,
    /// A partition accepts the first batch of a transaction without verifying it with the coordinator (KAFKA-14402).
    SkipVerification,
    /// The abort of a timed-out transaction is not retried if it could not be stored.
    AbortOnce,
    /// Delayed requests of the previous transaction arrive, although the producer does not bump its epoch between transactions (KAFKA-17754).
    LateWithoutEpochs,
}
