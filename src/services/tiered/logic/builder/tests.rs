use super::*;
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::BatchBuilder;

/// A batch of two records.
fn batch(offset: i64, epoch: i32, timestamp: i64) -> Vec<u8> {
    let mut batch =
        BatchBuilder::new(Offset(offset), Compression::None).leader_epoch(LeaderEpoch(epoch));
    for _ in 0..2 {
        batch.append(TimestampMs(timestamp), None, Some(b"value".as_slice()), &[]);
    }
    batch.build()
}

fn finish(builder: SegmentBuilder) -> (BuiltSegment, SegmentTable) {
    let built = builder.finish(&SegmentFacts {
        id: ObjectId {
            revision: 1,
            random: 2,
        },
        partition: TopicPartition::new("t", 0),
        topic_id: TopicId::ZERO,
        broker: NodeId(1),
        now: TimestampMs(900),
        written: TimestampMs(800),
        last_epoch: LeaderEpoch(4),
        aborted: Vec::new(),
        producer_snapshot: Vec::new(),
        earlier_batches: Vec::new(),
    });
    let table = sealed::open(
        "table",
        &built.indexes[..built.segment.table_bytes as usize],
    )
    .unwrap();
    (built, table)
}

#[test]
fn a_segment_may_start_within_a_batch_and_ends_at_its_end_offset() {
    let own = [batch(10, 3, 70), batch(12, 4, 50)].concat();
    let mut builder = SegmentBuilder::new(Offset(11)..Offset(14));
    assert_eq!(
        builder.add(&[own.clone(), batch(14, 4, 99)].concat()),
        Ok(own.len())
    );
    assert_eq!(builder.next_offset(), None);
    let (built, table) = finish(builder);
    let segment = built.segment;
    assert_eq!(
        (segment.start, segment.end, segment.bytes),
        (Offset(11), Offset(14), own.len() as u64)
    );
    assert_eq!(
        (segment.max_timestamp, segment.first_epoch),
        (TimestampMs(70), LeaderEpoch(3))
    );
    assert_eq!(table.chunks.len(), 1);
    assert_eq!(table.chunks[0].verify("log", &own), Ok(()));
    let manifest: Value = serde_json::from_slice(&built.manifest).unwrap();
    let metadata = &manifest["remoteLogSegmentMetadata"];
    assert_eq!(metadata["endOffset"], 13);
    assert_eq!(metadata["segmentLeaderEpochs"], json!({"3": 11, "4": 12}));
}

#[test]
fn a_partial_batch_at_the_end_of_a_read_is_read_again() {
    let (first, second) = (batch(0, 4, 1), batch(2, 4, 1));
    let data = [first.as_slice(), &second[..second.len() - 1]].concat();
    let mut builder = SegmentBuilder::new(Offset(0)..Offset(4));
    assert_eq!(builder.add(&data), Ok(first.len()));
    assert_eq!(builder.next_offset(), Some(Offset(2)));
}

#[test]
fn damaged_and_repeated_batches_are_not_uploaded() {
    let mut flipped = batch(0, 4, 1);
    *flipped.last_mut().unwrap() ^= 1;
    for data in [
        flipped,
        batch(0, 4, 1).repeat(2),
        batch(0, 4, 1)[..70].to_vec(),
    ] {
        let added = SegmentBuilder::new(Offset(0)..Offset(4)).add(&data);
        assert_eq!(added.unwrap_err().kind, ErrorKind::Local);
    }
}

#[test]
fn retention_counts_from_the_last_write_if_the_records_have_no_timestamps() {
    let mut builder = SegmentBuilder::new(Offset(0)..Offset(2));
    builder.add(&batch(0, 4, -1)).unwrap();
    assert_eq!(
        finish(builder).0.segment.retention_timestamp,
        TimestampMs(800)
    );
}
