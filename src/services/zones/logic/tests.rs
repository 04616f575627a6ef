//! Pins the bytes of the formats and the edge cases of the machines. `testing/sim/zones` tests the machines together.

use std::net::Ipv4Addr;

use bytes::Bytes;
use uuid::Uuid;

use crate::PartitionKey;
use crate::admission::{MAX_REJECTED, REMEMBER_MS, UnknownProducers};
use crate::cache::BatchCache;
use crate::forwarder::{self, Batch, Forwarder, Path, UNRESOLVED};
use crate::object::{self, Entry, Section};
use crate::pointer::{self, ObjectId, Pointer};
use crate::proxy::{self, ExemptClients, ExemptionTrigger};
use crate::reading::{Lookup, RangeCheck, may_miss_records, needs_leader};
use crate::sweep::{ForeignSweeper, Sweeper, object_name};
use crate::uploader::{Action, Fallback, Limits, Uploader};
use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Tick;
use dohle_base::types::{
    LeaderEpoch, NodeId, Offset, PartitionId, ProducerEpoch, ProducerId, TimestampMs, TopicId,
};
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::{BatchBuilder, BatchHeader, HEADER_BYTES};

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const C: NodeId = NodeId(3);
const ALL: [NodeId; 3] = [A, B, C];
const PARTITION: PartitionKey = (TopicId(Uuid::from_u128(0xabcd)), PartitionId(7));
const OBJECT: ObjectId = ObjectId(0x0102_0304_0506_0708);
const POINTER: Pointer = Pointer {
    object: OBJECT,
    index: 9,
};
const LIMITS: Limits = Limits {
    interval_ms: 250,
    object_bytes: 1_000,
    timeout_ms: 1_500,
    min_bytes_per_second: 0,
};

#[track_caller]
fn assert_hex(bytes: &[u8], expected: &str) {
    assert_eq!(hex::encode(bytes), expected.replace(' ', ""));
}

fn builder(offset: i64, value: &[u8]) -> BatchBuilder {
    let mut builder = BatchBuilder::new(Offset(offset), Compression::None);
    builder.append(TimestampMs(1), None, Some(value), &[]);
    builder
}

fn entry(index: u32, replicas: &[NodeId], batch: &[u8]) -> Entry {
    Entry {
        index,
        partition: PARTITION,
        replicas: replicas.to_vec(),
        batch: Bytes::copy_from_slice(batch),
    }
}

/// Caches one batch per value, starting at `POINTER`.
fn cache(node: NodeId, values: &[&[u8]]) -> BatchCache {
    let entries = values
        .iter()
        .zip(POINTER.index..)
        .map(|(value, index)| entry(index, &ALL, &builder(0, value).build()));
    let mut cache = BatchCache::default();
    cache.insert(Tick(10), node, OBJECT, entries.collect());
    cache
}

fn restore(cache: &mut BatchCache, records: &[u8]) -> (Vec<u8>, bool) {
    let (pieces, is_complete) = cache.restore_batches(&Bytes::copy_from_slice(records));
    (pieces.concat(), is_complete)
}

fn download(bytes: &[u8], section: &Section) -> Option<Vec<Entry>> {
    object::decode(
        Bytes::copy_from_slice(&bytes[section.range.start as usize..section.range.end as usize]),
        section.crc,
    )
}

#[test]
fn a_pointer_has_twelve_bytes() {
    assert_hex(&POINTER.encode(), "0102030405060708 00000009");
    assert_eq!(Pointer::decode(&POINTER.encode()), Some(POINTER));
    assert_eq!(Pointer::decode(&[0; 11]), None);
    assert_eq!(Pointer::decode(&[0; 13]), None);
}

#[test]
fn a_stub_carries_the_offset_and_the_leader_epoch() {
    let stored = builder(5, b"a").leader_epoch(LeaderEpoch(6)).build();
    let stub = cache(A, &[b"a"]).replace_batches(PARTITION, B, &stored);
    assert_hex(
        &stub,
        "0000000000000005 00000011 00000006 7f 0102030405060708 00000009",
    );
    assert!(pointer::has_stubs(&stub) && !pointer::has_stubs(&stored));
    assert_eq!(restore(&mut cache(B, &[b"a"]), &stub), (stored, true));
}

#[test]
fn a_stub_carries_a_changed_header() {
    let stored = builder(5, b"a")
        .leader_epoch(LeaderEpoch(6))
        .log_append_time(TimestampMs(99))
        .build();
    let stub = cache(A, &[b"a"]).replace_batches(PARTITION, B, &stored);
    assert_hex(
        &stub[..29],
        "0000000000000005 0000003d 00000006 7f 0102030405060708 00000009",
    );
    assert_eq!(stub[29..], stored[17..HEADER_BYTES]);
    assert_eq!(restore(&mut cache(B, &[b"a"]), &stub), (stored, true));
    for length in 0..stub.len() {
        assert!(
            restore(&mut cache(B, &[b"a"]), &stub[..length])
                .0
                .is_empty(),
            "{length}"
        );
    }
    for length in (17..stub.len()).filter(|length| *length != 29) {
        let mut malformed = stub[..length].to_vec();
        malformed[11] = length as u8 - 12;
        assert_eq!(
            restore(&mut cache(B, &[b"a"]), &malformed),
            (vec![], false),
            "{length}"
        );
    }
}

#[test]
fn an_object_has_format_1() {
    let entries = vec![entry(9, &[A, B], b"xyz")];
    let (bytes, sections) = object::encode(A, &entries);
    assert_hex(
        &bytes,
        "00000009 0000000000000000 000000000000abcd 00000007 0002 00000001 00000002 00000003 78797a",
    );
    assert_eq!(sections.len(), 1);
    assert_eq!(
        sections[&B],
        Section {
            range: 0..41,
            crc: crc32c::crc32c(&bytes)
        }
    );
    assert_eq!(download(&bytes, &sections[&B]), Some(entries));
}

#[test]
fn a_damaged_or_truncated_section_is_rejected() {
    let (bytes, sections) = object::encode(A, &[entry(9, &ALL, b"xyz")]);
    for position in 1..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[position] ^= 1;
        assert_eq!(download(&damaged, &sections[&B]), None);
        let truncated = Section {
            range: 0..position as u64,
            crc: crc32c::crc32c(&bytes[..position]),
        };
        assert_eq!(download(&bytes, &truncated), None);
    }
}

#[test]
fn three_brokers_share_one_section() {
    let (bytes, sections) = object::encode(A, &[entry(0, &ALL, b"a"), entry(1, &ALL, b"b")]);
    assert_eq!(sections[&B], sections[&C]);
    assert_eq!(sections[&B].range, 0..bytes.len() as u64);
}

#[test]
fn brokers_of_a_large_cluster_download_only_their_batches() {
    let entries: Vec<Entry> = (0..30_u32)
        .map(|index| entry(index, &[A, B, NodeId(10 + index as i32)], b"a"))
        .collect();
    let (bytes, sections) = object::encode(A, &entries);
    for entry in &entries {
        assert_eq!(
            download(&bytes, &sections[&entry.replicas[2]]),
            Some(vec![entry.clone()])
        );
    }
    assert_eq!(download(&bytes, &sections[&B]), Some(entries));
}

#[test]
fn each_follower_gets_each_pointer_once_even_for_identical_batches() {
    let stored = [builder(0, b"a").build(), builder(1, b"a").build()].concat();
    let mut leader = cache(A, &[b"a", b"a"]);
    for node in [B, C] {
        let (mut follower, stubs) = (
            cache(node, &[b"a", b"a"]),
            leader.replace_batches(PARTITION, node, &stored),
        );
        assert_eq!(stubs.len(), 2 * 29);
        assert_eq!(restore(&mut follower, &stubs), (stored.clone(), true));
        assert!(follower.is_empty() && !leader.has_pointers(PARTITION, node));
        assert_eq!(leader.replace_batches(PARTITION, node, &stored), stored);
    }
    assert!(leader.is_empty());
}

#[test]
fn an_equal_fingerprint_is_not_enough_for_a_stub() {
    let mut value = [0_u8; 1_000];
    let mut leader = cache(A, &[&value]);
    value[500] = 1;
    let stored = builder(0, &value).build();
    assert_eq!(leader.replace_batches(PARTITION, B, &stored), stored);
}

#[test]
fn fetched_records_end_before_a_missing_or_incomplete_batch() {
    let batches = [
        builder(0, b"a").build(),
        builder(1, b"b").build(),
        builder(2, b"c").build(),
    ];
    let (stored, mut leader) = (batches.concat(), cache(A, &[b"b"]));
    assert_eq!(
        leader.replace_batches(PARTITION, B, &stored[..2 * batches[0].len() - 1]),
        batches[0]
    );
    let response = leader.replace_batches(PARTITION, B, &stored);
    assert_eq!(
        restore(&mut BatchCache::default(), &response),
        (batches[0].clone(), false)
    );
}

#[test]
fn only_replicas_cache_a_batch_and_only_until_it_expires() {
    assert!(cache(NodeId(4), &[b"a"]).is_empty());
    let mut cached = cache(A, &[b"a", b"b"]);
    cached.expire(Tick(10));
    assert!(cached.get(POINTER).is_some());
    cached.expire(Tick(11));
    assert!(cached.is_empty() && !cached.has_pointers(PARTITION, B));
}

fn choose_path(uploader: &mut Uploader, now: u64, bytes: usize) -> Result<Vec<NodeId>, Fallback> {
    uploader.choose_path(Tick(now), bytes, &ALL, 30_000)
}

fn stage(uploader: &mut Uploader, now: u64, bytes: usize) -> ObjectId {
    uploader
        .stage(Tick(now), PARTITION, ALL.to_vec(), vec![0_u8; bytes].into())
        .object
}

/// Fills an object, which is uploaded at once.
fn upload(uploader: &mut Uploader, now: u64) -> ObjectId {
    let id = stage(uploader, now, LIMITS.object_bytes);
    assert!(matches!(uploader.poll(Tick(now))[..], [Action::Upload(..)]));
    id
}

#[test]
fn a_broker_becomes_busy_at_once_and_quiet_after_five_seconds() {
    let mut uploader = Uploader::new(
        A,
        Limits {
            min_bytes_per_second: 1_000,
            ..LIMITS
        },
        0,
    );
    let steps = [
        (0, 999, false),
        (1_000, 999, false),
        (1_001, 1, true),
        (5_999, 4_000, true),
        (6_000, 1, true),
        (10_999, 1, true),
        (11_000, 1, false),
    ];
    for (now, bytes, is_busy) in steps {
        assert_eq!(
            choose_path(&mut uploader, now, bytes).err(),
            (!is_busy).then_some(Fallback::Quiet),
            "{now}"
        );
    }
}

#[test]
fn a_request_with_a_short_timeout_takes_the_direct_path() {
    let mut uploader = Uploader::new(A, LIMITS, 0);
    assert_eq!(
        uploader.choose_path(Tick(0), 1, &ALL, 3_499),
        Err(Fallback::Timeout)
    );
    assert_eq!(
        uploader.choose_path(Tick(0), 1, &ALL, 3_500),
        Ok(ALL.to_vec())
    );
}

#[test]
fn the_interval_separates_uploads_but_does_not_delay_the_first() {
    let mut uploader = Uploader::new(A, LIMITS, u64::MAX);
    let first = stage(&mut uploader, 1_000, 1);
    assert_eq!(stage(&mut uploader, 1_020, 1), first);
    assert!(uploader.poll(Tick(1_024)).is_empty());
    assert_eq!(
        uploader.poll(Tick(1_025)),
        [Action::Upload(
            first,
            vec![entry(0, &ALL, &[0]), entry(1, &ALL, &[0])]
        )]
    );
    assert_ne!(stage(&mut uploader, 1_030, 1), first);
    assert_eq!(uploader.next_deadline(), Some(Tick(1_275)));
}

#[test]
fn with_quorum_acks_the_last_receiver_gets_only_a_grace_period() {
    let mut uploader = Uploader::new(A, LIMITS, 0);
    let id = upload(&mut uploader, 0);
    uploader.settle_at_quorum(id);
    uploader.on_uploaded(id, true);
    uploader.on_downloaded(id, B, true);
    assert!(uploader.poll(Tick(200)).is_empty() && uploader.poll(Tick(399)).is_empty());
    assert_eq!(uploader.poll(Tick(400))[0], Action::Settle(id, vec![A, B]));
}

#[test]
fn a_slow_upload_settles_at_the_timeout_and_is_deleted_when_it_ends() {
    let mut uploader = Uploader::new(A, LIMITS, 0);
    let id = upload(&mut uploader, 0);
    assert!(uploader.poll(Tick(1_499)).is_empty());
    assert_eq!(
        uploader.poll(Tick(1_500)),
        [Action::Settle(id, vec![A]), Action::Report(1_000, vec![A])]
    );
    assert!(!uploader.on_uploaded(id, true));
    assert_eq!(uploader.poll(Tick(9_000)), [Action::Delete(id)]);
    assert!(uploader.is_idle());
}

#[test]
fn the_backoff_grows_once_for_concurrent_failures() {
    let (mut uploader, mut now) = (Uploader::new(A, LIMITS, 0), 0);
    for delay_ms in [500, 2_000, 8_000, 30_000, 30_000] {
        for id in [upload(&mut uploader, now), upload(&mut uploader, now)] {
            assert!(!uploader.on_uploaded(id, false));
            assert!(uploader.poll(Tick(now)).contains(&Action::Delete(id)));
        }
        now += delay_ms;
        assert_eq!(choose_path(&mut uploader, now - 1, 1), Err(Fallback::Store));
        assert_eq!(choose_path(&mut uploader, now, 1), Ok(ALL.to_vec()));
    }
}

#[test]
fn a_receiver_has_its_own_backoff_which_a_success_resets() {
    let mut uploader = Uploader::new(A, LIMITS, 0);
    for (now, holders) in [(0, vec![A, B]), (500, vec![A, B, C]), (1_000, vec![A, B])] {
        let id = upload(&mut uploader, now);
        assert!(uploader.on_uploaded(id, true));
        uploader.on_downloaded(id, B, true);
        uploader.on_downloaded(id, C, holders.contains(&C));
        assert_eq!(
            uploader.poll(Tick(now))[0],
            Action::Settle(id, holders.clone())
        );
        assert_eq!(choose_path(&mut uploader, now + 499, 1), Ok(holders));
        assert_eq!(choose_path(&mut uploader, now + 500, 1), Ok(ALL.to_vec()));
    }
}

/// The sequence also identifies the request.
fn batch(sequence: i32, path: Path) -> Batch<i32> {
    let records = builder(0, b"a")
        .producer(ProducerId(1), ProducerEpoch(0), sequence)
        .build()
        .into();
    Batch {
        partition: PARTITION,
        records,
        path,
        expires: Tick(100),
        request: sequence,
    }
}

/// Polls with the leader `B`, checks the sent batches and the responses, and returns the round.
#[track_caller]
fn poll(
    session: &mut Forwarder<i32>,
    sent: &[i32],
    responses: &[(i32, ErrorCode)],
) -> Vec<Batch<i32>> {
    let (mut round, mut responded) = (Vec::<Batch<i32>>::new(), Vec::new());
    for action in session.poll(Tick(0), |_| Some(B), |_| false) {
        match action {
            forwarder::Action::Send(_, batches) => round.extend(batches),
            forwarder::Action::Respond(request, error) => responded.push((request, error)),
        }
    }
    assert_eq!(
        round.iter().map(|batch| batch.request).collect::<Vec<_>>(),
        sent
    );
    assert_eq!(responded, responses);
    round
}

fn respond(session: &mut Forwarder<i32>, round: Vec<Batch<i32>>, error: ErrorCode) {
    session.on_response(B, round.into_iter().map(|batch| (batch, error)).collect());
}

#[test]
fn a_direct_batch_overtakes_neither_a_staged_nor_an_unresolved_batch() {
    let mut session = Forwarder::default();
    session.push(batch(0, Path::Staged(POINTER, ALL.to_vec())));
    session.push(batch(1, Path::Direct));
    poll(&mut session, &[], &[]);
    session.on_settled(OBJECT, &[A, B]);
    let round = poll(&mut session, &[0, 1], &[]);
    assert_eq!(round[0].payload(B), POINTER.encode());
    assert_eq!(round[0].payload(C), round[0].records);
    session.push(batch(2, Path::Direct));
    poll(&mut session, &[], &[]);
    respond(&mut session, round, UNRESOLVED);
    let round = poll(&mut session, &[0, 1, 2], &[]);
    assert_eq!(round[0].payload(B), round[0].records);
    assert!(session.is_ordering(PARTITION));
    respond(&mut session, round, ErrorCode::None);
    poll(
        &mut session,
        &[],
        &[0, 1, 2].map(|request| (request, ErrorCode::None)),
    );
    assert!(!session.is_ordering(PARTITION));
}

#[test]
fn a_retriable_error_fails_later_batches_until_the_retry() {
    for error in [ErrorCode::NotLeaderOrFollower, ErrorCode::UnknownProducerId] {
        let mut session = Forwarder::default();
        session.push(batch(0, Path::Direct));
        let round = poll(&mut session, &[0], &[]);
        session.push(batch(1, Path::Direct));
        respond(&mut session, round, error);
        poll(&mut session, &[], &[(0, error), (1, error)]);
        session.push(batch(2, Path::Direct));
        poll(&mut session, &[], &[(2, error)]);
        (0..4).for_each(|sequence| session.push(batch(sequence, Path::Direct)));
        poll(&mut session, &[0, 1, 2, 3], &[]);
    }
}

#[test]
fn an_expired_abandoned_or_leaderless_batch_is_not_sent() {
    let cases = [
        (100, Some(B), false, ErrorCode::RequestTimedOut),
        (0, Some(B), true, ErrorCode::RequestTimedOut),
        (0, None, false, ErrorCode::NotLeaderOrFollower),
    ];
    for (now, leader, is_abandoned, expected) in cases {
        let mut session = Forwarder::default();
        session.push(batch(0, Path::Direct));
        let actions = session.poll(Tick(now), |_| leader, |_| is_abandoned);
        assert!(
            matches!(actions[..], [forwarder::Action::Respond(0, error)] if error == expected),
            "{actions:?}"
        );
    }
}

#[test]
fn an_abandoned_batch_does_not_fail_its_successor() {
    let mut session = Forwarder::default();
    session.push(batch(0, Path::Direct));
    session.push(batch(1, Path::Direct));
    let actions = session.poll(Tick(0), |_| Some(B), |request| *request == 0);
    assert!(matches!(actions[..], [_, forwarder::Action::Send(..)]));
}

#[test]
fn the_proxy_is_the_first_in_sync_replica_in_the_zone() {
    let is_in_zone = |node: NodeId| node != A;
    assert_eq!(proxy::choose(A, &ALL, &[C, B, A], is_in_zone), Some(B));
    assert_eq!(proxy::choose(A, &ALL, &[A, C], is_in_zone), Some(C));
    assert_eq!(proxy::choose(A, &ALL, &[A], is_in_zone), None);
    assert_eq!(proxy::choose(C, &ALL, &ALL, is_in_zone), None);
    assert_eq!(
        proxy::choose(NodeId::NONE, &ALL, &ALL, |node| node == B),
        None
    );
}

#[test]
fn exemptions_expire_and_are_limited() {
    let (mut exempt, address) = (ExemptClients::default(), Ipv4Addr::LOCALHOST);
    for client in 0..=10_000_u64 {
        exempt.insert(
            Tick(client),
            address.to_ipv6_mapped().into(),
            &client.to_string(),
        );
    }
    assert!(exempt.was_added_within(Tick(10_999), address.into(), "10000", 1_000));
    assert!(!exempt.contains(Tick(10_999), address.into(), "0"));
    assert!(exempt.contains(Tick(3_600_000), address.into(), "1"));
    assert!(!exempt.contains(Tick(3_600_001), address.into(), "1"));
}

#[test]
fn the_sweeper_deletes_only_transport_objects_that_it_has_listed_twice() {
    assert_eq!(object_name(OBJECT), "0102030405060708.batches");
    let orphans = [
        "t/0102030405060708.batches",
        "t/0102030405060709.batches.upload",
    ];
    let foreign = [
        "",
        "t/notes.txt",
        "t/01.batches",
        "t/010203040506070g.batches",
        "t/0102030405060708.batches.bak",
    ];
    let mut keys: Vec<String> = orphans
        .into_iter()
        .chain(foreign)
        .map(String::from)
        .collect();
    let mut sweeper = Sweeper::default();
    assert!(sweeper.on_listing(keys.clone()).is_empty());
    keys.push(object_name(ObjectId(1)));
    assert_eq!(sweeper.on_listing(keys), orphans);
}

#[test]
fn sweeping_ends_after_three_listings_without_transport_objects() {
    let mut sweeper = Sweeper::default();
    assert!(!sweeper.is_due(false));
    assert!(sweeper.is_due(true));
    for key in [
        "notes.txt",
        "0102030405060708.batches",
        "notes.txt",
        "notes.txt",
    ] {
        assert!(sweeper.is_due(false));
        sweeper.on_listing([key.to_owned()]);
    }
    assert!(!sweeper.is_due(false));
}

#[test]
fn an_expedited_batch_is_sent_in_full_and_only_once() {
    let mut session = Forwarder::default();
    session.push(batch(0, Path::Staged(POINTER, ALL.to_vec())));
    session.expedite(|_| false);
    poll(&mut session, &[], &[]);
    session.expedite(|_| true);
    let round = poll(&mut session, &[0], &[]);
    assert_eq!(round[0].payload(B), round[0].records);
    session.on_settled(OBJECT, &ALL);
    respond(&mut session, round, ErrorCode::None);
    poll(&mut session, &[], &[(0, ErrorCode::None)]);
}

#[test]
fn a_failed_batch_is_forgotten() {
    let mut session = Forwarder::default();
    session.push(batch(0, Path::Direct));
    for (now, is_ordering) in [(0, true), (30_099, true), (30_100, false)] {
        session.poll(Tick(now), |_| None, |_| false);
        assert_eq!(session.is_ordering(PARTITION), is_ordering);
    }
}

#[test]
fn only_old_transport_objects_of_other_clusters_are_deleted() {
    let keys = [
        "transport/a-b-00000000000000ff/0102030405060708.batches",
        "transport/a-b-00000000000000ff/notes.txt",
        "transport/x/a-00000000000000ff/0102030405060708.batches",
        "transport/my-files/0102030405060708.batches",
        "a-00000000000000ff/0102030405060708.batches",
    ]
    .map(String::from);
    let mut sweeper = ForeignSweeper::default();
    for (now, deleted, is_due) in [(0, 0, false), (9_999, 0, true), (10_000, 1, false)] {
        assert_eq!(
            sweeper.on_listing(Tick(now), keys.to_vec()),
            keys[..deleted]
        );
        assert_eq!(sweeper.is_due(), is_due);
    }
}

#[test]
fn a_batch_of_an_unknown_producer_is_accepted_when_retried() {
    let mut producers = UnknownProducers::default();
    let mut header = BatchHeader::parse(&batch(0, Path::Direct).records).unwrap();
    let mut admits = |now, sequence: usize| {
        header.base_sequence = sequence as i32;
        producers.admit(Tick(now), PARTITION, &header).is_ok()
    };
    assert!(admits(0, 0));
    assert!((1..=MAX_REJECTED).all(|sequence| !admits(0, sequence)));
    assert!(
        (1..3).all(|now| !admits(now, MAX_REJECTED + 1)),
        "the table is full"
    );
    assert!(admits(REMEMBER_MS, 1));
    assert!(!admits(REMEMBER_MS, MAX_REJECTED + 2));
    assert!(admits(REMEMBER_MS, MAX_REJECTED + 2));
}

#[test]
fn a_retry_does_not_overtake_a_rejected_predecessor() {
    let mut producers = UnknownProducers::default();
    let mut header = BatchHeader::parse(&batch(0, Path::Direct).records).unwrap();
    let admitted = [6, 5, 6, 5].map(|sequence| {
        header.base_sequence = sequence;
        producers.admit(Tick(0), PARTITION, &header).is_ok()
    });
    assert_eq!(admitted, [false, false, false, true]);
}

#[test]
fn a_proxy_replaces_only_offsets_that_it_has_deleted() {
    let choose = |found, is_by_time| Lookup::choose(Offset(found), Offset(5), is_by_time);
    assert_eq!(choose(-1, true), Lookup::Leader);
    assert_eq!(choose(0, false), Lookup::LogStart);
    assert_eq!(choose(4, true), Lookup::LocalSearch);
    assert_eq!(choose(5, true), Lookup::Leader);
    assert!(needs_leader(ErrorCode::NotLeaderOrFollower.code()));
    assert!(!needs_leader(ErrorCode::TopicAuthorizationFailed.code()));
}

#[test]
fn a_local_search_is_complete_only_at_the_leaders_latest_offset() {
    assert!(may_miss_records(Offset(5), None));
    assert!(may_miss_records(Offset(5), Some(Offset(6))));
    assert!(!may_miss_records(Offset(5), Some(Offset(5))));
}

#[test]
fn only_the_leader_rejects_a_position_beyond_a_proxys_log() {
    assert!(RangeCheck::start(Offset(4), Offset(5), false).is_none());
    assert!(RangeCheck::start(Offset(9), Offset(5), true).is_none());
    let check = RangeCheck::start(Offset(9), Offset(5), false).unwrap();
    assert_eq!(check.error(None), ErrorCode::NotLeaderOrFollower);
    assert_eq!(check.error(Some(Offset(9))), ErrorCode::NotLeaderOrFollower);
    assert_eq!(check.error(Some(Offset(8))), ErrorCode::OffsetOutOfRange);
}

#[test]
fn only_clients_that_proxies_can_mislead_are_exempted() {
    let request = |uses_bucket, is_leader| ExemptionTrigger::LeaderRequest {
        uses_bucket,
        is_leader,
    };
    assert_eq!(request(false, false).repeat_after_ms(true), None);
    assert_eq!(request(true, true).repeat_after_ms(true), None);
    for trigger in [request(true, false), ExemptionTrigger::ShareHeartbeat] {
        assert!(trigger.repeat_after_ms(true).is_some());
        assert_eq!(trigger.repeat_after_ms(false), None);
    }
}
