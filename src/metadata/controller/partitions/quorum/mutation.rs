//! Violations of the rules for quorum sets, which `testing/sim/replication/quorum` must detect. Only a build with test hooks can enable one.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QuorumMutation {
    ServeUnconfirmed,
    FencingClearsSet,
    AcknowledgeOlderTerm,
    RequestBeforeRuleHolds,
    IgnoreRequestedRule,
    IgnoreOldRule,
    EmptiedStaysMember,
    JoinWithoutFetch,
    TruncateUnconfirmed,
    AcknowledgeBeforeFlush,
    CountUnflushedLeader,
    NonMemberConfirms,
    AppendUnconfirmed,
}

#[cfg(feature = "test-hooks")]
thread_local! {
    pub static ENABLED: std::cell::Cell<Option<QuorumMutation>> = const { std::cell::Cell::new(None) };
}

impl QuorumMutation {
    #[cfg(feature = "test-hooks")]
    pub fn is_enabled(self) -> bool {
        ENABLED.get() == Some(self)
    }

    #[cfg(not(feature = "test-hooks"))]
    #[inline]
    pub fn is_enabled(self) -> bool {
        false
    }
}
