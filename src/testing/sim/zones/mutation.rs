//! Deliberate bugs in the simulated driver, which the simulation must detect.

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Mutation {
    #[default]
    None,
    /// A leader appends a batch on the direct path at once, although earlier batches are waiting for their object.
    BypassForwarder,
    /// A leader appends the requests that follow an unresolved pointer.
    ContinueAfterUnresolved,
    /// A proxy resends batches whose responses were lost.
    ResendAfterFailure,
    /// A proxy acknowledges a batch without a producer id before it forwards the batch.
    AcknowledgeEarly,
    /// A proxy forwards the batches of a producer that has disconnected.
    IgnoreDisconnects,
    /// A broker caches a damaged section.
    SkipChecksum,
    /// The uploader waits for a slow store beyond the timeout.
    WaitForStore,
    /// Only the uploader deletes objects.
    NoSweep,
    /// Unused batches stay cached.
    NoExpiry,
    /// Metadata responses name the real leaders.
    NoProxies,
    /// A leader uploads forwarded batches again (AutoMQ issue 2642).
    UploadTwice,
    /// A leader delays the batches of a client that has a proxy elsewhere.
    AlwaysDelay,
    /// Batches keep waiting for the store after a metadata update.
    NoExpedite,
    /// A proxy uploads batches that the leader will not download.
    UploadWithoutLeader,
    /// A leader accepts any sequence from an unknown producer.
    AdmitUnknownProducers,
    /// A leader also rejects the retries of a producer whose state has expired.
    ForgetRejections,
    /// A proxy returns OFFSET_OUT_OF_RANGE without asking the leader.
    TrustProxyEnd,
    /// A proxy ignores the leader's confirmation of that error.
    NeverOutOfRange,
    /// A proxy returns the leader's earliest offset.
    TrustLeaderStart,
    /// A proxy returns its log start instead of repeating a search by time.
    NoLocalSearch,
    /// A lagging proxy reports that no record matches a time.
    TrustLocalSearch,
    /// Only a misdirected request exempts a share consumer.
    IgnoreHeartbeats,
    /// A broker never repeats an exemption.
    ExemptOnce,
    /// Only an election starts a leader epoch.
    KeepEpoch,
}
