use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;

use base64::Engine as _;
use bytes::Bytes;
use futures_util::FutureExt as _;
use serde_json::json;
use uuid::Uuid;

use super::indexes::{build_table, spread_aborted};
use super::inventory;
use super::manifest::{Manifest, ManifestError};
use super::remote_metadata::{KafkaSegment, RemoteMetadata, SegmentState};
use super::selection::{Replica, Selected};
use super::source::Blocks;
use crate::objects::Objects;
use crate::table::{Aborted, SegmentTable};
use crate::{ErrorKind, TierError, TierKey};
use dohle_base::types::{LeaderEpoch, Offset, PartitionId, ProducerId, TimestampMs, TopicId};
use dohle_protocol::compression::{Compression, compress};
use dohle_protocol::record_batch::{BatchBuilder, Batches};

const KEY: TierKey = (TopicId(Uuid::from_u128(1)), PartitionId(3));

fn epochs(entries: &[(i32, i64)]) -> Vec<(LeaderEpoch, Offset)> {
    let entries = entries.iter();
    entries
        .map(|entry| (LeaderEpoch(entry.0), Offset(entry.1)))
        .collect()
}

fn segment(offsets: Range<i64>, history: &[(i32, i64)]) -> KafkaSegment {
    KafkaSegment {
        offsets: Offset(offsets.start)..Offset(offsets.end),
        bytes: 100,
        max_timestamp: TimestampMs(offsets.end - 1),
        epochs: epochs(history),
        state: SegmentState::CopyFinished,
        was_copied: true,
        path: "path".to_owned(),
        prefix: None,
    }
}

fn whole(segment: KafkaSegment) -> Selected {
    Selected {
        offsets: segment.offsets.clone(),
        first_epoch: LeaderEpoch(0),
        last_epoch: LeaderEpoch(0),
        segment,
    }
}

fn zstd(data: &[u8]) -> Vec<u8> {
    let mut frame = Vec::new();
    compress(Compression::Zstd, data, &mut frame).unwrap();
    frame
}

#[test]
fn metadata_records_are_replayed() {
    let record = |kind: u8, rest: &[&[u8]]| {
        let mut value = vec![1, kind, 0, 2, b't'];
        value.extend(1u128.to_be_bytes());
        value.extend([0, 0, 0, 3, 0]);
        value.extend(2u128.to_be_bytes());
        value.push(0);
        [value, rest.concat()].concat()
    };
    let long = i64::to_be_bytes;
    let epoch: &[u8] = &[&[2, 0, 0, 0, 7][..], &long(10), &[0]].concat();
    let end: &[u8] = &[0, 0, 0, 100, 0, 0, 0];
    let started = record(
        0,
        &[
            &long(10),
            &long(19),
            &[0; 4],
            &long(19),
            &[0; 8],
            epoch,
            end,
        ],
    );
    let finished = record(1, &[&[0; 12], &[7, 1, 1, 3, 3, b'p', b'/'], &[1, 0]]);
    let mut metadata = RemoteMetadata::default();
    assert_eq!(metadata.replay(&started[..60]), None);
    for value in [&started, &finished, &started] {
        metadata.replay(value).unwrap();
    }
    let expected = KafkaSegment {
        path: "t-AAAAAAAAAAAAAAAAAAAAAQ/3/00000000000000000010-AAAAAAAAAAAAAAAAAAAAAg".to_owned(),
        prefix: Some("p/".to_owned()),
        ..segment(10..20, &[(7, 10)])
    };
    assert_eq!(metadata.take(KEY), [expected]);
}

#[test]
fn a_recorded_prefix_is_made_relative_to_the_url() {
    for (url, prefix, expected) in [
        ("s3://b/tier", None, "default-path"),
        ("s3://b/tier", Some("tier/"), "path"),
        ("s3://b/tier", Some("tier/old/k-"), "old/k-path"),
        ("s3://b", Some("tier/"), "tier/path"),
        ("file:///frontier", Some("tier/"), "tier/path"),
    ] {
        let mut segment = segment(0..1, &[]);
        segment.prefix = prefix.map(str::to_owned);
        assert_eq!(segment.stem(url, "default-"), expected, "{url} {prefix:?}");
    }
}

#[test]
fn selection_follows_the_epoch_history_and_finds_gaps() {
    let replica = Replica {
        start: Offset(5),
        local: Offset(30)..Offset(50),
        epochs: epochs(&[(0, 5), (2, 20)]),
    };
    let select = |segments: &[KafkaSegment]| {
        let plain = |range: Range<Offset>| (range.start.0, range.end.0);
        let selected = replica.select(segments).map_err(plain);
        selected.map(|all| Vec::from_iter(all.into_iter().map(|one| plain(one.offsets))))
    };
    let (first, last) = (segment(0..20, &[(0, 0)]), segment(20..40, &[(2, 20)]));
    let changed = |state, was_copied| KafkaSegment {
        state,
        was_copied,
        ..first.clone()
    };
    let table = [
        (first.clone(), Ok(vec![(5, 20), (20, 40)])),
        (
            segment(0..25, &[(0, 0), (2, 20)]),
            Ok(vec![(5, 25), (25, 40)]),
        ),
        (segment(0..25, &[(0, 0)]), Ok(vec![(5, 20), (20, 40)])),
        (segment(0..25, &[(0, 0), (1, 15)]), Err((15, 20))),
        (changed(SegmentState::CopyStarted, false), Err((5, 20))),
        (changed(SegmentState::DeleteFinished, false), Err((5, 20))),
        (
            changed(SegmentState::DeleteStarted, true),
            Ok(vec![(20, 40)]),
        ),
    ];
    for (earlier, expected) in table {
        assert_eq!(
            select(&[last.clone(), earlier.clone()]),
            expected,
            "{earlier:?}"
        );
    }
    assert_eq!(select(&[first]), Err((20, 30)));
}

#[test]
fn manifests_are_parsed_or_refused() {
    let sizes = zstd(&[0, 0, 0, 3, 0, 0, 0, 50, 2, 1, 0, 0, 0, 0, 0, 0, 9]);
    let sizes = base64::engine::general_purpose::STANDARD.encode(sizes);
    let place = json!({"position": 8, "size": 4});
    let valid = json!({
        "version": "1",
        "compression": true,
        "chunkIndex": {
            "type": "variable", "originalChunkSize": 400, "originalFileSize": 1000, "transformedChunks": sizes,
            "transformedChunkSize": 7, "finalTransformedChunkSize": 5,
        },
        "segmentIndexes": {"offset": place, "timestamp": place, "transaction": null},
        "encryption": null,
    });
    for (field, value, expected) in [
        ("/version", json!("1"), Ok(306 + 50 + 9)),
        ("/chunkIndex/type", json!("fixed"), Ok(7 + 7 + 5)),
        ("/compression", json!(false), Ok(1000)),
        ("/version", json!("2"), Err(ManifestError::Invalid)),
        (
            "/chunkIndex/originalChunkSize",
            json!(500),
            Err(ManifestError::Invalid),
        ),
        (
            "/chunkIndex/originalChunkSize",
            json!(0),
            Err(ManifestError::Invalid),
        ),
        (
            "/encryption",
            json!({"dataKey": "k"}),
            Err(ManifestError::Encrypted),
        ),
    ] {
        let mut manifest = valid.clone();
        *manifest.pointer_mut(field).unwrap() = value;
        let parsed = Manifest::parse(manifest.to_string().as_bytes());
        assert_eq!(parsed.map(|one| one.stored_bytes()), expected, "{field}");
    }
}

/// 100 batches of 100 KB with one record each, whose timestamp is its offset. Every second batch is indexed, with the offset of its successor.
fn log_and_table(selected: Range<i64>) -> (Vec<u8>, SegmentTable) {
    let (mut log, mut offsets, mut times) = (Vec::new(), Vec::new(), Vec::new());
    let value = vec![7; 100_000];
    for offset in 0..100u32 {
        if offset > 0 && offset % 2 == 0 {
            offsets.extend(
                [offset + 1, log.len() as u32]
                    .map(u32::to_be_bytes)
                    .concat(),
            );
            times.extend(i64::from(offset + 1).to_be_bytes());
            times.extend((offset + 1).to_be_bytes());
        }
        let mut batch = BatchBuilder::new(Offset(offset.into()), Compression::None);
        batch.append(TimestampMs(offset.into()), None, Some(&value[..]), &[]);
        log.extend_from_slice(&batch.build());
    }
    let mut part = whole(segment(0..100, &[(0, 0)]));
    part.offsets = Offset(selected.start)..Offset(selected.end);
    part.segment.bytes = log.len() as u64;
    let manifest = Manifest {
        bytes: log.len() as u64,
        blocks: None,
        offset_index: 0..offsets.len() as u64,
        time_index: offsets.len() as u64..(offsets.len() + times.len()) as u64,
        transaction_index: 0..0,
    };
    let table = build_table(
        &part,
        "stem".to_owned(),
        manifest,
        &[offsets, times].concat(),
    );
    (log, table.unwrap())
}

#[test]
fn every_selected_offset_is_in_its_chunk_and_no_later_one() {
    for selected in [0..100, 50..100, 0..61] {
        let (log, table) = log_and_table(selected.clone());
        let (source, mut next) = (table.source.unwrap(), selected.start);
        assert!(table.chunks.len() > 1);
        for chunk in table.chunks {
            let mut data = log[chunk.position as usize..chunk.range().end as usize].to_vec();
            let kept = source.verify(&chunk, &data).unwrap();
            let found = Batches::new(&data[..kept]).map(|one| one.unwrap().0.base_offset.0);
            let found = Vec::from_iter(found.filter(|offset| *offset >= next));
            assert_eq!(found, Vec::from_iter(next..chunk.end.0));
            assert!((0..=1).contains(&(chunk.max_timestamp.0 - (chunk.end.0 - 1))));
            next = chunk.end.0;
            for at in [6, 1000] {
                data[at] ^= 1;
                assert_eq!(
                    source.verify(&chunk, &data).unwrap_err().kind,
                    ErrorKind::Damaged
                );
                data[at] ^= 1;
            }
        }
        assert_eq!(next, selected.end);
    }
}

#[test]
fn neighboring_chunks_share_the_same_pieces() {
    let (log, table) = log_and_table(0..100);
    for block_bytes in [50_000, 4 << 20, 20 << 20] {
        let frames = Vec::from_iter(log.chunks(block_bytes as usize).map(zstd));
        let sizes = frames.iter().map(|frame| frame.len() as u32).collect();
        let (blocks, object) = (Blocks { block_bytes, sizes }, frames.concat());
        let mut downloads = BTreeMap::new();
        for chunk in &table.chunks {
            let mut data = Vec::new();
            for piece in blocks.pieces(log.len() as u64, &table.chunks, chunk) {
                let stored = &object[piece.stored.start as usize..piece.stored.end as usize];
                let plain = piece.decompress("k", stored).unwrap();
                data.extend_from_slice(piece.part_of(chunk, &plain));
                downloads.insert(piece.stored.start, stored.len());
            }
            assert!(data[..] == log[chunk.position as usize..chunk.range().end as usize]);
        }
        assert_eq!(downloads.values().sum::<usize>(), object.len());
    }
}

#[test]
fn a_transaction_is_listed_in_every_segment_that_it_overlaps() {
    let aborted = |first, last| Aborted {
        producer_id: ProducerId(first),
        first_offset: Offset(first),
        last_offset: Offset(last),
        last_stable_offset: Offset(0),
    };
    let selected = [0..10, 10..20, 20..30].map(|offsets| whole(segment(offsets, &[])));
    let own = [vec![aborted(1, 2)], vec![], vec![aborted(9, 20)]];
    let mut tables = own.map(|aborted| SegmentTable {
        aborted,
        ..SegmentTable::default()
    });
    spread_aborted(
        &selected,
        &mut tables,
        &[aborted(9, 20), aborted(15, 35), aborted(30, 36)],
    );
    let found =
        tables.map(|table| Vec::from_iter(table.aborted.iter().map(|one| one.producer_id.0)));
    assert_eq!(found, [vec![1, 9], vec![9, 15], vec![9, 15]]);
}

#[derive(Default)]
struct Memory(RefCell<BTreeMap<String, Bytes>>);

impl Objects for Memory {
    async fn put(&self, key: &str, data: Bytes) -> Result<(), TierError> {
        self.0.borrow_mut().insert(key.to_owned(), data);
        Ok(())
    }

    async fn get(&self, key: &str) -> Result<Bytes, TierError> {
        Ok(self.0.borrow()[key].clone())
    }

    async fn list(&self, directory: &str, _: &str, _: usize) -> Result<Vec<String>, TierError> {
        let mut keys = Vec::from_iter(self.0.borrow().keys().cloned());
        keys.retain(|key| key.starts_with(directory));
        Ok(keys)
    }

    async fn delete(&self, keys: Vec<String>) -> Result<(), TierError> {
        self.0.borrow_mut().retain(|key, _| !keys.contains(key));
        Ok(())
    }
}

#[test]
fn only_expired_objects_are_deleted_and_the_inventory_last() {
    let store = Memory::default();
    for key in ["a.log", "a.indexes", "a.rsm-manifest", "b.log"] {
        store.0.borrow_mut().insert(key.to_owned(), Bytes::new());
    }
    let entries = vec![(Offset(10), "a".to_owned()), (Offset(20), "b".to_owned())];
    let written = inventory::write(&store, "adopted/", KEY, entries).now_or_never();
    written.unwrap().unwrap();
    for (below, segments, remaining) in [(9, 0, 5), (19, 1, 2), (19, 0, 2), (20, 1, 0)] {
        let deleted = inventory::delete_expired(&store, "adopted/", |_| Offset(below));
        assert_eq!(deleted.now_or_never(), Some(Ok(segments)));
        assert_eq!(store.0.borrow().len(), remaining, "below {below}");
    }
}
