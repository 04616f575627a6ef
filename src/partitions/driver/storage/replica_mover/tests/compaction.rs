//! Resumes the move of a log that was compacted while the copy was unavailable.

use super::*;
use dohle_log::cleaner::Cleaner;
use dohle_log::test_log::{append, clean, flush};
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::BatchBuilder;

#[test]
fn a_resumed_move_does_not_restore_deleted_keys() {
    for (deleted, kept_end) in [(b"a", 0), (b"z", 1)] {
        let (disk, node) = memory();
        let write = |key: &[u8], value: Option<&[u8]>| {
            let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None);
            batch.append(NOW, Some(key), value, &[]);
            node.partition().with_log(|log| {
                append(log, &batch.build());
                log.roll().unwrap();
                flush(log);
            });
        };
        write(b"a", Some(b"1"));
        node.alter("/b").unwrap();
        node.partition().copy_to_future(1 << 20, NOW).unwrap();
        node.partition().flush_future().unwrap();
        node.partition().cancel_move();
        write(deleted, None);
        for round in 1..3 {
            write(b"b", Some(b"2"));
            node.partition().with_log(|log| {
                let mut config = log.config().clone();
                config.cleanup_policy.compact = true;
                config.compaction.min_dirty_ratio = 0.0;
                log.set_config(config);
                let (end, mut cleaner) = (log.log_end_offset().0, Cleaner::new(1 << 16, 0.9, 4096));
                clean(log, &mut cleaner, end, round << 40).unwrap().unwrap();
            });
        }
        node.partitions.checkpoint(CheckpointKind::Cleaner);
        let (image, expected) = (node.image.clone(), node.batches());
        drop(node);
        let node = start(Arc::new(disk), image);
        let copy = node.partition().future().unwrap();
        assert_eq!(copy.with_log(|log| log.log_end_offset().0), kept_end);
        node.finish();
        assert_eq!((node.dir(), node.batches()), ("/b".into(), expected));
    }
}
