//! Decides which files to merge. Only files of similar sizes are merged, so a row is rewritten a logarithmic number of times.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::erasure::ErasurePass;
use crate::inventory::{Inventory, LiveFile, PartitionKey};
use dohle_base::cold::ColdSort;
use dohle_iceberg_format::Content;

/// The number of similar files that justifies a merge, and the largest ratio between similar sizes.
const FACTOR: i64 = 8;
/// Files below this size are all similar, because the request costs more than the data.
const TINY_BYTES: i64 = 128 << 10;
/// A partition is cold after this many commits without a new file.
const COLD_COMMITS: i64 = 16;

pub(crate) type Input<'a> = (&'a Arc<str>, &'a LiveFile);

/// Files of at least this size are rewritten only to remove deleted rows.
pub(crate) fn small_file_bytes(target_bytes: usize) -> i64 {
    target_bytes as i64 / 4
}

pub(crate) struct Policy {
    pub target_bytes: usize,
    /// Larger files, which other engines write, would not fit in memory.
    pub max_input_bytes: usize,
    pub sequence_number: i64,
    /// The table receives no records, so all of its partitions are cold.
    pub is_idle: bool,
    pub erasure: Option<ErasurePass>,
}

/// The work in one table partition.
pub(crate) struct Merge<'a> {
    pub partition: &'a PartitionKey,
    /// Oldest first, which keeps the bounds of offsets and timestamps narrow.
    pub data: Vec<Input<'a>>,
    /// Groups of delete files that are worth rewriting in any case.
    pub deletes: Vec<Vec<Input<'a>>>,
    pub all_deletes: Vec<Input<'a>>,
}

/// The merges that remove the most files come first.
pub(crate) fn plan<'a>(inventory: &'a Inventory, policy: &Policy) -> Vec<Merge<'a>> {
    if inventory.has_unknown_deletes() {
        return Vec::new();
    }
    let mut partitions = BTreeMap::<&PartitionKey, Vec<Input<'a>>>::new();
    for (path, file) in &inventory.files {
        if file.is_parquet && file.size_bytes <= policy.max_input_bytes as i64 {
            partitions
                .entry(&file.partition)
                .or_default()
                .push((path, file));
        }
    }
    let mut merges = Vec::new();
    for (partition, files) in partitions {
        let is_old =
            |(_, file): &Input<'_>| file.sequence_number + COLD_COMMITS <= policy.sequence_number;
        let is_cold = policy.is_idle || files.iter().all(is_old);
        let (data, all_deletes): (Vec<_>, Vec<_>) = files
            .into_iter()
            .partition(|(_, file)| file.content == Content::Data);
        // A tiny file waits for its next merge. Otherwise, a few hot keys would cause a merge after every commit.
        let is_sparse = |file: &LiveFile| {
            file.deleted.count() * 3 > file.rows
                && (is_cold
                    || file.size_bytes >= TINY_BYTES.min(small_file_bytes(policy.target_bytes)))
        };
        let is_wasteful = |file: &LiveFile| {
            is_sparse(file) || policy.erasure.is_some_and(|pass| pass.includes(file))
        };
        let data = select(data, policy, is_cold, &is_wasteful);
        let deletes = select_deletes(&all_deletes, inventory, policy, is_cold);
        if !data.is_empty() || !deletes.is_empty() {
            merges.push(Merge {
                partition,
                data,
                deletes,
                all_deletes,
            });
        }
    }
    merges.cold_sort_by_key(|merge| std::cmp::Reverse(merge.data.len() + merge.deletes.len()));
    merges
}

/// Merges the delete files of each data file. The first group has the files that are shared, or whose data file has been removed.
fn select_deletes<'a>(
    files: &[Input<'a>],
    inventory: &Inventory,
    policy: &Policy,
    is_cold: bool,
) -> Vec<Vec<Input<'a>>> {
    let mut groups = BTreeMap::<Option<&Arc<str>>, Vec<Input<'a>>>::new();
    for &(path, file) in files {
        let target = file.targets.iter().flatten().next();
        let target =
            target.filter(|target| !file.is_shared() && inventory.files.contains_key(*target));
        groups.entry(target).or_default().push((path, file));
    }
    groups
        .into_iter()
        .map(|(target, files)| select(files, policy, is_cold, &|_| target.is_none()))
        .filter(|files| !files.is_empty())
        .collect()
}

/// Selects the smallest files as far as their sizes justify a merge, and all that `is_wasteful` selects.
fn select<'a>(
    mut files: Vec<Input<'a>>,
    policy: &Policy,
    is_cold: bool,
    is_wasteful: &dyn Fn(&LiveFile) -> bool,
) -> Vec<Input<'a>> {
    files.cold_sort_by_key(|(_, file)| (file.is_full, file.size_bytes));
    let (mut selected, mut smaller_bytes) = (0, 0);
    for (count, (_, file)) in (1..).zip(&files) {
        let size = file.size_bytes;
        let is_worthwhile = match is_cold {
            true => count >= 2 && size <= TINY_BYTES.max(smaller_bytes * FACTOR),
            false => count >= FACTOR && size <= TINY_BYTES.max(smaller_bytes / 3),
        };
        if is_worthwhile && !file.is_full && size < small_file_bytes(policy.target_bytes) {
            selected = count as usize;
        }
        smaller_bytes += size;
    }
    let rest = files.split_off(selected);
    files.extend(rest.into_iter().filter(|(_, file)| is_wasteful(file)));
    files.cold_sort_by_key(|(_, file)| file.sequence_number);
    files
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::position_deletes::Positions;

    const MIB: i64 = 1 << 20;

    fn policy(sequence_number: i64, is_idle: bool) -> Policy {
        Policy {
            target_bytes: 64 << 20,
            max_input_bytes: 192 << 20,
            sequence_number,
            is_idle,
            erasure: None,
        }
    }

    fn add(inventory: &mut Inventory, number: i64, size_bytes: i64) -> &mut LiveFile {
        let file = LiveFile {
            manifest: "".into(),
            content: Content::Data,
            is_parquet: true,
            partition: (0, Vec::new()),
            size_bytes,
            is_full: false,
            rows: 3,
            sequence_number: number,
            deleted: Positions::default(),
            targets: None,
        };
        inventory
            .files
            .entry(number.to_string().into())
            .or_insert(file)
    }

    fn selected(inventory: &Inventory, policy: &Policy) -> Vec<i64> {
        let merges = plan(inventory, policy);
        let inputs = merges
            .iter()
            .flat_map(|merge| merge.data.iter().chain(merge.deletes.iter().flatten()));
        inputs.map(|(_, file)| file.sequence_number).collect()
    }

    #[test]
    fn write_amplification_and_small_files_are_bounded() {
        const COMMITS: i64 = 3000;
        for (size, max_rewrites) in [(4 << 10, 8), (64 << 10, 5), (MIB, 2), (16 * MIB, 0)] {
            let (mut inventory, mut rewritten) = (Inventory::default(), 0);
            for number in (0..2 * COMMITS).step_by(2) {
                add(&mut inventory, number, size);
                let inputs = selected(&inventory, &policy(number, false));
                let remove = |input: &i64| inventory.files.remove(&*input.to_string()).unwrap();
                let merged = inputs.iter().map(remove).map(|file| file.size_bytes).sum();
                if merged > 0 {
                    rewritten += add(&mut inventory, number + 1, merged).size_bytes;
                }
                inventory.files.retain(|_, file| file.size_bytes < 16 * MIB);
                assert!(inventory.files.len() <= 20, "commits of {size} bytes");
            }
            let rewrites = rewritten as f64 / (COMMITS * size) as f64;
            println!("commits of {size} bytes are rewritten {rewrites:.1} times");
            assert!(rewrites <= f64::from(max_rewrites));
        }
    }

    #[test]
    fn a_cold_partition_merges_its_similar_files() {
        let mut inventory = Inventory::default();
        add(&mut inventory, 1, 10 * MIB);
        add(&mut inventory, 2, 2000);
        add(&mut inventory, 3, 1000);
        add(&mut inventory, 4, 500).is_full = true;
        add(&mut inventory, 5, 1000).partition.0 = 1;
        add(&mut inventory, 6, 1000).is_parquet = false;
        assert!(selected(&inventory, &policy(6, false)).is_empty());
        assert_eq!(selected(&inventory, &policy(6, true)), [2, 3]);
        assert_eq!(
            selected(&inventory, &policy(4 + COLD_COMMITS, false)),
            [2, 3]
        );
    }

    #[test]
    fn shared_delete_files_are_split_and_others_merge_by_data_file() {
        let mut inventory = Inventory::default();
        add(&mut inventory, 1, 64 * MIB);
        add(&mut inventory, 2, 64 * MIB);
        for (number, targets) in [(3, "1"), (4, "2"), (5, "2"), (6, "1 2")] {
            let file = add(&mut inventory, number, 1000);
            file.content = Content::PositionDeletes;
            file.targets = Some(targets.split(' ').map(Arc::from).collect());
        }
        assert_eq!(selected(&inventory, &policy(6, false)), [6]);
        assert_eq!(selected(&inventory, &policy(6, true)), [6, 4, 5]);
    }

    #[test]
    fn sparse_files_and_dangling_deletes_are_rewritten_unless_deletes_are_unknown() {
        let mut inventory = Inventory::default();
        for (number, size, deleted) in [
            (1, 64 * MIB, 1),
            (2, 64 * MIB, 2),
            (3, 500 * MIB, 2),
            (4, 1000, 2),
        ] {
            let file = add(&mut inventory, number, size);
            (0..deleted).for_each(|position| file.deleted.insert(position));
        }
        for (number, target) in [(5, "1"), (6, "removed")] {
            let file = add(&mut inventory, number, 1000);
            (file.content, file.targets) = (Content::PositionDeletes, Some([target.into()].into()));
        }
        assert_eq!(selected(&inventory, &policy(6, false)), [2, 6]);
        add(&mut inventory, 7, 1000).content = Content::EqualityDeletes;
        assert!(selected(&inventory, &policy(7, true)).is_empty());
    }
}
