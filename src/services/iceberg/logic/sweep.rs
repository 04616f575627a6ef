//! Deletes the files of expired snapshots and of failed rounds.
//!
//! A file is garbage if dohle wrote it for this table in an earlier round, and no snapshot refers to it. No later commit can add such a
//! file, so the proof needs no clock. A sweep deletes only the garbage that the previous sweep found too, which lets running queries finish.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;

use crate::error::Result;
use crate::files::PARALLEL_REQUESTS;
use crate::key_changes::key_hash;
use crate::names::file_name;
use crate::table::Table;
use dohle_base::cold::{ColdSort, CollectMap};
use dohle_iceberg_format::{Snapshot, Status};

const PAGE_SIZE: usize = 10_000;
const MAX_CACHED_FILES: usize = 500_000;
const MAX_SUSPECTS: usize = 1_000_000;
/// An unchanged table skips this many sweeps. The next one finds the files of jobs that finished late.
const MAX_SKIPPED: u32 = 24;

#[derive(Default)]
pub(crate) struct Sweeper {
    /// The unreferenced files that the previous sweep found, sorted.
    suspects: Vec<u64>,
    /// The metadata location at the previous sweep.
    swept: String,
    skipped: u32,
    references: References,
}

/// The files of the snapshots that a sweep has read, so that the next one need not read the whole history again.
#[derive(Default)]
struct References {
    /// The sequence number and the manifest list of each snapshot.
    snapshots: BTreeSet<(i64, u64)>,
    /// The highest sequence number among the snapshots that refer to each file.
    files: BTreeMap<u64, i64>,
}

/// Engines spell the same location in different ways, so only the name counts. A collision keeps a file.
fn id(path: &str) -> u64 {
    key_hash(0, file_name(path).as_bytes()) as u64
}

impl Sweeper {
    /// Prevents the next sweep from being skipped, because failed work can leave files without changing the table.
    pub(crate) fn expect_garbage(&mut self) {
        self.swept.clear();
    }

    /// Returns whether abandoned files of the current round remain. They become garbage when the round ends.
    pub(crate) async fn run(&mut self, table: &Table<'_>) -> Result<bool> {
        if self.swept == table.loaded.metadata_location
            && self.suspects.is_empty()
            && self.skipped < MAX_SKIPPED
        {
            self.skipped += 1;
            return Ok(false);
        }
        let _permit = table.host.permit().await;
        self.references.update(table).await?;
        let (names, others) = (table.names(), referenced_outside_snapshots(table));
        let (mut suspects, mut has_abandoned) = (Vec::new(), false);
        for directory in [names.metadata_directory(), names.data_directory()] {
            let mut next = Some(directory.clone());
            while let Some(after) = next {
                let page = table.store().list(&directory, &after, PAGE_SIZE).await?;
                next = page.get(PAGE_SIZE - 1).cloned();
                let mut garbage = Vec::new();
                for path in page {
                    let id = id(&path);
                    let Some(round) = names.round_of(&path).filter(|_| {
                        !self.references.files.contains_key(&id) && !others.contains(&id)
                    }) else {
                        continue;
                    };
                    let is_known = self.suspects.binary_search(&id).is_ok();
                    if is_known && round < table.progress.round {
                        garbage.push(path);
                    } else if suspects.len() < MAX_SUSPECTS {
                        has_abandoned |= is_known && round == table.progress.round;
                        suspects.push(id);
                    }
                }
                if !garbage.is_empty() {
                    table.store().delete(garbage).await?;
                }
            }
        }
        suspects.sort_unstable();
        (self.suspects, self.skipped) = (suspects, 0);
        self.swept.clone_from(&table.loaded.metadata_location);
        if self.references.snapshots.len() <= 1 || self.references.files.len() > MAX_CACHED_FILES {
            self.references = References::default();
        }
        Ok(has_abandoned)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.suspects.capacity() * 8
            + (self.references.files.len() + self.references.snapshots.len()) * 32
    }
}

fn referenced_outside_snapshots(table: &Table<'_>) -> BTreeSet<u64> {
    let metadata = table.metadata();
    let mut ids = BTreeSet::new();
    ids.insert(id(&table.loaded.metadata_location));
    ids.extend(
        metadata
            .metadata_log
            .iter()
            .map(|entry| id(&entry.metadata_file)),
    );
    ids.extend(
        table
            .progress
            .upserts
            .kept_deletes
            .iter()
            .map(|path| id(path)),
    );
    if let Some(staged) = &table.progress.staged {
        ids.extend(staged.files.iter().map(|(path, _)| id(path)));
    }
    ids
}

fn snapshot_key(snapshot: &Snapshot) -> (i64, u64) {
    (snapshot.sequence_number, id(&snapshot.manifest_list))
}

impl References {
    /// Fails if any manifest is unreadable, because its files would look like garbage.
    async fn update(&mut self, table: &Table<'_>) -> Result<()> {
        let mut unread = Vec::from_iter(&table.metadata().snapshots);
        let current: BTreeSet<_> = unread.iter().copied().map(snapshot_key).collect_set();
        if let Some(&(expired, _)) = self.snapshots.difference(&current).max() {
            // An older snapshot, such as a tagged one, may share files with the expired one, so it is read again.
            self.snapshots.retain(|(number, _)| *number > expired);
            self.files.retain(|_, number| *number > expired);
        }
        unread.retain(|snapshot| !self.snapshots.contains(&snapshot_key(snapshot)));
        unread.cold_sort_by_key(|snapshot| snapshot.sequence_number);
        let mut manifests = BTreeMap::new();
        for snapshots in unread.chunks(PARALLEL_REQUESTS) {
            let reads: Vec<_> = snapshots
                .iter()
                .map(|snapshot| table.manifests(snapshot))
                .collect();
            let lists = try_join_all(reads).await?;
            for (list, snapshot) in lists.into_iter().zip(snapshots) {
                for manifest in list {
                    manifests.insert(manifest.path.clone(), (manifest, snapshot.sequence_number));
                }
            }
        }
        // Nothing is cached before all reads have succeeded.
        let mut found = Self::default();
        let manifests: Vec<_> = manifests.into_values().collect();
        for manifests in manifests.chunks(PARALLEL_REQUESTS) {
            let mut reads = Vec::new();
            for (manifest, number) in manifests {
                found.add(id(&manifest.path), *number);
                reads.push(async move {
                    let entries = table.entries(manifest).await?;
                    let live = entries
                        .iter()
                        .filter(|entry| entry.status != Status::Deleted);
                    Result::Ok(
                        live.map(|entry| (id(&entry.file.path), *number))
                            .collect::<Vec<_>>(),
                    )
                });
            }
            for (file, number) in try_join_all(reads).await?.concat() {
                found.add(file, number);
            }
        }
        for (file, number) in found.files {
            self.add(file, number);
        }
        for &(number, list) in &current {
            self.add(list, number);
        }
        self.snapshots = current;
        Ok(())
    }

    fn add(&mut self, file: u64, sequence_number: i64) {
        let highest = self.files.entry(file).or_insert(sequence_number);
        *highest = sequence_number.max(*highest);
    }
}
