//! Share sessions (KIP-932): the partitions that a member reads from this broker, so that requests need not repeat them.
//!
//! The node owns them, under a lock. A member has at most one session, which ends when the connection that opened it closes. Each request
//! carries the next epoch: 0 opens a session and -1 closes it.
//!
//! A request may list a partition only to acknowledge records. Treating that as a fetch would repeatedly deliver records to a member that
//! discards them. The protocol does not distinguish the two cases, so a partition that is new to the session and comes with
//! acknowledgements is marked as ambiguous and left for the caller to resolve.

use std::collections::BTreeMap;
use std::sync::Arc;

use dohle_base::backoff::Backoff;
use dohle_base::cold::CollectMap;
use dohle_base::error::ErrorCode;
use dohle_base::fairness::{Holder, LargeHolder, Slots};
use dohle_base::state_machine::Tick;
use dohle_base::types::TopicId;

pub const INITIAL_EPOCH: i32 = 0;
pub const FINAL_EPOCH: i32 = -1;
/// Slack for unknown partitions. A member may learn of new partitions before this broker does, and of deletions later.
const UNKNOWN_PARTITIONS: usize = 10_000;
/// How often the group coordinator is asked again about an unassigned partition. Each delay is twice the previous one, and their sum exceeds the time
/// that a member can go without a heartbeat.
const MAX_RECHECKS: u32 = 7;
const RECHECK_BACKOFF: Backoff = Backoff::new(1_000, 64_000);

/// A member of a group.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionKey {
    pub group: Arc<str>,
    pub member: Arc<str>,
}

pub type Place = (TopicId, i32);

/// A partition as a request lists it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Listed {
    pub place: Place,
    pub is_acknowledged: bool,
}

#[derive(Debug)]
struct Session {
    epoch: i32,
    /// The partitions that the member fetches, and whether the next response must include each.
    places: BTreeMap<Place, bool>,
    /// The number of fetches so far.
    reads: usize,
    /// Partitions that were checked and are not assigned to the member: the number of checks, and the time of the next one.
    rechecks: BTreeMap<Place, (u32, Tick)>,
    connection: u64,
}

#[derive(Debug, Default)]
pub struct ShareSessions {
    sessions: BTreeMap<SessionKey, Session>,
    holders: Slots<SessionKey>,
}

impl ShareSessions {
    /// Opens a session, replacing any existing session of the member.
    pub fn open(
        &mut self,
        key: SessionKey,
        places: impl Iterator<Item = Place>,
        connection: u64,
        limit: usize,
    ) -> Result<(), ErrorCode> {
        self.close(&key);
        if self.sessions.len() >= limit {
            return Err(ErrorCode::ShareSessionLimitReached);
        }
        let session = Session {
            epoch: 1,
            places: places.map(|place| (place, true)).collect_map(),
            reads: 0,
            rechecks: BTreeMap::new(),
            connection,
        };
        self.sessions.insert(key, session);
        Ok(())
    }

    /// Like `open`. At the limit, closes and returns one session of an application that has far more sessions than `holder`.
    pub fn open_for(
        &mut self,
        owner: (&SessionKey, Holder),
        mut places: impl Iterator<Item = Place>,
        connection: u64,
        limit: usize,
    ) -> Result<Option<SessionKey>, ErrorCode> {
        self.evict_and_open(owner, &mut places, connection, limit)
    }

    fn evict_and_open(
        &mut self,
        (key, holder): (&SessionKey, Holder),
        places: &mut dyn Iterator<Item = Place>,
        connection: u64,
        limit: usize,
    ) -> Result<Option<SessionKey>, ErrorCode> {
        self.close(key);
        let evicted = (self.len() >= limit)
            .then(|| self.holders.victim_for(&holder, 1))
            .flatten();
        let limit = match &evicted {
            Some(evicted) if self.close(evicted) => usize::MAX,
            _ => limit,
        };
        self.open(key.clone(), places, connection, limit)?;
        self.holders.insert(key.clone(), holder, 1);
        Ok(evicted)
    }

    pub fn largest_holders(&self) -> Vec<LargeHolder> {
        self.holders.largest()
    }

    /// Applies the next request of a session. Returns the new partitions that are listed with acknowledgements. They are not added to the session, because the
    /// member may not want to fetch them.
    pub fn continue_session(
        &mut self,
        key: &SessionKey,
        epoch: i32,
        listed: &[Listed],
        forgotten: &[Place],
    ) -> Result<Vec<Place>, ErrorCode> {
        let session = self.step(key, epoch)?;
        let mut unverified = Vec::new();
        for Listed {
            place,
            is_acknowledged,
        } in listed
        {
            match session.places.contains_key(place) {
                true => {}
                false if !is_acknowledged => {
                    session.places.insert(*place, true);
                }
                false if forgotten.contains(place) => {}
                false => unverified.push(*place),
            }
        }
        for place in forgotten {
            session.places.remove(place);
            session.rechecks.remove(place);
        }
        Ok(unverified)
    }

    /// Schedules a recheck of a partition that the group coordinator does not assign to the member.
    ///
    /// The partition may be revoked and assigned again before the member notices. The member would not list it a second time, so the broker must ask the
    /// coordinator a few more times.
    pub fn schedule_recheck(&mut self, key: &SessionKey, place: Place, now: Tick) {
        let Some(session) = self.sessions.get_mut(key) else {
            return;
        };
        let times = session
            .rechecks
            .remove(&place)
            .map_or(0, |(times, _)| times);
        if times < MAX_RECHECKS {
            let again = now.plus_ms(RECHECK_BACKOFF.delay_ms(times));
            session.rechecks.insert(place, (times + 1, again));
        }
    }

    pub fn due_rechecks(&self, key: &SessionKey, now: Tick) -> Vec<Place> {
        let rechecks = self
            .sessions
            .get(key)
            .into_iter()
            .flat_map(|own| &own.rechecks);
        let due = rechecks.filter(|(_, (_, again))| *again <= now);
        due.map(|(place, _)| *place).collect()
    }

    /// Closes a session that has accumulated far more partitions than the cluster has. The member then opens a new one with the partitions that
    /// it actually reads.
    pub fn limit(&mut self, key: &SessionKey, partitions: usize) -> Result<(), ErrorCode> {
        let max = partitions.saturating_add(UNKNOWN_PARTITIONS);
        if self
            .sessions
            .get(key)
            .is_some_and(|own| own.places.len() + own.rechecks.len() > max)
        {
            self.close(key);
            return Err(ErrorCode::ShareSessionLimitReached);
        }
        Ok(())
    }

    /// Adds a partition to the member's session.
    pub fn add(&mut self, key: &SessionKey, place: Place) {
        if let Some(session) = self.sessions.get_mut(key) {
            session.places.insert(place, true);
            session.rechecks.remove(&place);
        }
    }

    /// Advances the session for a request that only acknowledges.
    pub fn step_on(&mut self, key: &SessionKey, epoch: i32) -> Result<(), ErrorCode> {
        match epoch {
            INITIAL_EPOCH => Err(ErrorCode::InvalidShareSessionEpoch),
            _ => self.step(key, epoch).map(|_| ()),
        }
    }

    fn step(&mut self, key: &SessionKey, epoch: i32) -> Result<&mut Session, ErrorCode> {
        let session = self.sessions.get_mut(key);
        let session = session.ok_or(ErrorCode::ShareSessionNotFound)?;
        match epoch {
            FINAL_EPOCH => {}
            _ if epoch != session.epoch => return Err(ErrorCode::InvalidShareSessionEpoch),
            i32::MAX => session.epoch = 1,
            _ => session.epoch += 1,
        }
        Ok(session)
    }

    /// The partitions to fetch, rotated so that each one comes first in turn.
    pub fn next_places(&mut self, key: &SessionKey) -> Vec<Place> {
        let Some(session) = self.sessions.get_mut(key) else {
            return Vec::new();
        };
        let mut places: Vec<Place> = session.places.keys().copied().collect();
        let turn = session.reads.checked_rem(places.len());
        places.rotate_left(turn.unwrap_or(0));
        session.reads = session.reads.wrapping_add(1);
        places
    }

    /// Whether a response must include a partition.
    pub fn update_partition(
        &mut self,
        key: &SessionKey,
        place: Place,
        has_records: bool,
        has_error: bool,
    ) -> bool {
        let session = self.sessions.get_mut(key);
        let Some(must) = session.and_then(|session| session.places.get_mut(&place)) else {
            return true;
        };
        let is_included = *must || has_records || has_error;
        *must = has_error;
        is_included
    }

    /// Returns whether the session existed.
    pub fn close(&mut self, key: &SessionKey) -> bool {
        self.holders.remove(key);
        self.sessions.remove(key).is_some()
    }

    /// Closes the sessions opened on a connection, and returns their keys.
    pub fn disconnect(&mut self, connection: u64) -> Vec<SessionKey> {
        let own = self
            .sessions
            .iter()
            .filter(|(_, session)| session.connection == connection);
        let own: Vec<SessionKey> = own.map(|(key, _)| key.clone()).collect();
        for key in &own {
            self.close(key);
        }
        own
    }

    /// Whether any member of the group has a session.
    pub fn has_group(&self, group: &Arc<str>) -> bool {
        let first = SessionKey {
            group: Arc::clone(group),
            member: "".into(),
        };
        let next = self.sessions.range(first..).next();
        next.is_some_and(|(key, _)| key.group == *group)
    }

    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    fn place(partition: i32) -> Place {
        (TopicId(Uuid::from_u128(1)), partition)
    }

    fn key(group: &str, member: &str) -> SessionKey {
        let (group, member) = (group.into(), member.into());
        SessionKey { group, member }
    }

    fn listed(partition: i32, is_acknowledged: bool) -> Listed {
        let place = place(partition);
        Listed {
            place,
            is_acknowledged,
        }
    }

    #[test]
    fn a_small_group_takes_a_session_from_the_largest() {
        let mut sessions = ShareSessions::default();
        let mut open = |group: &str, member: u64| {
            let key = SessionKey {
                group: group.into(),
                member: member.to_string().into(),
            };
            let evicted =
                sessions.open_for((&key, Holder::new(None, group)), [].into_iter(), member, 10);
            evicted.map(|evicted| evicted.map(|key| key.group))
        };
        assert!((0..10).all(|member| open("leak", member) == Ok(None)));
        assert_eq!(open("shop", 10), Ok(Some("leak".into())));
        assert_eq!(open("leak", 11), Err(ErrorCode::ShareSessionLimitReached));
    }

    #[test]
    fn a_session_does_not_gather_partitions_without_end() {
        let (mut sessions, me) = (ShareSessions::default(), key("g", "a"));
        let first = (0..10_000).map(place);
        sessions.open(me.clone(), first, 7, 1).unwrap();
        assert_eq!(sessions.limit(&me, 0), Ok(()));
        sessions
            .continue_session(&me, 1, &[listed(-1, false)], &[])
            .unwrap();
        assert_eq!(sessions.limit(&me, 1), Ok(()));
        assert!(sessions.limit(&me, 0).is_err() && sessions.is_empty());
    }

    #[test]
    fn an_unassigned_partition_is_rechecked_with_backoff() {
        let (mut sessions, me) = (ShareSessions::default(), key("g", "a"));
        sessions.open(me.clone(), [].into_iter(), 7, 1).unwrap();
        (0..3).for_each(|index| sessions.schedule_recheck(&me, place(index), Tick(0)));
        sessions.add(&me, place(1));
        sessions.continue_session(&me, 1, &[], &[place(2)]).unwrap();
        let mut checked_at = Vec::new();
        for second in 0..1_000 {
            for due in sessions.due_rechecks(&me, Tick(second * 1_000)) {
                assert_eq!(due, place(0));
                sessions.schedule_recheck(&me, due, Tick(second * 1_000));
                checked_at.push(second);
            }
        }
        assert_eq!(checked_at, [1, 3, 7, 15, 31, 63, 127]);
    }

    #[test]
    fn each_request_has_the_next_epoch() {
        let mut sessions = ShareSessions::default();
        let me = key("g", "a");
        let (unknown, wrong) = (
            ErrorCode::ShareSessionNotFound,
            ErrorCode::InvalidShareSessionEpoch,
        );
        assert_eq!(sessions.step_on(&me, 1), Err(unknown));
        assert_eq!(sessions.step_on(&me, 0), Err(wrong));
        sessions
            .open(me.clone(), [place(0)].into_iter(), 7, 1)
            .unwrap();
        let full = sessions.open(key("g", "b"), [].into_iter(), 7, 1);
        assert_eq!(full, Err(ErrorCode::ShareSessionLimitReached));
        assert_eq!(sessions.continue_session(&me, 2, &[], &[]), Err(wrong));
        assert_eq!(sessions.continue_session(&me, 1, &[], &[]), Ok(vec![]));
        assert_eq!(sessions.step_on(&me, 2), Ok(()));
        assert_eq!(sessions.step_on(&me, FINAL_EPOCH), Ok(()));
        assert!(sessions.close(&me) && !sessions.close(&me));
    }

    /// A partition that a member lists only to acknowledge records is not fetched. Otherwise the member would receive its records indefinitely.
    #[test]
    fn an_acknowledgement_is_no_wish_to_read() {
        let mut sessions = ShareSessions::default();
        let me = key("g", "a");
        let both = [place(0), place(1)].into_iter();
        sessions.open(me.clone(), both, 7, 1).unwrap();
        let last_words = [listed(1, true), listed(2, false)];
        assert_eq!(
            sessions.continue_session(&me, 1, &last_words, &[place(1)]),
            Ok(vec![])
        );
        assert_eq!(sessions.next_places(&me), [place(0), place(2)]);
        // A later acknowledgement does not show whether the member wants to fetch the partition.
        assert_eq!(
            sessions.continue_session(&me, 2, &[listed(1, true)], &[]),
            Ok(vec![place(1)])
        );
        assert_eq!(sessions.next_places(&me), [place(2), place(0)]);
        sessions.add(&me, place(1));
        assert_eq!(sessions.next_places(&me).len(), 3);
    }

    #[test]
    fn a_response_includes_only_changes() {
        let mut sessions = ShareSessions::default();
        let me = key("g", "a");
        sessions
            .open(me.clone(), [place(0)].into_iter(), 7, 1)
            .unwrap();
        let table = [
            (false, false, true),
            (false, false, false),
            (true, false, true),
            (false, true, true),
            (false, false, true),
            (false, false, false),
        ];
        for (step, (has_records, has_error, expected)) in table.into_iter().enumerate() {
            let result = sessions.update_partition(&me, place(0), has_records, has_error);
            assert_eq!(result, expected, "step {step}");
        }
    }

    #[test]
    fn sessions_end_with_their_connection() {
        let mut sessions = ShareSessions::default();
        for (member, connection) in [("a", 1), ("b", 2), ("c", 1)] {
            sessions
                .open(key("g", member), [].into_iter(), connection, 9)
                .unwrap();
        }
        // The member has reconnected on another connection.
        sessions.open(key("g", "c"), [].into_iter(), 3, 9).unwrap();
        assert_eq!(sessions.disconnect(1), [key("g", "a")]);
        assert!(sessions.has_group(&"g".into()) && !sessions.has_group(&"f".into()));
        sessions.disconnect(2);
        sessions.disconnect(3);
        assert!(!sessions.has_group(&"g".into()) && sessions.is_empty());
    }
}
