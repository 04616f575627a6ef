//! The snapshot at the start of a compacted segment can list an open transaction whose marker the cleaner has removed.

use std::path::Path;
use std::sync::Arc;

use crate::cleaner::clean::tests::cleaner;
use crate::integrity::verify::now;
use crate::test_log::{DIR, append, clean, config, flush, log, open_log};
use crate::test_txn::{txn_batch, txn_marker};
use crate::{PartitionLog, open};
use dohle_base::disk::memory::MemStorage;
use dohle_base::disk::storage::Storage;
use dohle_base::types::{AppendOrigin, LeaderEpoch, Offset, TimestampMs};
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::BatchBuilder;

fn put(log: &mut PartitionLog, key: &[u8], value_bytes: usize) {
    let mut builder = BatchBuilder::new(Offset::ZERO, Compression::None);
    builder.append(TimestampMs(1), Some(key), Some(&vec![0; value_bytes]), &[]);
    append(log, &builder.build());
}

#[test]
fn a_replay_does_not_reopen_a_transaction_whose_marker_was_removed() {
    let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
    let mut config = config();
    (config.cleanup_policy.compact, config.segment_bytes) = (true, 2000);
    let mut log = log(&storage, config.clone());
    // The large records keep the cleaner from merging the first two segments.
    put(&mut log, b"first", 1200);
    append(&mut log, &txn_batch(7, 0, 1));
    log.roll().unwrap();
    let (marker, origin) = (txn_marker(7, false, 1), AppendOrigin::Coordinator);
    log.append_as_leader(&marker, LeaderEpoch(0), origin, TimestampMs(1))
        .unwrap();
    put(&mut log, b"second", 1200);
    log.expire_producers(now());
    for day in 0..4 {
        put(&mut log, b"other", 1);
        log.roll().unwrap();
        flush(&mut log);
        let end = log.log_end_offset();
        log.on_high_watermark_updated(end);
        let cleaned = clean(&mut log, &mut cleaner(), end.0, day * 100_000_000);
        cleaned.unwrap().unwrap();
    }
    let after_marker = log.read(Offset(2), 1, log.log_end_offset(), true).unwrap();
    assert_eq!(after_marker.unwrap().first_offset, Offset(3));

    let state = open_log(config, false, log.log_end_offset().0);
    let mut restarted = open(storage, Path::new(DIR), state, &|_| {}).unwrap();
    restarted.set_cleaner_checkpoint(log.cleaner_checkpoint());
    assert_eq!(restarted.first_unstable_offset(), None);
    restarted.require_recovery();
    restarted.recover_copy().unwrap();
    assert_eq!(restarted.first_unstable_offset(), None);
    restarted.forget_producers(Offset(2), Offset(2)).unwrap();
    restarted.restore_producers(false).unwrap();
    assert_eq!(restarted.first_unstable_offset(), None);
}
