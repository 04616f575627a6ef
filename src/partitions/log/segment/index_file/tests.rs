//! Compares an index with a list of entries, and checks its memory use and its tolerance of damage.

use std::path::Path;

use proptest::prelude::*;

use super::*;
use crate::segment::offset_index::{OffsetEntry, OffsetIndex};
use crate::test_log::*;
use crate::{LogConfig, PartitionLog};
use dohle_base::disk::memory::MemStorage;
use dohle_base::disk::storage::{OpenMode, Storage};
use dohle_base::types::Offset;

proptest! {
    #[test]
    fn an_index_is_a_list_of_entries(steps in prop::collection::vec((0..4, 0u32..60), 1..20)) {
        compare_with_list(&steps);
    }
}

fn compare_with_list(steps: &[(i32, u32)]) {
    let storage = MemStorage::default();
    storage.create_dir_all(Path::new("/")).unwrap();
    let file = storage.open(Path::new("/i"), OpenMode::Create).unwrap();
    let open = &|| Ok(Some(file.clone()));
    let (mut index, mut count) = (OffsetIndex::default(), 0u32);
    let entry = |n| OffsetEntry {
        relative_offset: 2 * n,
        position: 10 * n,
    };
    for &(action, n) in steps {
        match action {
            0 => {
                (count + 1..=count + n).for_each(|n| index.push(entry(n)));
                count += n;
            }
            1 => {
                count = count.saturating_sub(n / 2);
                assert!(index.truncate(open, 2 * count + 1).unwrap());
            }
            2 => index.write(&*file).unwrap(),
            _ => {
                index.write(&*file).unwrap();
                index = OffsetIndex::load(&*file).unwrap();
            }
        }
        assert_eq!(index.len(), count as usize);
        for offset in 0..2 * count + 2 {
            let existing = |n| (1..=count).contains(&n).then(|| entry(n));
            assert_eq!(
                index
                    .split(open, |entry| entry.relative_offset <= offset)
                    .unwrap(),
                (existing(offset / 2), existing(offset / 2 + 1))
            );
        }
    }
}

fn indexed_log(batches: i64) -> PartitionLog {
    let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
    let mut log = log(
        &storage,
        LogConfig {
            index_interval_bytes: 1,
            ..config()
        },
    );
    for n in 0..batches {
        append(&mut log, &batch(1000 + n, 1, 1));
    }
    log
}

#[test]
fn the_heap_does_not_grow_with_the_active_segment() {
    let log = indexed_log(5000);
    let indexes = log.active().unwrap().indexes().unwrap();
    assert_eq!((indexes.offsets.len(), indexes.times.len()), (4999, 4999));
    assert!(indexes.offsets.heap_bytes() + indexes.times.heap_bytes() < 500);
}

#[test]
fn damaged_indexes_of_the_active_segment_change_no_result() {
    let check = |log: &mut PartitionLog| {
        for offset in 0..log.log_end_offset().0 {
            let slice = log
                .read(Offset(offset), 200, log.log_end_offset(), true)
                .unwrap()
                .unwrap();
            assert_eq!(slice.first_offset.0, offset);
            assert_eq!(first_since(log, 1000 + offset).unwrap().offset.0, offset);
        }
    };
    for (suffix, is_deleted) in [
        (".index", false),
        (".index", true),
        (".timeindex", false),
        (".timeindex", true),
    ] {
        let damaged = || {
            let log = indexed_log(200);
            let path = log.active().unwrap().path(suffix);
            let file = log.storage.open(&path, OpenMode::Write).unwrap();
            file.write_at(&mut [IoSlice::new(&[0; 1000])], 100).unwrap();
            if is_deleted {
                log.storage.remove_file(&path).unwrap();
            }
            log
        };
        let mut log = damaged();
        check(&mut log);
        log.roll().unwrap();
        log.scrub_now().unwrap();
        assert_eq!(log.damage().len(), 1, "a repair rebuilds the index");

        let mut log = damaged();
        log.truncate_to(Offset(50)).unwrap();
        check(&mut log);
        log.roll().unwrap();
        log.scrub_now().unwrap();
        assert_eq!(log.damage(), []);
    }
}
