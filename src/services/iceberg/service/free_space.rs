//! Keeps a table in a folder from filling a disk that it shares with a log directory.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::engine::not_running;
use crate::store::rejected;
use dohle_base::config::table_options::WAREHOUSE_URL;
use dohle_host::task::spawn_blocking;
use dohle_iceberg_logic::Result;
use dohle_node::Node;

/// Data files stop while retention still waits for the table. Metadata may use more, because expiring snapshots frees space.
fn required_bytes(file: &Path, min_free: u64) -> u64 {
    match file
        .parent()
        .is_some_and(|parent| parent.ends_with("metadata"))
    {
        true => min_free.saturating_add(min_free / 4),
        false => min_free.saturating_mul(2),
    }
}

/// The free space that the file must leave, if a write of `bytes` would leave less.
fn violated_reserve(file: &Path, bytes: u64, free: u64, min_free: u64) -> Option<u64> {
    let required = required_bytes(file, min_free);
    (free.saturating_sub(bytes) < required).then_some(required)
}

/// The path need not exist. Blocks on the disk.
fn device(path: &Path) -> Option<u64> {
    path.ancestors()
        .find_map(|path| path.metadata().ok())
        .map(|found| found.dev())
}

pub(crate) async fn check(node: &Node, file: PathBuf, bytes: u64) -> Result<()> {
    let mut low = Vec::new();
    for dir in node.partitions.logs().dirs() {
        if dir.is_online()
            && let Some(required) =
                violated_reserve(&file, bytes, dir.space().usable(), dir.space().floor())
        {
            low.push((dir.path().to_owned(), required));
        }
    }
    if low.is_empty() {
        return Ok(());
    }
    let shared = spawn_blocking(move || {
        low.into_iter()
            .find(|(dir, _)| device(dir) == device(&file))
    });
    match shared.await.map_err(|_| not_running())? {
        None => Ok(()),
        Some((dir, required)) => Err(rejected(format!(
            "the table shares a disk with the log directory {}, and must leave {required} bytes free for producers; free space, drop a table, or set {WAREHOUSE_URL} to another store",
            dir.display()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_files_stop_before_metadata_and_both_before_producers() {
        for (file, free, min_free, expected) in [
            ("/metadata/t/data/f", 210, 100, None),
            ("/metadata/t/data/f", 209, 100, Some(200)),
            ("/t/metadata/f", 135, 100, None),
            ("/t/metadata/f", 134, 100, Some(125)),
            ("/t/data/f", 5, 100, Some(200)),
            ("/t/data/f", 0, 0, None),
        ] {
            assert_eq!(
                violated_reserve(Path::new(file), 10, free, min_free),
                expected,
                "{file} {free}"
            );
        }
    }

    #[test]
    fn a_new_file_is_on_the_device_of_its_nearest_ancestor() {
        let dir = std::env::temp_dir();
        assert_eq!(
            device(&dir.join("missing/data/f")),
            Some(dir.metadata().unwrap().dev())
        );
    }
}
