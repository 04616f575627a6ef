//! Decides how a replica handles damage in its own log: when it attempts a repair, and what role it may have meanwhile.
//!
//! Most repairs take milliseconds and change no role. If one takes longer, a leader hands over to an in-sync replica and a follower leaves the ISR; a
//! replica outside the ISR does not join. None of this happens if the other replicas have the same damage, because the partition would become
//! unavailable without any benefit.
//!
//! The same holds while a compacted log is replaced with a copy of an intact replica's. If no replica is intact, the repair waits for an operator.

use dohle_base::backoff::Backoff;
use dohle_base::shortfall::Shortfall;
use dohle_base::state_machine::Tick;
use dohle_base::types::NodeId;
use dohle_controller::PartitionState;
pub use dohle_protocol::follower_alert::FollowerAlert;

/// How long a damaged replica keeps its role.
const GRACE_MS: i64 = 3_000;
const FIRST_RETRY_MS: i64 = 100;
const LONGEST_RETRY_MS: i64 = 5_000;
/// The maximum retry interval while every replica has responded and none has a copy.
const LONGEST_HOPELESS_RETRY_MS: i64 = 30_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RepairStatus {
    Repairing,
    /// These replicas may have a copy, and are unreachable or out of sync.
    Waiting(Vec<NodeId>),
    /// Every replica has answered, and none has a copy.
    NoCopy,
    /// The repair cannot be written. Holds the error.
    Failing(String),
}

/// The actions that the driver must perform now.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RepairActions {
    pub attempt: bool,
    pub yield_leadership: bool,
    /// Fetch the log from the leader again, from the damage on.
    pub recopy: bool,
    /// Every other replica's log ends before the damage, and none of them is eligible to lead. Truncate the log at the damage, unless the records are
    /// committed.
    pub discard_uncommitted: bool,
}

/// Exists while a replica has damage.
#[derive(Debug, Clone)]
pub struct Repair {
    next_attempt: Tick,
    retry_ms: i64,
    is_attempting: bool,
    /// The end of the grace period. A leader whose request to step down was refused asks again after another grace period.
    grace_ends_at: Tick,
    /// The damage that the last completed attempt could not repair, and why.
    shortfall: Option<Shortfall>,
    error: Option<String>,
    must_stay_out_of_isr: bool,
    /// Another in-sync or eligible replica should serve the partition instead of this one.
    has_better_replica: bool,
    /// This replica has made way for one that is damaged elsewhere. It does so once, so that the two do not alternate.
    has_made_way: bool,
}

impl Repair {
    pub fn new(now: Tick) -> Self {
        Self {
            next_attempt: now,
            retry_ms: FIRST_RETRY_MS,
            is_attempting: false,
            grace_ends_at: now.plus_ms(GRACE_MS),
            shortfall: None,
            error: None,
            must_stay_out_of_isr: false,
            has_better_replica: true,
            has_made_way: false,
        }
    }

    pub fn status(&self) -> RepairStatus {
        match (&self.error, &self.shortfall) {
            (Some(error), _) => RepairStatus::Failing(error.clone()),
            (None, None) => RepairStatus::Repairing,
            (None, Some(shortfall)) => match shortfall.awaited() {
                awaited if awaited.is_empty() => RepairStatus::NoCopy,
                awaited => RepairStatus::Waiting(awaited),
            },
        }
    }

    /// The other damaged replicas that have some of the damaged records. An operator can choose one of their logs instead of this one.
    pub fn alternatives(&self) -> Vec<i32> {
        let all = self.shortfall.iter();
        let nodes = all.flat_map(|shortfall| &shortfall.damaged_elsewhere);
        // The remote tier has a negative id.
        nodes.map(|node| node.0).filter(|id| *id >= 0).collect()
    }

    /// See `Shortfall::held`.
    pub fn held(&self) -> Vec<i64> {
        let offsets = self.shortfall.iter().flat_map(|shortfall| &shortfall.held);
        offsets.map(|offset| offset.0).collect()
    }

    /// The status for operators. A log that is about to be fetched again from a better replica is reported as repairing, because it needs no `dohle
    /// log skip`.
    pub fn reported_status(&self) -> RepairStatus {
        match self.status() {
            RepairStatus::NoCopy if self.has_mismatch() && self.has_better_replica => {
                RepairStatus::Repairing
            }
            status => status,
        }
    }

    /// Whether readers should stop retrying: no replica has a copy, and no other replica will take over.
    pub fn is_unrecoverable(&self) -> bool {
        self.status() == RepairStatus::NoCopy && !self.has_better_replica
    }

    /// Whether another replica has different batches at the damaged offsets. This log is then fetched again, so nothing is lost.
    pub fn has_mismatch(&self) -> bool {
        self.shortfall
            .as_ref()
            .is_some_and(|shortfall| !shortfall.mismatched.is_empty())
    }

    /// Whether this follower asks to stay outside the ISR.
    pub fn must_stay_out_of_isr(&self) -> bool {
        self.must_stay_out_of_isr
    }

    /// More damage has been found, for which there may be a copy.
    pub fn on_more_damage(&mut self, now: Tick) {
        (self.next_attempt, self.retry_ms, self.shortfall) = (now, FIRST_RETRY_MS, None);
    }

    pub fn on_attempt_started(&mut self) {
        self.is_attempting = true;
    }

    /// `Ok(None)` means that the log was not ready, or has changed meanwhile.
    pub fn on_attempt_ended(&mut self, outcome: Result<Option<Shortfall>, String>, now: Tick) {
        let is_decided = |repair: &Self| repair.status() == RepairStatus::NoCopy;
        let was_decided = is_decided(self);
        self.is_attempting = false;
        self.error = outcome.as_ref().err().cloned();
        if let Ok(Some(shortfall)) = outcome {
            self.shortfall = Some(shortfall);
        }
        if is_decided(self) && !was_decided {
            // End the grace period now. Waiting cannot help, and followers that are stuck at the damage would drop out of the ISR meanwhile.
            self.grace_ends_at = now;
        }
        self.next_attempt = now.plus_ms(self.retry_ms);
        let longest = match self.status() {
            RepairStatus::NoCopy => LONGEST_HOPELESS_RETRY_MS,
            _ => LONGEST_RETRY_MS,
        };
        self.retry_ms = Backoff::new(self.retry_ms, longest).delay_ms(1);
    }

    fn may_have_intact_copy(&self, node: NodeId) -> bool {
        self.shortfall
            .as_ref()
            .is_none_or(|shortfall| !shortfall.is_no_better(node))
    }

    pub fn review(&mut self, me: NodeId, partition: &PartitionState, now: Tick) -> RepairActions {
        let mut actions = RepairActions {
            attempt: !self.is_attempting && now >= self.next_attempt,
            ..RepairActions::default()
        };
        let (leader, is_in_sync) = (partition.leader, partition.isr.contains(&me));
        let is_overdue = now >= self.grace_ends_at;
        self.must_stay_out_of_isr =
            leader != me && self.may_have_intact_copy(leader) && (is_overdue || !is_in_sync);
        let is_better = |node: &NodeId| *node != me && self.may_have_intact_copy(*node);
        let eligible = partition.quorum_set().unwrap_or(partition.elr());
        self.has_better_replica =
            partition.isr.iter().any(is_better) || eligible.iter().any(is_better);
        // An intact replica may be stuck at this log's damage, and able to catch up from a log that is damaged elsewhere.
        let makes_way = self.shortfall.as_ref().is_some_and(|found| {
            let mut others = partition.isr.iter();
            !self.has_made_way
                && !found.lagging.is_empty()
                && others.any(|node| found.damaged_elsewhere.contains(node))
        });
        if leader == me && is_overdue && (self.has_better_replica || makes_way) {
            self.has_made_way |= makes_way;
            self.grace_ends_at = now.plus_ms(GRACE_MS);
            actions.yield_leadership = true;
        }
        let is_unreplicated = self.error.is_none() && self.shortfall == Some(Shortfall::default());
        actions.discard_uncommitted = leader == me
            && is_unreplicated
            && partition.replicas.len() > 1
            && !self.has_better_replica
            && !self.is_attempting;
        let is_mismatched = self
            .shortfall
            .as_ref()
            .is_some_and(|shortfall| shortfall.mismatched.contains(&leader));
        if leader != me && is_mismatched && !is_in_sync && !self.is_attempting {
            self.on_more_damage(now.plus_ms(LONGEST_RETRY_MS));
            (actions.recopy, actions.attempt) = (true, false);
        }
        actions
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use dohle_base::types::LeaderEpoch;
    use dohle_controller::node_list::NodeList;

    const ME: NodeId = NodeId(1);

    fn partition(leader: i32, isr: &[i32]) -> PartitionState {
        let isr = isr.iter().copied().map(NodeId).collect();
        PartitionState::new(
            NodeList::from([1, 2, 3]),
            isr,
            NodeId(leader),
            LeaderEpoch(0),
        )
    }

    fn after(shortfall: Shortfall) -> Repair {
        let mut repair = Repair::new(Tick(0));
        repair.on_attempt_started();
        repair.on_attempt_ended(Ok(Some(shortfall)), Tick(0));
        repair
    }

    fn nodes(ids: &[i32]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn a_replica_gives_up_its_role_only_to_a_better_one_and_only_after_the_grace_period() {
        // Columns: the leader, the ISR, the replicas with the same damage, and the time. The expected result is whether the replica steps down, and
        // whether it asks to stay outside the ISR.
        for (leader, isr, no_better, at, expected) in [
            (1, &[1, 2, 3][..], &[][..], 2_999, (false, false)),
            (1, &[1, 2, 3], &[], 3_000, (true, false)),
            (1, &[1, 2, 3], &[2], 3_000, (true, false)),
            (1, &[1, 2], &[2], 3_000, (false, false)),
            (1, &[1], &[], 3_000, (false, false)),
            (2, &[1, 2, 3], &[], 2_999, (false, false)),
            (2, &[1, 2, 3], &[], 3_000, (false, true)),
            (2, &[2, 3], &[], 0, (false, true)),
            (2, &[2, 3], &[2], 3_000, (false, false)),
        ] {
            let mut repair = after(Shortfall {
                equally_damaged: nodes(no_better),
                unreachable: nodes(&[4]),
                ..Shortfall::default()
            });
            let actions = repair.review(ME, &partition(leader, isr), Tick(at));
            assert_eq!(
                (actions.yield_leadership, repair.must_stay_out_of_isr()),
                expected,
                "{leader} {isr:?} {no_better:?} {at}"
            );
        }
    }

    #[test]
    fn a_leader_yields_immediately_if_no_replica_has_the_damaged_records() {
        let mut repair = after(Shortfall::default());
        assert!(
            repair
                .review(ME, &partition(1, &[1, 2]), Tick(0))
                .yield_leadership
        );
        assert!(
            !repair
                .review(ME, &partition(1, &[1, 2]), Tick(1))
                .yield_leadership
        );
    }

    #[test]
    fn only_a_leader_without_a_successor_discards_damage_that_no_replica_has_reached() {
        for (leader, isr, unreachable, no_better, discards) in [
            (1, &[1][..], &[][..], &[][..], true),
            (1, &[1, 2], &[], &[], false),
            (1, &[1], &[3], &[], false),
            (1, &[1], &[], &[3], false),
            (2, &[2], &[], &[], false),
        ] {
            let mut repair = after(Shortfall {
                unreachable: nodes(unreachable),
                equally_damaged: nodes(no_better),
                ..Shortfall::default()
            });
            let actions = repair.review(ME, &partition(leader, isr), Tick(0));
            assert_eq!(
                actions.discard_uncommitted, discards,
                "{leader} {isr:?} {unreachable:?} {no_better:?}"
            );
        }
    }

    #[test]
    fn a_log_that_differs_from_the_leaders_is_copied_again_once_it_is_outside_the_isr() {
        let mismatched = || {
            after(Shortfall {
                mismatched: nodes(&[2]),
                ..Shortfall::default()
            })
        };
        for (leader, isr, recopies) in [
            (2, &[1, 2][..], false),
            (3, &[2, 3], false),
            (2, &[2, 3], true),
        ] {
            assert_eq!(
                mismatched()
                    .review(ME, &partition(leader, isr), Tick(0))
                    .recopy,
                recopies,
                "{leader} {isr:?}"
            );
        }
    }

    #[test]
    fn a_mismatch_is_reported_as_a_loss_only_without_a_better_replica() {
        for (leader, isr, status) in [
            (2, &[1, 2][..], RepairStatus::Repairing),
            (1, &[1], RepairStatus::NoCopy),
        ] {
            let mut repair = after(Shortfall {
                mismatched: nodes(&[2]),
                ..Shortfall::default()
            });
            repair.review(ME, &partition(leader, isr), Tick(0));
            assert_eq!(repair.reported_status(), status);
        }
    }

    #[test]
    fn a_compacted_log_keeps_its_role_unless_an_intact_replica_needs_another_leader() {
        use RepairStatus::{NoCopy, Waiting};
        for (leader, lagging, status) in [
            (1, &[3][..], Waiting(vec![NodeId(3)])),
            (1, &[], NoCopy),
            (2, &[], NoCopy),
        ] {
            let mut repair = after(Shortfall {
                lagging: nodes(lagging),
                damaged_elsewhere: nodes(&[2]),
                ..Shortfall::default()
            });
            let actions = repair.review(ME, &partition(leader, &[1, 2]), Tick(3_000));
            assert_eq!(actions.yield_leadership, !lagging.is_empty());
            assert!(!repair.must_stay_out_of_isr());
            assert!(!actions.recopy && repair.alternatives() == [2]);
            assert_eq!(repair.reported_status(), status);
        }
    }

    #[test]
    fn a_leader_makes_way_once_for_a_log_from_which_an_intact_replica_can_catch_up() {
        let mut repair = after(Shortfall {
            lagging: nodes(&[3]),
            damaged_elsewhere: nodes(&[2]),
            ..Shortfall::default()
        });
        let state = partition(1, &[1, 2]);
        let yields = [0, 3_000, 9_000].map(|at| repair.review(ME, &state, Tick(at)));
        assert_eq!(yields.map(|own| own.yield_leadership), [false, true, false]);
    }

    #[test]
    fn held_offsets_cover_all_segments_and_outlast_an_incomplete_attempt() {
        let held_at = |offset| Shortfall {
            lagging: nodes(&[3]),
            held: [dohle_base::types::Offset(offset)].into(),
            ..Shortfall::default()
        };
        let mut shortfall = held_at(10);
        shortfall.add(held_at(40));
        let mut repair = after(shortfall);
        repair.on_attempt_ended(Ok(None), Tick(1));
        assert_eq!(repair.held(), [10, 40]);
        repair.on_attempt_ended(Ok(Some(held_at(40))), Tick(2));
        assert_eq!(repair.held(), [40]);
    }

    #[test]
    fn attempts_back_off_until_more_damage_is_found() {
        let mut repair = Repair::new(Tick(0));
        let mut attempts = Vec::new();
        for now in (0..12_000).step_by(100).map(Tick) {
            if repair.review(ME, &partition(1, &[1]), now).attempt {
                attempts.push(now.0);
                repair.on_attempt_ended(
                    Ok(Some(Shortfall {
                        unreachable: nodes(&[2]),
                        ..Shortfall::default()
                    })),
                    now,
                );
            }
        }
        assert_eq!(attempts, [0, 100, 300, 700, 1_500, 3_100, 6_300, 11_300]);
        assert_eq!(repair.status(), RepairStatus::Waiting(vec![NodeId(2)]));
        repair.on_more_damage(Tick(12_000));
        assert!(repair.review(ME, &partition(1, &[1]), Tick(12_000)).attempt);
    }
}
