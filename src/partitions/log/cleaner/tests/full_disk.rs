//! Compaction on a disk that has room for the copies of only some segments.

use std::sync::Arc;

use super::model::{Action, Batch, Life};
use crate::cleaner::CleanError;
use crate::cleaner::clean::tests::cleaner;
use crate::test_log::clean;
use dohle_base::disk::fault::FaultStorage;
use dohle_base::disk::memory::MemStorage;
use dohle_base::types::Offset;
use dohle_protocol::record_batch::Records;

fn append(life: &mut Life, records: &[(u8, bool)], producer: Option<u8>, padding: usize) {
    life.act(&Action::Append(Batch {
        records: records.to_vec(),
        codec: 0,
        producer,
        transactional: true,
        timestamp: 1,
        padding,
    }));
}

fn offsets(life: &Life) -> Vec<i64> {
    let (storage, mut offsets) = (&*life.storage, Vec::new());
    for segment in &life.log.segments {
        for batch in segment.scan(storage, 0).unwrap() {
            let file = segment.file(storage).unwrap();
            let bytes = batch.unwrap().read(&*file).unwrap();
            let records = Records::new(&bytes, usize::MAX).unwrap();
            offsets.extend(records.iter().map(|record| record.unwrap().offset.0));
        }
    }
    offsets
}

#[test]
fn later_segments_shrink_but_keep_what_a_skipped_segment_needs() {
    let disk = FaultStorage::new(Arc::new(MemStorage::default()));
    let mut life = Life::new(Arc::new(disk.clone()));
    // The first segment has a large record, a key that is deleted later, and an aborted record.
    append(&mut life, &[(0, true)], None, 450);
    append(&mut life, &[(1, true)], None, 0);
    append(&mut life, &[(2, true)], Some(0), 0);
    life.act(&Action::Roll);
    let (producer, commit) = (0, false);
    life.act(&Action::End { producer, commit });
    append(&mut life, &[(1, false), (3, true), (3, true)], None, 0);
    life.act(&Action::Roll);
    append(&mut life, &[(4, true)], None, 0);
    life.act(&Action::Flush);
    life.log.on_high_watermark_updated(Offset(8));

    disk.set_space(1 << 20, 400);
    for now in [1_000, 100_000] {
        let cleaned = clean(&mut life.log, &mut cleaner(), 8, now).unwrap();
        assert!(matches!(cleaned, Err(CleanError::Disk(_))), "{cleaned:?}");
        assert_eq!(offsets(&life), [0, 1, 2, 3, 4, 6, 7]);
        let aborted = life.log.segments[1].aborted(&*life.storage).unwrap();
        assert_eq!(aborted[0].first_offset, Offset(2));
    }
    disk.set_space(1 << 20, 1 << 20);
    let cleaned = clean(&mut life.log, &mut cleaner(), 8, 200_000);
    cleaned.unwrap().unwrap();
    assert_eq!(offsets(&life), [0, 3, 4, 6, 7]);
}
