//! Decides whether a leader may tell a follower to truncate its log. The follower's log may be the complete one, if the leader was elected from a
//! quorum set or has lost records while it was down.

use dohle_base::types::{LeaderEpoch, Offset};

/// The epoch of a log's last record, and its end offset. The epoch of an empty log is unknown.
pub type LogEnd = (LeaderEpoch, Offset);

/// A fetch that diverges from the leader's log.
#[derive(Debug, Clone, Copy)]
pub struct Divergence {
    pub follower: LogEnd,
    /// The offset to which the follower would truncate.
    pub truncate_to: Offset,
    /// A clean election can choose the follower.
    pub is_electable: bool,
    pub is_in_sync: bool,
}

#[derive(Debug, Clone, Copy)]
pub struct LeaderView {
    /// The end of the leader's log when its term began.
    pub inherited: LogEnd,
    /// `None` on a mirror, whose records have the epochs of another cluster.
    pub leader_epoch: Option<LeaderEpoch>,
    /// The leader was elected from a quorum set, and is not confirmed yet.
    pub is_unconfirmed: bool,
    /// The leader has restarted, and an in-sync follower has yet to fetch from it.
    pub awaits_isr: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Truncate,
    /// The follower must fetch again later. A replica outside the ISR cannot refuse a truncation, so it waits until the ISR has confirmed the leader's log.
    Wait,
    /// The follower keeps its log, and the unconfirmed leader may have to hand over to it.
    LongerLog,
    /// An electable follower may have committed records that the leader lacks. It truncates them only if the leader's own log is trusted.
    ElectableAhead,
}

pub fn check(leader: LeaderView, fetch: Divergence) -> Verdict {
    let (inherited, theirs) = (leader.inherited, fetch.follower);
    // If the leader's log ends in an epoch that has not begun yet, a batch header must be damaged.
    let is_from_future = leader.leader_epoch.is_some_and(|now| inherited.0 > now);
    let loses_records = fetch.truncate_to < theirs.1;
    let is_ahead = (theirs > inherited || is_from_future) && loses_records;
    if leader.is_unconfirmed {
        // An empty log has no epoch, and may still start beyond the leader's.
        let starts_later = theirs.0 == LeaderEpoch::UNKNOWN && theirs.1 > inherited.1;
        return match is_ahead || starts_later {
            true => Verdict::LongerLog,
            // The follower loses only an empty epoch, or records that a confirmed leader has replaced.
            false => Verdict::Truncate,
        };
    }
    // A leader with a short log may have appended to it in an earlier term, so a newer epoch proves nothing until the ISR has fetched. If an in-sync
    // follower diverges, the leader's newer records are not committed.
    let is_in_doubt = leader.awaits_isr && loses_records;
    if is_ahead && fetch.is_electable || is_in_doubt && fetch.is_in_sync {
        Verdict::ElectableAhead
    } else if is_in_doubt {
        Verdict::Wait
    } else {
        Verdict::Truncate
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longer_log_is_not_truncated_by_a_leader_in_doubt() {
        // The follower's log end, and whether it is electable, the leader is unconfirmed, and the leader waits for the ISR.
        for (follower, (is_electable, is_unconfirmed, awaits_isr), expected) in [
            ((1, 20), (true, true, true), Verdict::Truncate),
            ((2, 20), (true, true, false), Verdict::LongerLog),
            ((-1, 20), (true, true, false), Verdict::LongerLog),
            ((2, 20), (true, false, false), Verdict::ElectableAhead),
            ((2, 20), (false, false, true), Verdict::Wait),
            ((2, 20), (false, false, false), Verdict::Truncate),
            ((1, 20), (true, false, true), Verdict::ElectableAhead),
            ((1, 20), (false, false, true), Verdict::Wait),
            ((1, 20), (true, false, false), Verdict::Truncate),
            ((1, 5), (true, false, true), Verdict::Truncate),
        ] {
            let leader = LeaderView {
                inherited: (LeaderEpoch(2), Offset(10)),
                leader_epoch: Some(LeaderEpoch(3)),
                is_unconfirmed,
                awaits_isr,
            };
            let fetch = Divergence {
                follower: (LeaderEpoch(follower.0), Offset(follower.1)),
                truncate_to: Offset(5),
                is_electable,
                is_in_sync: is_electable,
            };
            assert_eq!(check(leader, fetch), expected, "{leader:?} {fetch:?}");
        }
    }
}
