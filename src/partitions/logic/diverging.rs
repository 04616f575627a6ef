//! Decides where a follower truncates a log that has diverged from the leader's (KIP-101, KIP-279, KIP-595).
//!
//! The leader returns its largest epoch that does not exceed the follower's last epoch, and that epoch's end offset. The follower truncates
//! to the smaller of the two end offsets for that epoch. A follower that lacks the epoch truncates to the end of its preceding epoch and
//! fetches again.

use dohle_base::types::{LeaderEpoch, Offset};

/// The diverging epoch and its end offset, as the leader reports them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeadersEpoch {
    pub epoch: LeaderEpoch,
    pub end: Offset,
}

/// The offset to truncate to. `own` is the follower's largest epoch not above the leader's, with its end offset, or `None` if it has no epoch that old.
pub fn truncation(
    leaders: LeadersEpoch,
    own: Option<(LeaderEpoch, Offset)>,
    log_end: Offset,
) -> Offset {
    match own {
        Some((epoch, end)) if epoch == leaders.epoch => end.min(leaders.end).min(log_end),
        Some((_, end)) => end.min(log_end),
        None => leaders.end.min(log_end),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_both_have_stays() {
        let table = [
            // The leader's epoch and end offset, the follower's, the follower's log end, and the expected truncation offset.
            ((2, 10), Some((2, 15)), 15, 10),
            ((2, 10), Some((2, 8)), 20, 8),
            // The follower never saw epoch 2, so it truncates to the end of epoch 1 and fetches again.
            ((2, 10), Some((1, 5)), 12, 5),
            ((2, 30), None, 12, 12),
            ((0, 0), None, 12, 0),
        ];
        for ((epoch, end), own, log_end, expected) in table {
            let leaders = LeadersEpoch {
                epoch: LeaderEpoch(epoch),
                end: Offset(end),
            };
            let own = own.map(|(epoch, end)| (LeaderEpoch(epoch), Offset(end)));
            let cut = truncation(leaders, own, Offset(log_end));
            assert_eq!(cut, Offset(expected), "{leaders:?} {own:?}");
        }
    }
}
