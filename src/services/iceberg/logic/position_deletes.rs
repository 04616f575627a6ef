//! Sets of deleted rows, and the position delete files that store them.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::try_join_all;

use crate::error::{Result, TableError};
use crate::files::{Destination, FileReader, FileWriter, PARALLEL_REQUESTS};
use crate::inventory::{Inventory, PartitionKey};
use dohle_iceberg_format::columnar::position_delete_schema;
use dohle_iceberg_format::{Content, DataFile, Partition, Value};

/// The memory of a row in a reader or writer, most of which is the path.
const ROW_BYTES: u64 = 512;

/// Positions in one data file, with one bit per row.
#[derive(Debug, Clone, Default)]
pub(crate) struct Positions {
    words: Vec<u64>,
    count: u64,
}

impl Positions {
    pub(crate) fn contains(&self, position: u64) -> bool {
        let word = self.words.get((position / 64) as usize);
        word.is_some_and(|word| word >> (position % 64) & 1 == 1)
    }

    pub(crate) fn insert(&mut self, position: u64) {
        self.count += u64::from(!self.contains(position));
        let index = (position / 64) as usize;
        self.words.resize(self.words.len().max(index + 1), 0);
        if let Some(word) = self.words.get_mut(index) {
            *word |= 1 << (position % 64);
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.words.capacity() * 8
    }

    pub(crate) fn insert_all(&mut self, other: &Self) {
        self.words
            .resize(self.words.len().max(other.words.len()), 0);
        for (word, added) in self.words.iter_mut().zip(&other.words) {
            self.count += u64::from((added & !*word).count_ones());
            *word |= added;
        }
    }

    fn first_from(&self, position: u64) -> Option<u64> {
        let first = position / 64;
        (first..)
            .zip(self.words.get(first as usize..)?)
            .find_map(|(index, word)| {
                let skipped = position.saturating_sub(index * 64);
                let word = word >> skipped << skipped;
                (word != 0).then(|| index * 64 + u64::from(word.trailing_zeros()))
            })
    }
}

/// Deleted rows of one table partition, by the path of their data file.
pub(crate) type Deletes = BTreeMap<Arc<str>, Positions>;

/// Groups the files that one permit can read or write at the same time.
pub(crate) fn batches<T>(
    at: &Destination<'_>,
    files: Vec<T>,
    rows: impl Fn(&T) -> u64,
) -> Vec<Vec<T>> {
    let max_rows = (at.host.permit_bytes() / PARALLEL_REQUESTS) as u64 / ROW_BYTES;
    let (mut small, large): (Vec<T>, Vec<T>) =
        files.into_iter().partition(|file| rows(file) <= max_rows);
    let mut batches: Vec<_> = large.into_iter().map(|file| vec![file]).collect();
    while !small.is_empty() {
        batches.push(small.split_off(small.len().saturating_sub(PARALLEL_REQUESTS)));
    }
    batches
}

/// Returns the spec id and the delete files of each data file. None is shared, because some readers apply such a file to the wrong rows.
pub(crate) async fn write(
    to: &Destination<'_>,
    deletes: &BTreeMap<PartitionKey, Deletes>,
) -> Result<Vec<(i32, Vec<DataFile>)>> {
    let (mut targets, mut all) = (Vec::new(), Vec::new());
    for (key, deletes) in deletes {
        targets.extend(
            deletes
                .iter()
                .map(|(path, positions)| (key, path, positions)),
        );
    }
    let batches = batches(to, targets, |(_, _, positions)| positions.count());
    for batch in batches {
        let mut writes = Vec::new();
        for &(key, path, positions) in &batch {
            writes.push(write_target(to, &key.1, path, positions));
        }
        let written = try_join_all(writes).await?;
        for (files, (key, _, _)) in written.into_iter().zip(batch) {
            all.push((key.0, files));
        }
    }
    Ok(all)
}

/// The rows are sorted by position, as Iceberg requires.
async fn write_target(
    to: &Destination<'_>,
    partition: &Partition,
    path: &str,
    positions: &Positions,
) -> Result<Vec<DataFile>> {
    let schema = position_delete_schema();
    let mut writer = FileWriter::new(to, &schema, Content::PositionDeletes);
    let mut from = 0;
    while let Some(position) = positions.first_from(from) {
        let row = [
            Value::Bytes(path.as_bytes().into()),
            Value::Long(position as i64),
        ];
        writer.push(partition.clone(), &row)?;
        writer.flush().await?;
        from = position + 1;
    }
    writer.finish().await
}

/// A data file that the inventory lacks is returned without positions.
pub(crate) async fn read(
    at: &Destination<'_>,
    inventory: &Inventory,
    path: &str,
    size_bytes: i64,
) -> Result<Deletes> {
    let mut deletes = Deletes::new();
    let mut reader = FileReader::open(
        at.host,
        at.store,
        path,
        size_bytes,
        &position_delete_schema(),
    )
    .await?;
    let mut visit = |_, row: &[Value<'_>]| {
        let [Value::Bytes(target), Value::Long(position @ 0..)] = row else {
            return Err(TableError::unreadable(
                path,
                "a position delete lacks its path or position",
            ));
        };
        let target = str::from_utf8(target).map_err(|error| TableError::unreadable(path, error))?;
        let (target, rows) = match inventory.files.get_key_value(target) {
            Some((known, file)) => (Arc::clone(known), file.rows),
            None => (Arc::from(target), 0),
        };
        let positions = deletes.entry(target).or_default();
        if position.unsigned_abs() < rows {
            positions.insert(position.unsigned_abs());
        }
        Ok(())
    };
    while reader.next_batch(&mut visit).await? {}
    Ok(deletes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_an_ordered_set() {
        let mut positions = Positions::default();
        assert_eq!(positions.first_from(0), None);
        for position in [64, 319, 0, 63, 64, 65] {
            positions.insert(position);
        }
        let expected = [0, 63, 64, 65, 319];
        assert_eq!(positions.count(), 5);
        for from in (0..400).chain([u64::MAX]) {
            assert_eq!(positions.contains(from), expected.contains(&from));
            let next = expected.into_iter().find(|position| *position >= from);
            assert_eq!(positions.first_from(from), next);
        }
    }
}
