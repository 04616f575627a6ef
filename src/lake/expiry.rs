//! Decides which snapshots expire.

use std::collections::BTreeSet;

use dohle_iceberg::{Snapshot, TableMetadata};

/// Limits the size of a commit request.
const MAX_PER_COMMIT: usize = 200;

/// The current snapshot and its remaining ancestors, newest first.
pub(crate) fn ancestors(metadata: &TableMetadata) -> impl Iterator<Item = &Snapshot> {
    let parent = |snapshot: &&Snapshot| metadata.snapshot(snapshot.parent_snapshot_id?);
    std::iter::successors(metadata.current_snapshot(), parent).take(metadata.snapshots.len())
}

/// A snapshot of the main branch expires if it was replaced before `oldest_ms`, or is not among the newest `max_count`. Other snapshots
/// expire only by age. Tags and the heads of branches never do.
pub(crate) fn expired(metadata: &TableMetadata, oldest_ms: i64, max_count: usize) -> Vec<i64> {
    let main: Vec<&Snapshot> = ancestors(metadata).collect();
    let main_ids: BTreeSet<i64> = main.iter().map(|snapshot| snapshot.snapshot_id).collect();
    let needed = main
        .iter()
        .take_while(|snapshot| snapshot.timestamp_ms >= oldest_ms)
        .count()
        + 1;
    let of_main = main
        .iter()
        .copied()
        .skip(needed.min(max_count).max(1))
        .rev();
    let others = metadata.snapshots.iter().filter(|snapshot| {
        snapshot.timestamp_ms < oldest_ms && !main_ids.contains(&snapshot.snapshot_id)
    });
    of_main
        .chain(others)
        .map(|snapshot| snapshot.snapshot_id)
        .filter(|id| metadata.refs.values().all(|named| named.snapshot_id != *id))
        .take(MAX_PER_COMMIT)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::progress::Progress;
    use crate::tests::metadata;
    use dohle_iceberg::{Commit, Update};

    /// Snapshot `n` has the time `10 * n`.
    fn history(count: i64, current: i64) -> TableMetadata {
        let snapshots = (1..=count).map(|id| Snapshot {
            snapshot_id: id,
            parent_snapshot_id: (id > 1).then_some(id - 1),
            sequence_number: id,
            timestamp_ms: 10 * id,
            manifest_list: String::new(),
            summary: [].into(),
            schema_id: None,
        });
        let mut commit = Commit::default();
        commit
            .updates
            .extend(snapshots.map(|snapshot| Update::AddSnapshot { snapshot }));
        commit.updates.push(Update::set_main(current));
        metadata("a", &Progress::default())
            .apply(&commit, "", 0)
            .unwrap()
    }

    #[test]
    fn the_main_branch_expires_by_age_and_count() {
        let table = history(5, 5);
        assert!(expired(&table, 0, 5).is_empty());
        assert_eq!(expired(&table, 35, 5), [1, 2], "3 was current at 35");
        assert_eq!(expired(&table, 35, 2), [1, 2, 3]);
        assert_eq!(expired(&table, i64::MAX, 0), [1, 2, 3, 4]);
    }

    #[test]
    fn references_remain_and_other_snapshots_expire_only_by_age() {
        let mut table = history(6, 3);
        for id in [2, 5] {
            let mut reference = table.refs["main"].clone();
            reference.snapshot_id = id;
            table.refs.insert(id.to_string(), reference);
        }
        assert_eq!(expired(&table, 0, 1), [1]);
        assert_eq!(expired(&table, 55, 1), [1, 4]);
    }

    #[test]
    fn a_long_history_expires_oldest_first() {
        assert_eq!(expired(&history(300, 300), 0, 1), Vec::from_iter(1..=200));
    }
}
