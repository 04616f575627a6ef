use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::share::coordinator::merged;
use AcknowledgeType::{Accept, Gap, Reject, Release, Renew};

const LIMITS: Limits = Limits {
    lock_ms: 100,
    deliveries: 3,
    locks: 20,
    renews: true,
    buries: false,
    rest_ms: (0, 0),
};

fn wanted(member: &str, records: i64) -> Wanted {
    Wanted {
        member: member.into(),
        records,
        is_exact: false,
        part: 500,
    }
}

/// Batches of five records each.
fn batches(from: i64, to: i64) -> Vec<ReadBatch> {
    let firsts = (from.div_euclid(5) * 5..to).step_by(5);
    let batch = |first| ReadBatch {
        first,
        last: (first + 4).min(to - 1),
        is_aborted: false,
    };
    firsts.map(batch).collect()
}

impl SharePartition {
    fn get(&mut self, wanted: &Wanted, log_end: i64, now: u64) -> Vec<(i64, i64, i16)> {
        let from = self.next_fetch_offset();
        let read = batches(from, log_end);
        let given = self.acquire(from, &read, wanted, &LIMITS, Tick(now));
        self.check_runs();
        given
            .iter()
            .map(|one| (one.first, one.last, one.deliveries))
            .collect()
    }

    fn ack(
        &mut self,
        member: &str,
        (first, last): (i64, i64),
        types: &[AcknowledgeType],
        now: u64,
    ) -> Result<(), ErrorCode> {
        let types = types.to_vec();
        let acks = [Acknowledgement { first, last, types }];
        let done = self.acknowledge(member, &acks, &LIMITS, Tick(now));
        self.check_runs();
        done.map_err(|refused| refused.error)
    }

    fn store(&mut self, now: u64) -> Option<Write> {
        let write = self.take_write()?;
        self.written(write.number, true, &LIMITS, Tick(now));
        self.check_runs();
        Some(write)
    }
}

#[test]
fn records_stay_with_one_member_until_it_acknowledges_them() {
    let mut partition = SharePartition::begin(0);
    assert_eq!(partition.get(&wanted("a", 7), 13, 0), [(0, 9, 1)]);
    assert_eq!(partition.get(&wanted("b", 7), 13, 0), [(10, 12, 1)]);
    assert_eq!(partition.get(&wanted("c", 7), 13, 0), []);
    let state = Err(ErrorCode::InvalidRecordState);
    assert_eq!(partition.ack("b", (0, 9), &[Accept], 0), state);
    assert_eq!(partition.ack("a", (0, 12), &[Accept], 0), state);
    let past = Err(ErrorCode::InvalidRequest);
    assert_eq!(partition.ack("a", (0, 13), &[Accept], 0), past);
    let each = [Accept, Release, Reject, Gap, Accept];
    assert_eq!(partition.ack("a", (0, 4), &each, 0), Ok(()));
    // An acknowledgement takes effect only once it is stored, and cannot be repeated until then.
    assert_eq!(partition.ack("a", (0, 0), &[Accept], 0), state);
    assert_eq!(partition.next_fetch_offset(), 13);
    let write = partition.store(0).unwrap();
    assert_eq!(
        (write.start, write.complete, write.batches.len()),
        (0, 4, 5)
    );
    assert_eq!(partition.start(), 1);
    assert_eq!(partition.get(&wanted("c", 7), 13, 0), [(1, 1, 2)]);
    assert_eq!(partition.ack("c", (1, 1), &[Accept], 0), Ok(()));
    partition.store(0).unwrap();
    assert_eq!(partition.start(), 5);
    // A completed record may be acknowledged again.
    assert_eq!(partition.ack("c", (1, 1), &[Accept], 0), Ok(()));
    assert_eq!(partition.take_write(), None);
}

#[test]
fn what_cannot_be_stored_stays_with_its_member_for_as_long_as_its_lock_holds() {
    for (ends_at, again) in [(50, vec![]), (150, vec![(0, 4, 2)])] {
        let mut partition = SharePartition::begin(0);
        partition.store(0);
        partition.get(&wanted("a", 5), 5, 0);
        partition.ack("a", (0, 4), &[Accept], 0).unwrap();
        let write = partition.take_write().unwrap();
        partition.expire(&LIMITS, Tick(ends_at));
        partition.written(write.number, false, &LIMITS, Tick(ends_at));
        assert_eq!(partition.get(&wanted("b", 5), 5, ends_at), again);
    }
}

#[test]
fn locks_end_are_renewed_and_end_with_their_member() {
    let mut partition = SharePartition::begin(0);
    partition.get(&wanted("a", 10), 10, 0);
    partition.ack("a", (5, 9), &[Renew], 60).unwrap();
    assert_eq!(partition.next_deadline(), Some(Tick(100)));
    partition.expire(&LIMITS, Tick(100));
    assert_eq!(partition.next_deadline(), Some(Tick(160)));
    assert_eq!(partition.get(&wanted("b", 10), 10, 100), [(0, 4, 2)]);
    partition.release("a", &LIMITS);
    assert_eq!(partition.get(&wanted("b", 10), 10, 100), [(5, 9, 2)]);
    partition.release("b", &LIMITS);
    // The last delivery is one record at a time, and there are no more after it.
    for offset in 0..3 {
        assert_eq!(
            partition.get(&wanted("c", 10), 10, 100),
            [(offset, offset, 3)]
        );
    }
    partition.release("c", &LIMITS);
    assert_eq!((partition.start(), partition.next_fetch_offset()), (3, 3));
}

#[test]
fn an_exact_member_gets_no_record_more_than_it_wants() {
    let mut partition = SharePartition::begin(0);
    let exact = Wanted {
        is_exact: true,
        ..wanted("a", 7)
    };
    assert_eq!(partition.get(&exact, 100, 0), [(0, 6, 1)]);
    assert_eq!(partition.get(&wanted("b", 1), 100, 0), [(7, 9, 1)]);
    // At most twenty records may be in flight.
    assert_eq!(partition.get(&exact, 100, 0), [(10, 16, 1)]);
    assert_eq!(partition.get(&exact, 100, 0), [(17, 19, 1)]);
    assert!(!partition.can_acquire(&LIMITS));
    assert_eq!(partition.get(&exact, 100, 0), []);
    partition.release("b", &LIMITS);
    assert!(partition.can_acquire(&LIMITS));
    assert_eq!(partition.get(&exact, 100, 0), [(7, 9, 2)]);
}

#[test]
fn long_ranges_are_split_into_parts() {
    let mut partition = SharePartition::begin(2);
    let parted = Wanted {
        part: 7,
        ..wanted("a", 20)
    };
    assert_eq!(partition.get(&parted, 20, 0), [(2, 9, 1), (10, 19, 1)]);
}

#[test]
fn what_is_not_there_or_was_aborted_is_passed_over() {
    let mut partition = SharePartition::begin(0);
    let batch = |first, last, is_aborted| ReadBatch {
        first,
        last,
        is_aborted,
    };
    let read = [batch(3, 4, false), batch(5, 6, true), batch(9, 9, false)];
    let given = partition.acquire(0, &read, &wanted("a", 9), &LIMITS, Tick(0));
    let given: Vec<_> = given.iter().map(|one| (one.first, one.last)).collect();
    assert_eq!(given, [(3, 4), (9, 9)]);
    partition.check_runs();
    assert_eq!(partition.start(), 3);
    partition.log_begins(9);
    assert_eq!((partition.start(), partition.next_fetch_offset()), (9, 10));
    partition.log_begins(30);
    assert_eq!((partition.start(), partition.next_fetch_offset()), (30, 30));
}

#[test]
fn undeliverable_records_are_stored_as_finished() {
    let mut partition = SharePartition::load(0, &[]).unwrap();
    assert!(partition.is_idle());
    partition.log_begins(30);
    assert!(!partition.is_idle());
    let lost = partition.take_write().unwrap();
    partition.written(lost.number, false, &LIMITS, Tick(0));
    assert_eq!(partition.store(0).unwrap().start, 30);
    let aborted = ReadBatch {
        first: 30,
        last: 34,
        is_aborted: true,
    };
    partition.acquire(30, &[aborted], &wanted("a", 9), &LIMITS, Tick(0));
    assert_eq!(partition.store(0).unwrap().start, 35);
    assert!(partition.is_idle() && partition.take_write().is_none());
}

#[test]
fn records_before_a_truncation_stay_in_flight() {
    let mut partition = SharePartition::begin(0);
    partition.get(&wanted("a", 15), 15, 0);
    partition.ack("a", (5, 14), &[Accept], 0).unwrap();
    partition.store(0).unwrap();
    partition.log_ends(8);
    let write = partition.store(0).unwrap();
    assert_eq!((write.start, write.complete), (0, 3));
    let mut next = SharePartition::load(write.start, &write.batches).unwrap();
    assert_eq!(next.get(&wanted("b", 20), 10, 0), [(0, 4, 2), (8, 9, 1)]);
    assert_eq!(partition.get(&wanted("b", 20), 10, 0), [(8, 9, 1)]);
    assert_eq!(partition.ack("a", (0, 4), &[Accept], 0), Ok(()));
    partition.store(0).unwrap();
    partition.log_ends(2);
    assert_eq!((partition.start(), partition.next_fetch_offset()), (2, 2));
}

#[test]
fn what_is_given_up_waits_until_it_is_buried() {
    let limits = Limits {
        buries: true,
        ..LIMITS
    };
    let mut partition = SharePartition::begin(0);
    partition.get(&wanted("a", 5), 5, 0);
    let types = vec![Reject, Gap, Accept, Accept, Reject];
    let acks = [Acknowledgement {
        first: 0,
        last: 4,
        types,
    }];
    partition.acknowledge("a", &acks, &limits, Tick(0)).unwrap();
    assert_eq!(partition.to_bury().count(), 0);
    let write = partition.store(0).unwrap();
    let to_bury: Vec<_> = partition.to_bury().collect();
    assert_eq!(to_bury, [(0, 0, 1), (4, 4, 1)]);
    // The next leader continues from the stored state.
    let mut next = SharePartition::load(write.start, &merged(&write.batches)).unwrap();
    assert!(next.to_bury().eq(to_bury));
    next.buried(0, 4);
    next.check_runs();
    assert_eq!(next.start(), 5);
    assert_eq!(next.take_write().unwrap().batches.len(), 2);
}

#[test]
fn what_is_released_rests_for_longer_each_time_and_holds_up_nothing_else() {
    let limits = Limits {
        deliveries: 10,
        rest_ms: (1_000, 3_000),
        ..LIMITS
    };
    let (mut partition, mut now) = (SharePartition::begin(0), 0);
    for (deliveries, rest_ms) in [(1, 1_000), (2, 2_000), (3, 3_000), (4, 3_000)] {
        let given = partition.acquire(0, &batches(0, 1), &wanted("a", 1), &limits, Tick(now));
        assert_eq!((given.len(), given[0].deliveries), (1, deliveries));
        let acks = [Acknowledgement {
            first: 0,
            last: 0,
            types: vec![Release],
        }];
        partition
            .acknowledge("a", &acks, &limits, Tick(now))
            .unwrap();
        let write = partition.take_write().unwrap();
        assert_eq!(write.batches[0].state, DeliveryState::Available);
        partition.written(write.number, true, &limits, Tick(now));
        now += rest_ms;
        assert_eq!(partition.next_deadline(), Some(Tick(now)));
        assert!(!partition.expire(&limits, Tick(now - 1)));
        assert_eq!(
            partition.clone().get(&wanted("b", 5), 3, now - 1),
            [(1, 2, 1)]
        );
        assert!(partition.expire(&limits, Tick(now)));
        assert_eq!(partition.next_fetch_offset(), 0);
    }
    // The records of a member that leaves are available immediately.
    partition.acquire(0, &batches(0, 1), &wanted("a", 1), &limits, Tick(now));
    partition.release("a", &limits);
    assert_eq!(partition.next_fetch_offset(), 0);
}

/// A log of `records` records in batches of `per_batch`, and a member that fails to process them.
struct FailingWorker {
    partition: SharePartition,
    log: Vec<ReadBatch>,
    limits: Limits,
}

impl FailingWorker {
    fn new(records: i64, per_batch: i64, delivery_limit: i16) -> Self {
        let batch = |index| ReadBatch {
            first: index * per_batch,
            last: (index + 1) * per_batch - 1,
            is_aborted: false,
        };
        Self {
            partition: SharePartition::begin(0),
            log: (0..records / per_batch).map(batch).collect(),
            limits: Limits {
                deliveries: delivery_limit,
                locks: 2_000,
                ..LIMITS
            },
        }
    }

    /// Returns the first offset and the number of acquired records.
    fn fetch(&mut self, wanted: &Wanted) -> (i64, i64) {
        let from = self.partition.next_fetch_offset();
        let read = &self.log[self.log.partition_point(|batch| batch.last < from)..];
        let parts = self
            .partition
            .acquire(from, read, wanted, &self.limits, Tick(0));
        self.partition.check_runs();
        (
            from,
            parts.iter().map(|part| part.last - part.first + 1).sum(),
        )
    }

    fn fail(&mut self, wanted: &Wanted) -> (i64, i64) {
        let fetched = self.fetch(wanted);
        self.partition.release(&wanted.member, &self.limits);
        fetched
    }
}

#[test]
fn throttling_halves_the_in_flight_batch_regardless_of_log_batches() {
    for per_batch in [1, 8, 400] {
        let (mut worker, member) = (FailingWorker::new(400, per_batch, 5), wanted("a", 500));
        for _ in 0..3 {
            assert_eq!(worker.fail(&member), (0, 400));
        }
        // The fourth delivery takes two fetches, even if the second one requests fewer records.
        assert_eq!(worker.fetch(&member), (0, 200));
        assert_eq!(worker.fail(&wanted("b", 10)), (200, 200));
        worker.partition.release("a", &worker.limits);
        for offset in 0..400 {
            assert_eq!(worker.fail(&member), (offset, 1));
        }
        assert_eq!(worker.partition.start(), 400);
        assert!(worker.partition.in_flight_batches.is_empty());
    }
}

#[test]
fn an_in_flight_batch_preserves_its_size_while_its_records_finish() {
    let (mut worker, member) = (FailingWorker::new(16, 1, 8), wanted("a", 500));
    let fetches = std::iter::repeat_with(|| worker.fail(&member));
    let fetches: Vec<_> = fetches.take_while(|(_, count)| *count > 0).collect();
    let (single, larger): (Vec<_>, Vec<_>) =
        fetches.into_iter().partition(|(_, count)| *count == 1);
    assert_eq!(
        single,
        (0..16).map(|offset| (offset, 1)).collect::<Vec<_>>()
    );
    let halves = [0, 8].map(|at| {
        [
            (at, 8),
            (at, 4),
            (at, 2),
            (at + 2, 2),
            (at + 4, 4),
            (at + 4, 2),
            (at + 6, 2),
        ]
    });
    assert_eq!(larger, [&[(0, 16); 4][..], &halves[0], &halves[1]].concat());
}

#[test]
fn every_record_is_delivered_exactly_as_often_as_the_limit_allows() {
    let table: [(i64, i16, &[i64]); 4] = [
        (512, 2, &[512, 512]),
        (100, 5, &[100, 100, 100, 50, 1]),
        (500, 10, &[500, 500, 500, 500, 500, 250, 125, 62, 31, 1]),
        (512, 10, &[512, 512, 512, 512, 512, 256, 128, 64, 32, 1]),
    ];
    for (records, limit, first_sizes) in table {
        let (mut worker, member) = (
            FailingWorker::new(records, records, limit),
            wanted("a", 512),
        );
        let fetches = std::iter::repeat_with(|| worker.fail(&member));
        let fetches: Vec<_> = fetches.take_while(|(_, count)| *count > 0).collect();
        let sizes_with = |offset: i64| -> Vec<i64> {
            let fetches = fetches
                .iter()
                .filter(|(first, count)| (*first..first + count).contains(&offset));
            fetches.map(|(_, count)| *count).collect()
        };
        assert_eq!(sizes_with(0), first_sizes);
        for offset in 0..records {
            let sizes = sizes_with(offset);
            assert_eq!(sizes.len(), first_sizes.len(), "{records}: {offset}");
            // If a batch cannot be halved evenly, some deliveries are shorter.
            assert!(
                records == 500 || sizes == first_sizes,
                "{offset}: {sizes:?}"
            );
        }
    }
}

#[test]
fn a_last_delivery_does_not_join_an_earlier_record() {
    let mut worker = FailingWorker::new(2, 1, 5);
    assert_eq!(worker.fetch(&wanted("slow", 1)), (0, 1));
    for _ in 0..4 {
        assert_eq!(worker.fail(&wanted("a", 2)), (1, 1));
    }
    worker.partition.release("slow", &worker.limits);
    let fetches = [(); 3].map(|()| worker.fetch(&wanted("a", 2)));
    assert_eq!(fetches, [(0, 1), (1, 1), (2, 0)]);
}

#[test]
fn a_changed_delivery_limit_applies_to_records_in_flight() {
    for (before, after) in [(5, 3), (3, 5)] {
        let (mut worker, member) = (FailingWorker::new(1, 1, before), wanted("a", 1));
        for delivery in 1..=after {
            if delivery == 3 {
                worker.limits.deliveries = after;
            }
            assert_eq!(worker.fail(&member), (0, 1));
        }
        assert_eq!(worker.fetch(&member), (1, 0));
    }
}

#[test]
fn a_throttled_batch_is_delivered_apart_from_other_batches() {
    let mut worker = FailingWorker::new(30, 1, 5);
    assert_eq!(worker.fetch(&wanted("slow", 10)), (0, 10));
    for _ in 0..3 {
        assert_eq!(worker.fail(&wanted("a", 10)), (10, 10));
    }
    worker.partition.release("slow", &worker.limits);
    let strict = Wanted {
        is_exact: true,
        ..wanted("b", 3)
    };
    assert_eq!(worker.fetch(&wanted("b", 500)), (0, 10));
    assert_eq!(worker.fetch(&strict), (10, 3));
    assert_eq!(worker.fetch(&wanted("b", 500)), (13, 5));
    assert_eq!(worker.fetch(&wanted("b", 500)), (18, 2));
    assert_eq!(worker.fetch(&wanted("b", 500)), (20, 10));
}

#[test]
fn a_stored_batch_is_throttled_by_the_next_leader() {
    let mut worker = FailingWorker::new(40, 1, 5);
    let stored = StateBatch {
        first: 4,
        last: 23,
        state: DeliveryState::Available,
        deliveries: 3,
    };
    worker.partition = SharePartition::load(0, &[stored]).unwrap();
    let fetches = [(); 4].map(|()| worker.fetch(&wanted("a", 500)));
    assert_eq!(fetches, [(0, 4), (4, 10), (14, 10), (24, 16)]);
}

#[derive(Debug, Clone)]
enum Step {
    Fetch(u8, i64, bool),
    Acknowledge(u8, u8),
    Leave(u8),
    Wait(u64),
    Store(bool),
    Crash,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (0..3u8, 1..9i64, any::<bool>()).prop_map(|(who, records, exact)| Step::Fetch(who, records, exact)),
        4 => (0..3u8, 0..4u8).prop_map(|(who, kind)| Step::Acknowledge(who, kind)),
        1 => (0..3u8).prop_map(Step::Leave),
        1 => (1..120u64).prop_map(Step::Wait),
        3 => any::<bool>().prop_map(Step::Store),
        1 => Just(Step::Crash),
    ]
}

const RECORDS: i64 = 40;

/// What the members have received, and what was confirmed to them.
#[derive(Default)]
struct Seen {
    /// The holder of each record, and when its lock expires.
    held: BTreeMap<i64, (String, u64)>,
    /// Acknowledgements that were confirmed.
    done: BTreeMap<i64, AcknowledgeType>,
    deliveries: BTreeMap<i64, i16>,
}

proptest! {
    /// Whatever happens with members, locks, the disk and crashes, no record has two holders, no acknowledged record is redelivered, and none is lost.
    #[test]
    fn every_record_is_dealt_with_and_by_one_at_a_time(steps in prop::collection::vec(step(), 1..120)) {
        let mut partition = SharePartition::begin(0);
        let mut stored: (i64, Vec<StateBatch>) = (0, Vec::new());
        let mut seen = Seen::default();
        let mut waiting: Vec<(i64, AcknowledgeType)> = Vec::new();
        let mut now = 0;
        let drain = (0..400u16).flat_map(|_| [Step::Fetch(0, 9, false), Step::Acknowledge(0, 0), Step::Store(true)]);
        let wait = [Step::Store(true), Step::Wait(200)];
        for step in steps.into_iter().chain(wait).chain(drain) {
            match step {
                Step::Fetch(who, records, is_exact) => {
                    let who = who.to_string();
                    let wanted = Wanted { is_exact, ..wanted(&who, records) };
                    for (first, last, deliveries) in partition.get(&wanted, RECORDS, now) {
                        for at in first..=last {
                            if let Some((holder, until)) = seen.held.get(&at) {
                                prop_assert!(*until <= now, "{at} is with {holder}, and goes to {who}");
                            }
                            prop_assert_eq!(seen.done.get(&at), None);
                            seen.held.insert(at, (who.clone(), now + 100));
                            let count = seen.deliveries.entry(at).or_default();
                            *count += 1;
                            prop_assert!(deliveries <= LIMITS.deliveries);
                        }
                    }
                }
                Step::Acknowledge(who, kind) => {
                    let who = who.to_string();
                    let own = seen.held.iter().filter(|(_, (holder, _))| *holder == who);
                    let own: Vec<i64> = own.map(|(at, _)| *at).collect();
                    let kind = [Accept, Release, Reject, Accept][usize::from(kind)];
                    for at in own.into_iter().take(5) {
                        if partition.ack(&who, (at, at), &[kind], now).is_ok() {
                            waiting.push((at, kind));
                        }
                    }
                }
                Step::Leave(who) => {
                    let who = who.to_string();
                    partition.release(&who, &LIMITS);
                    seen.held.retain(|_, (holder, _)| *holder != who);
                }
                Step::Wait(ms) => {
                    now += ms;
                    partition.expire(&LIMITS, Tick(now));
                }
                Step::Store(works) => {
                    if let Some(write) = partition.take_write() {
                        partition.written(write.number, works, &LIMITS, Tick(now));
                        let acks = std::mem::take(&mut waiting);
                        if works {
                            stored.0 = write.start;
                            stored.1.extend(write.batches);
                            for (at, kind) in acks {
                                seen.held.remove(&at);
                                if kind != Release {
                                    seen.done.insert(at, kind);
                                }
                            }
                        }
                    }
                }
                Step::Crash => {
                    let mut batches = merged(&stored.1);
                    batches.retain(|batch| batch.last >= stored.0);
                    for batch in &mut batches {
                        batch.first = batch.first.max(stored.0);
                    }
                    partition = SharePartition::load(stored.0, &batches).unwrap();
                    seen.held.clear();
                    waiting.clear();
                }
            }
            partition.check_runs();
        }
        prop_assert_eq!(partition.start(), RECORDS);
        for at in 0..RECORDS {
            let given_up = seen.deliveries.get(&at).is_some_and(|count| *count >= LIMITS.deliveries);
            prop_assert!(seen.done.contains_key(&at) || given_up, "{at} was lost");
        }
    }
}
