//! Runs background jobs on real files during a flush.

use std::io::IoSlice;
use std::sync::Arc;

use super::*;
use crate::disk::LogDir;
use crate::disk::log_dir_storage::LogDirStorage;
use crate::disk::storage::{OpenMode, RealStorage, Storage, read_exact_at};

#[test]
fn only_background_reads_beside_a_flush_are_divided() {
    let root = tempfile::tempdir().unwrap();
    let dir = Arc::new(LogDir::new(root.path().into(), Arc::default()));
    let storage = LogDirStorage::new(Arc::new(RealStorage), vec![Arc::clone(&dir)]);
    let file = storage
        .open(&root.path().join("file"), OpenMode::Create)
        .unwrap();
    let bytes: Vec<u8> = (0..=250).cycle().take(300_000).collect();
    file.write_at(&mut [IoSlice::new(&bytes)], 0).unwrap();
    let read = || file.read_at(&mut vec![0; bytes.len()], 0).unwrap();
    assert_eq!(run_as(Work::Read, read), bytes.len());
    dir.scheduler().foreground(|| {
        run_as(Work::Compaction, || {
            assert_eq!(run_as(None, read), bytes.len());
            assert!(read() < bytes.len());
            file.write_at(&mut [IoSlice::new(&bytes)], 7).unwrap();
            file.read_in(0, 1 << 40).unwrap();
            let mut copy = vec![0; bytes.len()];
            read_exact_at(&*file, &mut copy, 7).unwrap();
            assert!(copy == bytes);
        });
        assert_eq!(read(), bytes.len());
    });
}
