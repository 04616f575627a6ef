//! Broker sessions: the ensemble leader decides from its peer connections which brokers are alive.
//!
//! If the peer closes the connection, its process has exited and the session ends at once. If the connection is silent or fails in another way, the
//! session ends after `broker.session.timeout.ms`, because the process may still be running and holding its `lease`.
//!
//! Brokers that lose power together must be fenced together. Otherwise each would take over from the previous one, and only the last would be known
//! to have all records. Fencing therefore waits briefly for further failures.
//!
//! A new ensemble leader fences the brokers whose connections closed within the last timeout. The others must send a message within the timeout, because a hung
//! process keeps its connections open. The previous ensemble leader gets a shorter timeout, reduced by the time for which it was already
//! unresponsive.
//!
//! A restarted broker ends its previous session when it registers. If it does not, for example because it has become a dedicated controller, that session
//! ends when the previous process can no longer hold a lease.
//!
//! This module is pure. Its output is controller commands, which are repeated until the image shows their effect.

use std::collections::BTreeSet;

use uuid::Uuid;

use crate::command::{ChangeBroker, Command};
use crate::image::{BrokerRegistration, MetadataImage};
use dohle_base::small_map::SmallMap;
use dohle_base::state_machine::Tick;
use dohle_base::types::NodeId;

/// How long to wait after a broker fails, in case others fail with it.
const GATHER_MS: i64 = 10;
/// The previous controller always gets at least this fraction (1/n) of the timeout to show that it is alive.
const SHARE_OF_LEADER_BEFORE: i64 = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Liveness {
    /// This process is connected.
    Alive(Uuid),
    /// The node closed its connection at this time.
    Gone(Tick),
    /// The node is unreachable, and counts as dead from this time, which may be in the future.
    Lost(Tick),
}

/// One node's view of which other nodes are alive.
#[derive(Debug, Default)]
pub struct Sessions {
    liveness: SmallMap<NodeId, Liveness>,
    /// For each node, the time from which only the process that connected last can hold a lease.
    earlier_leases_end: SmallMap<NodeId, Tick>,
    /// Set while this node is the active controller: the deadline for brokers that it has not heard from.
    grace_until: Option<Tick>,
    /// The previous controller, and the deadline for hearing from it. The deadline is set when this node becomes the active controller.
    before: Option<(NodeId, Option<Tick>)>,
    /// The nodes that have sent a message since this node became the active controller.
    heard_from: BTreeSet<NodeId>,
}

impl Sessions {
    /// Peer connections are tracked on every node, so a new controller knows which brokers failed along with the old one.
    pub fn on_connected(&mut self, node: NodeId, incarnation: Uuid, earlier_leases_end: Tick) {
        self.liveness.insert(node, Liveness::Alive(incarnation));
        // Leases from earlier controllers end with the grace period. A later time would fence the brokers of a restarted cluster one by one.
        let is_new = self.grace_until.is_some() && !self.heard_from.contains(&node);
        let end = if is_new { Tick(0) } else { earlier_leases_end };
        self.earlier_leases_end.insert(node, end);
    }

    /// Called when a node starts to follow this one, or is heard from again.
    pub fn on_learner(&mut self, node: NodeId, incarnation: Uuid) {
        self.liveness.insert(node, Liveness::Alive(incarnation));
        self.heard_from.insert(node);
    }

    pub fn on_message(&mut self, node: NodeId, now: Tick) {
        if self.is_in_grace_period(now) {
            self.heard_from.insert(node);
        }
    }

    pub fn on_closed(&mut self, node: NodeId, now: Tick) {
        if !matches!(self.liveness.get(&node), Some(Liveness::Gone(_))) {
            self.liveness.insert(node, Liveness::Gone(now));
        }
    }

    /// Called when the peer connection ended without the peer closing it. The peer may be alive and serve its partitions until `until`.
    pub fn on_lost(&mut self, node: NodeId, until: Tick) {
        if !matches!(self.liveness.get(&node), Some(Liveness::Gone(_))) {
            self.liveness.insert(node, Liveness::Lost(until));
        }
    }

    /// Brokers get `timeout_ms` to find the new controller. The previous controller has already been silent for `missed_ms`.
    pub fn on_leading(&mut self, me: NodeId, now: Tick, timeout_ms: i64, missed_ms: i64) {
        // A broker that only this node could not reach may hold a lease from the previous controller.
        self.liveness.retain(|_, liveness| match liveness {
            Liveness::Alive(_) => true,
            Liveness::Gone(since) => now <= since.plus_ms(timeout_ms),
            Liveness::Lost(_) => false,
        });
        self.grace_until = Some(now.plus_ms(timeout_ms));
        let left_ms = timeout_ms.saturating_sub(missed_ms);
        let until = now.plus_ms(left_ms.max(timeout_ms / SHARE_OF_LEADER_BEFORE));
        self.before = self.before.map(|(node, _)| (node, Some(until)));
        self.heard_from.insert(me);
    }

    pub fn on_led_by_another(&mut self) {
        self.grace_until = None;
        // Forget the previous controller if this node has been the controller since then, so that it does not get the shorter deadline again.
        self.before = self.before.filter(|(_, until)| until.is_none());
        self.heard_from.clear();
    }

    pub fn on_following(&mut self, leader: NodeId) {
        self.on_led_by_another();
        self.before = Some((leader, None));
    }

    /// The next time at which the result of `due` may change.
    pub fn next_deadline(&self, now: Tick) -> Option<Tick> {
        let grace_deadline = self.grace_until?;
        let before = self.before.and_then(|(_, until)| until);
        let gathered = self
            .liveness
            .values()
            .filter_map(|liveness| match liveness {
                Liveness::Gone(since) | Liveness::Lost(since) => Some(since.plus_ms(GATHER_MS)),
                Liveness::Alive(_) => None,
            });
        let deadlines = gathered.chain(before).chain([grace_deadline]);
        deadlines.filter(|until| *until > now).min()
    }

    fn is_in_grace_period(&self, now: Tick) -> bool {
        self.grace_until.is_some_and(|until| until > now)
    }

    fn grace_deadline(&self, node: NodeId) -> Option<Tick> {
        let all = self.grace_until?;
        match self.before {
            Some((before, Some(until))) if before == node => Some(until.min(all)),
            _ => Some(all),
        }
    }

    /// Whether a broker is alive, or `None` if that is not known yet.
    fn is_alive(&self, broker: &BrokerRegistration, now: Tick) -> Option<bool> {
        let grace_deadline = self.grace_deadline(broker.id)?;
        match self.liveness.get(&broker.id) {
            Some(Liveness::Alive(incarnation)) if *incarnation == broker.incarnation => {
                Some(now < grace_deadline || self.heard_from.contains(&broker.id))
            }
            // The leader's heartbeats repeat this check, so `next_deadline` need not wake it up.
            Some(Liveness::Alive(_)) => {
                let leases_end = *self.earlier_leases_end.get(&broker.id)?;
                (now >= leases_end.max(grace_deadline)).then_some(false)
            }
            Some(Liveness::Gone(since) | Liveness::Lost(since)) => (now >= *since).then_some(false),
            None => (now >= grace_deadline).then_some(false),
        }
    }

    /// Whether the broker failed less than `GATHER_MS` ago, so that fencing should wait for further failures.
    fn may_fail_with_others(&self, broker: NodeId, now: Tick) -> bool {
        let liveness = self.liveness.get(&broker);
        matches!(liveness, Some(Liveness::Gone(since) | Liveness::Lost(since)) if now < since.plus_ms(GATHER_MS))
    }

    /// The commands that fence dead brokers and unfence live ones. Empty unless this node is the active controller.
    pub fn due(&self, image: &MetadataImage, now: Tick) -> Vec<Command> {
        let known = image.brokers().filter_map(|broker| {
            let lives = self.is_alive(broker, now)?;
            (lives == broker.fenced).then_some((broker, lives))
        });
        let (back, mut gone): (Vec<_>, Vec<_>) = known.partition(|(_, lives)| *lives);
        if gone
            .iter()
            .all(|(broker, _)| self.may_fail_with_others(broker.id, now))
        {
            gone.clear();
        }
        let all_gone: Vec<NodeId> = gone.iter().map(|(broker, _)| broker.id).collect();
        let changes = back.into_iter().chain(gone).map(|(broker, lives)| {
            Command::ChangeBroker(ChangeBroker {
                gone_with: (!lives && all_gone.len() > 1).then(|| all_gone.clone()),
                ..ChangeBroker::set_fenced(broker.id, broker.epoch, !lives)
            })
        });
        changes.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cluster_of, fence, partition_of, registration, run};
    use dohle_base::types::PartitionId;

    fn changes(sessions: &Sessions, image: &MetadataImage, now: u64) -> Vec<(i32, bool)> {
        let of = |command: Command| match command {
            Command::ChangeBroker(change) => (change.id.0, change.fenced.unwrap()),
            other => panic!("{other:?}"),
        };
        sessions.due(image, Tick(now)).into_iter().map(of).collect()
    }

    fn incarnation(id: i32) -> Uuid {
        registration(id, None).incarnation
    }

    #[test]
    fn a_session_expires_immediately_on_disconnect_or_after_initial_silence() {
        let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
        let mut sessions = Sessions::default();
        for id in [1, 2] {
            sessions.on_connected(NodeId(id), incarnation(id), Tick(0));
        }
        sessions.on_closed(NodeId(2), Tick(0));
        assert!(
            changes(&sessions, &image, 0).is_empty(),
            "this node does not lead"
        );
        sessions.on_leading(NodeId(1), Tick(100), 2000, 2000);
        assert_eq!(changes(&sessions, &image, 100), [(2, true)]);
        assert_eq!(sessions.next_deadline(Tick(100)), Some(Tick(2100)));
        assert_eq!(changes(&sessions, &image, 2100), [(2, true), (3, true)]);
        assert_eq!(sessions.next_deadline(Tick(2100)), None);

        fence(&mut image, 2);
        assert!(changes(&sessions, &image, 100).is_empty(), "it is done");
        sessions.on_connected(NodeId(2), incarnation(2), Tick(0));
        assert_eq!(changes(&sessions, &image, 100), [(2, false)]);
        sessions.on_led_by_another();
        assert!(changes(&sessions, &image, 9999).is_empty());
        assert_eq!(sessions.next_deadline(Tick(0)), None);
    }

    /// The old controller is frozen, so its connections stay open.
    #[test]
    fn a_broker_that_never_contacts_a_new_leader_is_fenced_despite_its_connection() {
        let image = cluster_of(&[(1, None), (2, None), (3, None), (4, None)]);
        let mut sessions = Sessions::default();
        for id in 1..=4 {
            sessions.on_connected(NodeId(id), incarnation(id), Tick(0));
        }
        sessions.on_message(NodeId(4), Tick(0));
        sessions.on_leading(NodeId(1), Tick(100), 2000, 2000);
        sessions.on_learner(NodeId(2), incarnation(2));
        sessions.on_message(NodeId(3), Tick(2099));
        assert!(changes(&sessions, &image, 2099).is_empty());
        assert_eq!(changes(&sessions, &image, 2100), [(4, true)]);
        sessions.on_learner(NodeId(4), incarnation(4));
        assert!(changes(&sessions, &image, 2100).is_empty());
    }

    #[test]
    fn the_leader_before_was_missed_already() {
        let image = cluster_of(&[(1, None), (2, None), (3, None)]);
        let mut sessions = Sessions::default();
        for id in 1..=3 {
            sessions.on_connected(NodeId(id), incarnation(id), Tick(0));
        }
        sessions.on_following(NodeId(3));
        assert_eq!(sessions.next_deadline(Tick(0)), None);
        sessions.on_led_by_another();
        sessions.on_leading(NodeId(1), Tick(100), 2000, 2000);
        assert_eq!(sessions.next_deadline(Tick(100)), Some(Tick(350)));
        assert!(changes(&sessions, &image, 349).is_empty());
        assert_eq!(changes(&sessions, &image, 350), [(3, true)]);
        assert_eq!(sessions.next_deadline(Tick(350)), Some(Tick(2100)));
        sessions.on_learner(NodeId(3), incarnation(3));
        assert!(
            changes(&sessions, &image, 351).is_empty(),
            "it is there after all"
        );
        assert_eq!(changes(&sessions, &image, 2100), [(2, true)]);

        // This node loses its quorum and is elected again, so no previous controller is missing.
        sessions.on_led_by_another();
        sessions.on_leading(NodeId(1), Tick(5000), 2000, 2000);
        assert_eq!(sessions.next_deadline(Tick(5000)), Some(Tick(7000)));
        assert!(changes(&sessions, &image, 6999).is_empty());
    }

    /// The broker's process may be paused, and may resume.
    #[test]
    fn a_silent_broker_is_fenced_after_the_session_timeout() {
        let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
        let mut sessions = Sessions::default();
        sessions.on_leading(NodeId(1), Tick(0), 2000, 2000);
        for id in 1..=3 {
            sessions.on_learner(NodeId(id), incarnation(id));
        }
        sessions.on_lost(NodeId(2), Tick(5000));
        assert_eq!(sessions.next_deadline(Tick(3000)), Some(Tick(5010)));
        // The unreachable broker is not fenced early together with another broker that has died.
        sessions.on_closed(NodeId(3), Tick(3000));
        assert_eq!(changes(&sessions, &image, 3010), [(3, true)]);
        fence(&mut image, 3);
        assert!(changes(&sessions, &image, 5009).is_empty());
        assert_eq!(changes(&sessions, &image, 5010), [(2, true)]);
        sessions.on_learner(NodeId(2), incarnation(2));
        assert!(changes(&sessions, &image, 5010).is_empty());
    }

    /// Only this node may have lost the brokers, while the previous controller renewed their leases.
    #[test]
    fn a_new_leader_trusts_only_recent_closures() {
        let image = cluster_of(&[(2, None), (3, None), (4, None)]);
        let mut sessions = Sessions::default();
        sessions.on_closed(NodeId(2), Tick(1000));
        sessions.on_lost(NodeId(3), Tick(9000));
        sessions.on_closed(NodeId(4), Tick(8900));
        sessions.on_leading(NodeId(1), Tick(9000), 2000, 0);
        assert_eq!(changes(&sessions, &image, 10_999), [(4, true)]);
        assert_eq!(changes(&sessions, &image, 11_000).len(), 3);
    }

    /// The broker session timeout may be longer than the ensemble's timeout.
    #[test]
    fn the_leader_before_has_what_is_left_of_its_session() {
        let image = cluster_of(&[(1, None), (3, None)]);
        let mut sessions = Sessions::default();
        sessions.on_connected(NodeId(1), incarnation(1), Tick(0));
        sessions.on_connected(NodeId(3), incarnation(3), Tick(0));
        sessions.on_following(NodeId(3));
        sessions.on_leading(NodeId(1), Tick(100), 9000, 2000);
        assert!(changes(&sessions, &image, 7099).is_empty());
        assert_eq!(changes(&sessions, &image, 7100), [(3, true)]);
    }

    #[test]
    fn another_process_of_a_broker_registers_itself() {
        let mut image = cluster_of(&[(1, None)]);
        fence(&mut image, 1);
        let mut sessions = Sessions::default();
        sessions.on_leading(NodeId(2), Tick(0), 0, 2000);
        sessions.on_learner(NodeId(1), Uuid::from_u128(12345));
        assert!(changes(&sessions, &image, 5).is_empty());
        let mut again = registration(1, None);
        again.incarnation = Uuid::from_u128(12345);
        run(&mut image, Command::RegisterBroker(again));
        assert!(changes(&sessions, &image, 5).is_empty());
        sessions.on_closed(NodeId(1), Tick(5));
        assert_eq!(changes(&sessions, &image, 15), [(1, true)]);
    }

    #[test]
    fn a_broker_whose_next_process_never_registers_is_fenced_after_its_lease() {
        let image = cluster_of(&[(1, None), (2, None)]);
        let mut sessions = Sessions::default();
        sessions.on_connected(NodeId(1), Uuid::from_u128(12345), Tick(2000));
        sessions.on_leading(NodeId(3), Tick(100), 2000, 2000);
        sessions.on_learner(NodeId(2), incarnation(2));
        sessions.on_connected(NodeId(2), Uuid::from_u128(12346), Tick(3000));
        sessions.on_learner(NodeId(2), Uuid::from_u128(12346));
        assert!(changes(&sessions, &image, 2099).is_empty());
        assert_eq!(changes(&sessions, &image, 2999), [(1, true)]);
        assert_eq!(changes(&sessions, &image, 3000), [(1, true), (2, true)]);
    }

    #[test]
    fn the_brokers_of_a_restarted_cluster_that_register_late_all_remain_eligible() {
        let mut image = cluster_of(&[(1, None), (2, None)]);
        partition_of(&mut image, &[1, 2], &[1, 2], 1);
        let mut sessions = Sessions::default();
        sessions.on_connected(NodeId(1), Uuid::from_u128(901), Tick(0));
        sessions.on_leading(NodeId(1), Tick(100), 2000, 0);
        sessions.on_connected(NodeId(2), Uuid::from_u128(902), Tick(2900));
        assert!(changes(&sessions, &image, 2099).is_empty());
        for now in [2100, 2900] {
            for command in sessions.due(&image, Tick(now)) {
                run(&mut image, command);
            }
        }
        let state = image.partition("t", PartitionId(0)).unwrap();
        assert_eq!(state.elr()[..], [NodeId(1), NodeId(2)]);
    }

    #[test]
    fn brokers_that_fail_at_nearly_the_same_time_are_fenced_together() {
        let image = cluster_of(&[(1, None), (2, None), (3, None), (4, None)]);
        let mut sessions = Sessions::default();
        for id in 1..=4 {
            sessions.on_connected(NodeId(id), incarnation(id), Tick(0));
        }
        sessions.on_leading(NodeId(4), Tick(0), 0, 2000);
        (1..=4).for_each(|id| sessions.on_learner(NodeId(id), incarnation(id)));
        for (id, at) in [(1, 100), (2, 103), (3, 109)] {
            sessions.on_closed(NodeId(id), Tick(at));
            assert!(sessions.due(&image, Tick(at)).is_empty());
        }
        // The connection is reported as closed twice: by the ensemble, and when it really closes.
        sessions.on_closed(NodeId(1), Tick(109));
        assert_eq!(sessions.next_deadline(Tick(109)), Some(Tick(110)));
        let due = sessions.due(&image, Tick(110));
        let together = due.iter().filter(|command| match command {
            Command::ChangeBroker(change) => {
                change.gone_with.as_ref().is_some_and(|all| all.len() == 3)
            }
            _ => false,
        });
        assert_eq!((due.len(), together.count()), (3, 3));
    }
}
