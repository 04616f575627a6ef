//! The files of a table's current snapshot, and their deleted rows.
//!
//! The inventory is only ever read from the table, so dohle's commits and those of other engines take the same path. An update reads only
//! the new manifests and delete files.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::try_join_all;

use crate::error::Result;
use crate::merge_plan::small_file_bytes;
use crate::position_deletes::{self, Positions};
use crate::rows::Mode;
use crate::table::Table;
use dohle_iceberg_format::{Content, Entry, ManifestFile, Partition, Status};

/// The estimated size of an entry in memory, including its path.
const ENTRY_BYTES: usize = 600;

/// A spec id, and a partition of that spec.
pub(crate) type PartitionKey = (i32, Partition);

#[derive(Debug)]
pub(crate) struct LiveFile {
    pub manifest: Arc<str>,
    pub content: Content,
    pub is_parquet: bool,
    pub partition: PartitionKey,
    pub size_bytes: i64,
    /// A merge could add no more rows to the file. If memory was the limit, the file can still be small.
    pub is_full: bool,
    pub rows: u64,
    pub sequence_number: i64,
    pub deleted: Positions,
    /// The data files that a position delete file names. `None` until the file has been read.
    pub targets: Option<BTreeSet<Arc<str>>>,
}

impl LiveFile {
    /// Whether this is a delete file that names several data files.
    pub(crate) fn is_shared(&self) -> bool {
        self.targets
            .as_ref()
            .is_some_and(|targets| targets.len() > 1)
    }
}

#[derive(Default)]
pub(crate) struct Inventory {
    /// Changes whenever deleted rows may have returned, as after a rollback.
    pub generation: u64,
    pub manifests: Vec<ManifestFile>,
    /// A table without deletes needs only its small files here, so the size of the inventory does not follow that of the table.
    pub files: BTreeMap<Arc<str>, LiveFile>,
    /// The total size of the files in each manifest that has been read.
    sizes: BTreeMap<Arc<str>, i64>,
    snapshot_id: Option<i64>,
    is_complete: bool,
    /// The schema id and the size limit with which the manifests were read. The schema determines the types of partition values.
    view: (i32, i64),
}

impl Inventory {
    pub(crate) async fn update(&mut self, table: &Table<'_>) -> Result<()> {
        let metadata = table.metadata();
        let snapshot = metadata.current_snapshot();
        let snapshot_id = snapshot.map(|snapshot| snapshot.snapshot_id);
        if snapshot_id != self.snapshot_id {
            if !self
                .snapshot_id
                .is_some_and(|known| table.descends_from(known))
            {
                *self = Self {
                    generation: self.generation + 1,
                    ..Self::default()
                };
            }
            self.manifests = match snapshot {
                Some(snapshot) => table.manifests(snapshot).await?,
                None => Vec::new(),
            };
            (self.snapshot_id, self.is_complete) = (snapshot_id, false);
        }
        let needs_all = table.progress.mode == Some(Mode::Upsert)
            || self.manifests.iter().any(|manifest| manifest.has_deletes);
        let limit = if needs_all {
            i64::MAX
        } else {
            small_file_bytes(table.destination().file_bytes())
        };
        let view = (metadata.schema()?.schema_id, limit);
        if view != self.view {
            self.sizes.clear();
            (self.view, self.is_complete) = (view, false);
        }
        if !self.is_complete {
            let _permit = table.host.permit().await;
            self.read_manifests(table).await?;
            self.read_deletes(table).await?;
            self.is_complete = true;
        }
        Ok(())
    }

    async fn read_manifests(&mut self, table: &Table<'_>) -> Result<()> {
        let mut current = BTreeSet::new();
        for manifest in self.manifests.clone() {
            let path: Arc<str> = manifest.path.as_str().into();
            if !self.sizes.contains_key(&path) {
                let mut size_bytes = 0;
                for entry in table.entries(&manifest).await? {
                    if entry.status != Status::Deleted {
                        size_bytes += entry.file.size_bytes;
                        self.add(&path, manifest.spec_id, entry);
                    }
                }
                self.sizes.insert(Arc::clone(&path), size_bytes);
            }
            current.insert(path);
        }
        self.sizes.retain(|path, _| current.contains(path));
        self.files
            .retain(|_, file| current.contains(&file.manifest));
        Ok(())
    }

    fn add(&mut self, manifest: &Arc<str>, spec_id: i32, entry: Entry) {
        let file = entry.file;
        let (path, deleted, targets, is_full) = match self.files.remove_entry(file.path.as_str()) {
            Some((path, known)) => (path, known.deleted, known.targets, known.is_full),
            None => (file.path.into(), Positions::default(), None, false),
        };
        if file.size_bytes < self.view.1 {
            let live = LiveFile {
                manifest: Arc::clone(manifest),
                content: file.content,
                is_parquet: file.format.eq_ignore_ascii_case("parquet"),
                partition: (spec_id, file.partition),
                size_bytes: file.size_bytes,
                is_full,
                rows: file.metrics.record_count.unsigned_abs(),
                sequence_number: entry.sequence_number.unwrap_or_default(),
                deleted,
                targets,
            };
            self.files.insert(path, live);
        }
    }

    async fn read_deletes(&mut self, table: &Table<'_>) -> Result<()> {
        let mut unread = Vec::new();
        for (path, file) in &self.files {
            if file.content == Content::PositionDeletes && file.is_parquet && file.targets.is_none()
            {
                unread.push((Arc::clone(path), file.size_bytes, file.rows));
            }
        }
        let at = table.destination();
        let batches = position_deletes::batches(&at, unread, |(_, _, rows)| *rows);
        for batch in batches {
            let mut reads = Vec::new();
            for (path, size_bytes, _) in &batch {
                reads.push(position_deletes::read(&at, self, path, *size_bytes));
            }
            let contents = try_join_all(reads).await?;
            for (deletes, (path, _, _)) in contents.into_iter().zip(&batch) {
                for (target, positions) in &deletes {
                    if let Some(file) = self.files.get_mut(target) {
                        file.deleted.insert_all(positions);
                    }
                }
                if let Some(file) = self.files.get_mut(path) {
                    file.targets = Some(deletes.into_keys().collect());
                }
            }
        }
        Ok(())
    }

    /// Whether another engine has deleted rows in a way that dohle cannot read. Rewriting a file could restore those rows.
    pub(crate) fn has_unknown_deletes(&self) -> bool {
        self.files
            .values()
            .any(|file| file.content != Content::Data && file.targets.is_none())
    }

    pub(crate) fn size_bytes(&self) -> i64 {
        self.sizes.values().sum()
    }

    pub(crate) fn rows(&self) -> u64 {
        let deleted = self.files.values().map(|file| file.deleted.count()).sum();
        totals(&self.manifests, false)
            .1
            .unsigned_abs()
            .saturating_sub(deleted)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let targets = |file: &LiveFile| file.targets.as_ref().map_or(0, BTreeSet::len) * 32;
        let files = self
            .files
            .values()
            .map(|file| ENTRY_BYTES + file.deleted.memory_bytes() + targets(file));
        self.manifests.len() * ENTRY_BYTES + files.sum::<usize>()
    }
}

pub(crate) fn live_files(manifest: &ManifestFile) -> i64 {
    i64::from(manifest.added_files) + i64::from(manifest.existing_files)
}

/// The number of files and of their rows, for either data files or delete files.
pub(crate) fn totals(manifests: &[ManifestFile], of_deletes: bool) -> (i64, i64) {
    let manifests = manifests
        .iter()
        .filter(|manifest| manifest.has_deletes == of_deletes);
    manifests.fold((0, 0), |(files, rows), manifest| {
        (
            files + live_files(manifest),
            rows + manifest.added_rows + manifest.existing_rows,
        )
    })
}
