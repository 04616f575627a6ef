//! Sets of deleted rows, and the position delete files that store them.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::error::{Result, TableError};
use crate::files::{Destination, FileReader, FileWriter};
use dohle_columnar::position_delete_schema;
use dohle_iceberg::{Content, DataFile, Partition, Value};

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

/// The rows are sorted by path and position, as Iceberg requires.
pub(crate) async fn write(
    to: &Destination<'_>,
    partition: &Partition,
    deletes: &Deletes,
) -> Result<Vec<DataFile>> {
    let schema = position_delete_schema();
    let mut writer = FileWriter::new(to, &schema, Content::PositionDeletes);
    for (path, positions) in deletes {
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
        to.host.yield_now().await;
    }
    writer.finish().await
}

/// Visits the path and position of each deleted row.
pub(crate) async fn read(
    at: &Destination<'_>,
    path: &str,
    size_bytes: i64,
    see: &mut (dyn FnMut(&str, u64) + Send),
) -> Result<()> {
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
        see(
            str::from_utf8(target).map_err(|error| TableError::unreadable(path, error))?,
            position.unsigned_abs(),
        );
        Ok(())
    };
    while reader.next_batch(&mut visit).await? {}
    Ok(())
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
