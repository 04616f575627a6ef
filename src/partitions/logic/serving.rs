//! Decides whether a replica may serve a request, and names the reason if it may not.
//!
//! Most reasons share the error NOT_LEADER_OR_FOLLOWER, after which clients refresh their metadata and retry. A leader's handover and isolation depend on
//! time, and are decided in `admission`.

use crate::role::Role;
use dohle_base::error::ErrorCode;

/// The use that a request makes of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Uses the log in any role, such as a flush or a read for another replica's repair.
    Log,
    /// A follower's fetch.
    Replicate,
    /// A request to the leader that transfers no records, such as ListOffsets.
    Lead,
    ConsumeFromLeader,
    /// A fetch that a follower may serve (KIP-392).
    ConsumeFromAnyReplica,
    /// Every reason that refuses another access refuses this one too.
    Produce,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// See `Role::Closed`.
    Closed(ErrorCode),
    DirectoryOffline,
    Recovering,
    NotLeader,
    Resigning,
    BehindTier,
    PausedForTier,
    UnconfirmedLeader,
    Truncating,
    ProducersUnknown,
    ClosedToClients,
}

impl Refusal {
    pub fn code(self) -> ErrorCode {
        match self {
            Self::Closed(code) => code,
            Self::DirectoryOffline | Self::Recovering => ErrorCode::KafkaStorageError,
            Self::NotLeader
            | Self::Resigning
            | Self::BehindTier
            | Self::PausedForTier
            | Self::UnconfirmedLeader
            | Self::Truncating
            | Self::ProducersUnknown
            | Self::ClosedToClients => ErrorCode::NotLeaderOrFollower,
        }
    }

    /// The text for logs and `dohle explain`. `docs/troubleshooting.md` quotes it.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Closed(ErrorCode::KafkaStorageError) => "the log is offline after a disk error",
            Self::Closed(_) => "the replica has been removed, or the broker is stopping",
            Self::DirectoryOffline => "the log directory is offline",
            Self::Recovering => "the log is being recovered from its files after an error",
            Self::NotLeader => "this broker is not the leader",
            Self::Resigning => {
                "the leader is resigning, because another replica may have a better log"
            }
            Self::BehindTier => "the local log is behind the remote tier",
            Self::PausedForTier => "the leader is committing a change of the remote tier",
            Self::UnconfirmedLeader => {
                "the new leader has not yet compared its log with a second replica"
            }
            Self::Truncating => "a truncation of the log is not yet durable",
            Self::ProducersUnknown => {
                "the producer state is incomplete, because the log is damaged"
            }
            Self::ClosedToClients => "the topic is closed until its restore is complete",
        }
    }

    /// Whether the error code already explains the refusal, and no operator needs to know of it.
    pub fn is_ordinary(self) -> bool {
        match self {
            Self::Closed(code) => code != ErrorCode::KafkaStorageError,
            refusal => refusal == Self::NotLeader,
        }
    }
}

/// The inputs of `refusal`, apart from the role. The default is a healthy replica.
#[derive(Debug, Clone, Copy, Default)]
pub struct Conditions {
    pub is_directory_offline: bool,
    pub needs_recovery: bool,
    /// See `Trust::yields`.
    pub is_resigning: bool,
    pub is_paused_for_tier: bool,
    pub is_truncating: bool,
    pub are_producers_unknown: bool,
    pub is_closed_to_clients: bool,
}

/// Why the replica may not serve `access`, or `None` if it may. It is inlined, so that a caller loads only the conditions that its access needs.
#[inline(always)]
pub fn refusal<F>(role: &Role<F>, conditions: Conditions, access: Access) -> Option<Refusal> {
    let storage = (role.closed().map(Refusal::Closed))
        .or(conditions
            .is_directory_offline
            .then_some(Refusal::DirectoryOffline))
        .or(conditions.needs_recovery.then_some(Refusal::Recovering));
    let replication = storage
        .or((!role.leads()).then_some(Refusal::NotLeader))
        .or(conditions.is_resigning.then_some(Refusal::Resigning))
        .or(role.is_behind_tier().then_some(Refusal::BehindTier))
        .or(conditions
            .is_paused_for_tier
            .then_some(Refusal::PausedForTier));
    let unconfirmed = role
        .is_unconfirmed_leader()
        .then_some(Refusal::UnconfirmedLeader);
    let restore = conditions
        .is_closed_to_clients
        .then_some(Refusal::ClosedToClients);
    match access {
        Access::Log => storage,
        Access::Replicate => replication,
        Access::Lead => replication.or(unconfirmed),
        Access::ConsumeFromLeader => replication.or(unconfirmed).or(restore),
        Access::ConsumeFromAnyReplica => unconfirmed.or(restore).or(storage),
        Access::Produce => replication
            .or(unconfirmed)
            .or(restore)
            .or(conditions.is_truncating.then_some(Refusal::Truncating))
            .or(conditions
                .are_producers_unknown
                .then_some(Refusal::ProducersUnknown)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::role::Term;
    use ErrorCode::{KafkaStorageError, NotLeaderOrFollower, UnknownTopicOrPartition};
    use dohle_base::types::Offset;

    const ACCESSES: [Access; 6] = [
        Access::Log,
        Access::Replicate,
        Access::Lead,
        Access::ConsumeFromLeader,
        Access::ConsumeFromAnyReplica,
        Access::Produce,
    ];

    fn term(is_behind_tier: bool) -> Term<()> {
        Term {
            start: Offset::ZERO,
            is_behind_tier,
            followers: None,
        }
    }

    /// A replica to which only `reason` applies.
    fn replica(reason: Refusal) -> (Role<()>, Conditions) {
        let (mut role, mut conditions) = (Role::Leader(term(false)), Conditions::default());
        match reason {
            Refusal::Closed(code) => role = Role::Closed(code),
            Refusal::DirectoryOffline => conditions.is_directory_offline = true,
            Refusal::Recovering => conditions.needs_recovery = true,
            Refusal::NotLeader => role = Role::Follower,
            Refusal::Resigning => conditions.is_resigning = true,
            Refusal::BehindTier => role = Role::Leader(term(true)),
            Refusal::PausedForTier => conditions.is_paused_for_tier = true,
            Refusal::UnconfirmedLeader => role = Role::UnconfirmedLeader(term(false)),
            Refusal::Truncating => conditions.is_truncating = true,
            Refusal::ProducersUnknown => conditions.are_producers_unknown = true,
            Refusal::ClosedToClients => conditions.is_closed_to_clients = true,
        }
        (role, conditions)
    }

    #[test]
    fn each_reason_refuses_its_accesses_with_its_error() {
        // An `x` marks a refusal, in the order of `ACCESSES`.
        let table = [
            (
                Refusal::Closed(UnknownTopicOrPartition),
                "xxxxxx",
                UnknownTopicOrPartition,
            ),
            (Refusal::DirectoryOffline, "xxxxxx", KafkaStorageError),
            (Refusal::Recovering, "xxxxxx", KafkaStorageError),
            (Refusal::NotLeader, ".xxx.x", NotLeaderOrFollower),
            (Refusal::Resigning, ".xxx.x", NotLeaderOrFollower),
            (Refusal::BehindTier, ".xxx.x", NotLeaderOrFollower),
            (Refusal::PausedForTier, ".xxx.x", NotLeaderOrFollower),
            (Refusal::UnconfirmedLeader, "..xxxx", NotLeaderOrFollower),
            (Refusal::ClosedToClients, "...xxx", NotLeaderOrFollower),
            (Refusal::Truncating, ".....x", NotLeaderOrFollower),
            (Refusal::ProducersUnknown, ".....x", NotLeaderOrFollower),
        ];
        for (reason, refused, code) in table {
            let (role, conditions) = replica(reason);
            for (access, mark) in ACCESSES.into_iter().zip(refused.chars()) {
                let expected = (mark == 'x').then_some(reason);
                assert_eq!(refusal(&role, conditions, access), expected, "{access:?}");
            }
            assert_eq!(reason.code(), code);
        }
    }

    #[test]
    fn recovering_follower_returns_a_storage_error_to_everyone() {
        let (_, conditions) = replica(Refusal::Recovering);
        for access in ACCESSES {
            let found = refusal(&Role::<()>::Follower, conditions, access);
            assert_eq!(found, Some(Refusal::Recovering));
        }
    }
}
