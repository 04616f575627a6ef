//! Rewrites the files that `merge_plan` selects. A merge changes no row, and leaves no delete that names a removed file.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::try_join_all;

use crate::error::{Result, TableError};
use crate::files::{Destination, FileReader, FileWriter, PARALLEL_REQUESTS};
use crate::inventory::Inventory;
use crate::merge_plan::{Input, Merge};
use crate::position_deletes::{self, Deletes};
use crate::snapshot::Change;
use crate::table::Table;
use dohle_iceberg_format::{Content, DataFile, Value};

/// New records wait for a merge, so it starts no further file after this time.
const DURATION_MS: i64 = 4000;

struct Rewrite<'a> {
    table: &'a Table<'a>,
    to: Destination<'a>,
    inventory: &'a Inventory,
    started_ms: i64,
    change: Change,
    full_files: Vec<String>,
}

/// Performs as much of the plan as the time allows. Also returns the paths of the new files that are full.
pub(crate) async fn run(
    table: &Table<'_>,
    inventory: &Inventory,
    plan: &[Merge<'_>],
) -> Result<(Change, Vec<String>)> {
    let _permit = table.host.permit().await;
    let mut rewrite = Rewrite {
        table,
        to: table.destination(),
        inventory,
        started_ms: table.host.now_ms(),
        change: Change::default(),
        full_files: Vec::new(),
    };
    for merge in plan {
        rewrite.data(merge).await?;
        rewrite.deletes(merge).await?;
        if rewrite.is_late() {
            break;
        }
    }
    Ok((rewrite.change, rewrite.full_files))
}

impl Rewrite<'_> {
    fn is_late(&self) -> bool {
        (self.to.host.now_ms() - self.started_ms).abs() > DURATION_MS
    }

    /// A writer starts a partition's next file only if the previous one is full.
    fn add(&mut self, spec_id: i32, files: Vec<DataFile>) {
        let full = files.iter().rev().skip(1);
        self.full_files.extend(full.map(|file| file.path.clone()));
        self.change.add(spec_id, files);
    }

    async fn data(&mut self, merge: &Merge<'_>) -> Result<()> {
        let (spec_id, partition) = merge.partition;
        let schema = self.table.metadata().schema()?;
        let mut writer = FileWriter::new(&self.to, schema, Content::Data);
        for (index, &(path, file)) in merge.data.iter().enumerate() {
            if index >= 2 && self.is_late() {
                break;
            }
            self.change.removed.insert(Arc::clone(path));
            if file.deleted.count() == file.rows {
                continue;
            }
            let mut reader =
                FileReader::open(self.to.host, self.to.store, path, file.size_bytes, schema)
                    .await?;
            let (mut rows, mut has_more) = (0, true);
            while has_more {
                let mut copy = |position, row: &[Value<'_>]| {
                    rows += 1;
                    match file.deleted.contains(position) {
                        true => Ok(()),
                        false => writer.push(partition.clone(), row).map(drop),
                    }
                };
                has_more = reader.next_batch(&mut copy).await?;
                writer.flush().await?;
            }
            if rows != file.rows {
                return Err(TableError::unreadable(
                    path,
                    format!(
                        "the file has {rows} rows, but its manifest lists {}",
                        file.rows
                    ),
                ));
            }
        }
        self.add(*spec_id, writer.finish().await?);
        Ok(())
    }

    async fn deletes(&mut self, merge: &Merge<'_>) -> Result<()> {
        let mut affected = merge.all_deletes.clone();
        affected.retain(|(_, file)| {
            file.targets
                .iter()
                .flatten()
                .any(|target| self.change.removed.contains(target))
        });
        self.replace_deletes(merge, affected).await?;
        for groups in merge.deletes.chunks(PARALLEL_REQUESTS) {
            self.replace_deletes(merge, groups.concat()).await?;
            if self.is_late() {
                break;
            }
        }
        Ok(())
    }

    async fn replace_deletes(
        &mut self,
        merge: &Merge<'_>,
        mut inputs: Vec<Input<'_>>,
    ) -> Result<()> {
        let removed = &mut self.change.removed;
        inputs.retain(|&(path, _)| removed.insert(Arc::clone(path)));
        inputs.retain(|(_, file)| {
            file.targets
                .iter()
                .flatten()
                .any(|target| !removed.contains(target))
        });
        let mut remaining = Deletes::new();
        let batches = position_deletes::batches(&self.to, inputs, |(_, file)| file.rows);
        for batch in batches {
            let mut reads = Vec::new();
            for (path, file) in batch {
                reads.push(position_deletes::read(
                    &self.to,
                    self.inventory,
                    path,
                    file.size_bytes,
                ));
            }
            let contents = try_join_all(reads).await?;
            for (target, positions) in contents.into_iter().flatten() {
                if !removed.contains(&target) {
                    remaining.entry(target).or_default().insert_all(&positions);
                }
            }
        }
        let mut deletes = BTreeMap::new();
        deletes.insert(merge.partition.clone(), remaining);
        let written = position_deletes::write(&self.to, &deletes).await?;
        for (spec_id, files) in written {
            self.add(spec_id, files);
        }
        Ok(())
    }
}
