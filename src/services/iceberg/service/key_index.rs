//! The index from keys to rows of an upsert table: sorted, immutable runs in unlinked temporary files. All calls block on the disk.
//!
//! * Newer runs override older ones. A removal is an entry until it is merged into the oldest run.
//! * Each run is more than twice as large as the next, so the number of runs is logarithmic.
//! * A run of one block stays in memory. Larger runs keep 20 bytes per block in memory: 4 MB for 100 million keys.
//! * A key takes 56 bytes on disk, and twice that during a merge. Nothing is synced, because a new committer rebuilds the index.

#[cfg(test)]
mod tests;

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

use dohle_base::disk::{LogDir, Refused};
use dohle_base::memory::{self, Lease, Purpose};
use dohle_iceberg_logic::{IndexValue, KeyHash, KeyIndex, Result, TableError};

type Entry = [u8; size_of::<KeyHash>() + size_of::<IndexValue>()];

const BLOCK_ENTRIES: usize = 512;
const BLOCK_BYTES: usize = BLOCK_ENTRIES * size_of::<Entry>();
/// A run up to this size is merged into the next new file, so a small table needs only one file descriptor.
const SMALL_RUN_ENTRIES: usize = 64 << 10;
const REMOVED: IndexValue = [u8::MAX; size_of::<IndexValue>()];

fn encode(&(key, row): &(KeyHash, Option<IndexValue>)) -> Entry {
    let mut entry = [0; size_of::<Entry>()];
    let (key_bytes, row_bytes) = entry.split_at_mut(size_of::<KeyHash>());
    key_bytes.copy_from_slice(&key.to_le_bytes());
    row_bytes.copy_from_slice(&row.unwrap_or(REMOVED));
    entry
}

fn key_of(entry: &Entry) -> KeyHash {
    entry
        .first_chunk()
        .map_or(0, |key| KeyHash::from_le_bytes(*key))
}

fn row_of(entry: &Entry) -> Option<IndexValue> {
    entry
        .last_chunk()
        .copied()
        .filter(|value: &IndexValue| *value != REMOVED)
}

#[derive(Debug)]
struct Directory {
    path: PathBuf,
    log_dir: Option<Arc<LogDir>>,
}

pub struct DiskIndex {
    directory: Directory,
    /// Oldest first.
    runs: Vec<Run>,
}

impl DiskIndex {
    /// The directory is created with the first file.
    pub fn new(directory: PathBuf) -> Self {
        Self {
            directory: Directory {
                path: directory,
                log_dir: None,
            },
            runs: Vec::new(),
        }
    }

    /// The index then stops writing when the coordinators do. If it stopped earlier, retention could delete records that the table still lacks.
    pub fn in_log_dir(dir: Arc<LogDir>) -> Self {
        let mut index = Self::new(dir.path().to_owned());
        index.directory.log_dir = Some(dir);
        index
    }

    fn error(&self, cause: &io::Error) -> TableError {
        TableError::unavailable(format!(
            "cannot use the key index in {}: {cause}; check the disk and its free space",
            self.directory.path.display()
        ))
    }

    /// Merges the entries with all runs of a similar or smaller size. After an error, the runs are unchanged.
    fn add(&mut self, entries: &[(KeyHash, Option<IndexValue>)]) -> io::Result<()> {
        let mut total = entries.len();
        let mut scans = Vec::new();
        for run in self.runs.iter().rev() {
            let small = if total > BLOCK_ENTRIES {
                SMALL_RUN_ENTRIES
            } else {
                BLOCK_ENTRIES
            };
            if run.entries > small.max(2 * total) {
                break;
            }
            total += run.entries;
            scans.push(Scan::new(run)?);
        }
        let older_runs = self.runs.len() - scans.len();
        let mut merged = Run::with_capacity(total);
        let mut entries = entries.iter().map(encode).peekable();
        loop {
            // The first of equal keys wins, and the sources are ordered from new to old.
            let heads = entries
                .peek()
                .into_iter()
                .chain(scans.iter().filter_map(Scan::peek));
            let Some(&entry) = heads.min_by_key(|entry| key_of(entry)) else {
                break;
            };
            let has_key = |other: &Entry| key_of(other) == key_of(&entry);
            entries.next_if(has_key);
            for scan in &mut scans {
                if scan.peek().is_some_and(has_key) {
                    scan.advance()?;
                }
            }
            if older_runs > 0 || row_of(&entry).is_some() {
                merged.push(entry, &self.directory)?;
            }
        }
        merged.finish(&self.directory)?;
        self.runs.truncate(older_runs);
        if merged.entries > 0 {
            self.runs.push(merged);
        }
        Ok(())
    }

    fn look_up(&self, keys: &[KeyHash]) -> io::Result<Vec<Option<IndexValue>>> {
        let mut blocks: Vec<_> = self.runs.iter().rev().map(Block::new).collect();
        let mut rows = vec![None; keys.len()];
        for (key, row) in keys.iter().zip(&mut rows) {
            for block in &mut blocks {
                if let Some(entry) = block.find(*key)? {
                    *row = row_of(entry);
                    break;
                }
            }
        }
        Ok(rows)
    }
}

impl KeyIndex for DiskIndex {
    fn get(&mut self, keys: &[KeyHash]) -> Result<Vec<Option<IndexValue>>> {
        self.look_up(keys).map_err(|error| self.error(&error))
    }

    fn set(&mut self, entries: &[(KeyHash, Option<IndexValue>)]) -> Result<()> {
        assert!(
            entries.is_sorted_by(|left, right| left.0 < right.0),
            "keys must be sorted and unique"
        );
        self.add(entries).map_err(|error| self.error(&error))
    }
}

struct Run {
    entries: usize,
    /// The first key of each block.
    fences: Vec<KeyHash>,
    /// Kept in memory, so that they also detect a lost or misplaced write.
    checksums: Vec<u32>,
    file: Option<File>,
    /// The block that is being built, or the only block of a run without a file.
    unwritten: Vec<Entry>,
    lease: Lease,
}

impl Run {
    fn with_capacity(entries: usize) -> Self {
        let blocks = entries.div_ceil(BLOCK_ENTRIES);
        let mut run = Self {
            entries: 0,
            fences: Vec::with_capacity(blocks),
            checksums: Vec::with_capacity(blocks),
            file: None,
            unwritten: Vec::with_capacity(entries.min(BLOCK_ENTRIES)),
            lease: memory::budget().charge(Purpose::Tables, 0),
        };
        run.charge();
        run
    }

    fn charge(&mut self) {
        let fence_bytes = self.fences.capacity() * size_of::<KeyHash>();
        let checksum_bytes = self.checksums.capacity() * size_of::<u32>();
        let entry_bytes = self.unwritten.capacity() * size_of::<Entry>();
        self.lease
            .resize(size_of::<Self>() + fence_bytes + checksum_bytes + entry_bytes);
    }

    fn push(&mut self, entry: Entry, directory: &Directory) -> io::Result<()> {
        if self.unwritten.len() == BLOCK_ENTRIES {
            self.write_block(directory)?;
        }
        if self.unwritten.is_empty() {
            self.fences.push(key_of(&entry));
        }
        self.unwritten.push(entry);
        self.entries += 1;
        Ok(())
    }

    fn write_block(&mut self, directory: &Directory) -> io::Result<()> {
        let mut log_dir = directory.log_dir.iter();
        if log_dir.any(|dir| dir.space().refused() == Refused::CoordinatorsToo) {
            let cause = "the log directory is far below its minimum free space";
            return Err(io::Error::new(io::ErrorKind::StorageFull, cause));
        }
        let file = match &mut self.file {
            Some(file) => file,
            missing => {
                dohle_base::disk::private::create_data_dir_all(&directory.path)?;
                missing.insert(tempfile::tempfile_in(&directory.path)?)
            }
        };
        let bytes = self.unwritten.as_flattened();
        file.write_all_at(bytes, self.checksums.len() as u64 * BLOCK_BYTES as u64)?;
        self.checksums.push(crc32c::crc32c(bytes));
        self.unwritten.clear();
        Ok(())
    }

    fn finish(&mut self, directory: &Directory) -> io::Result<()> {
        if self.file.is_some() {
            self.write_block(directory)?;
        }
        self.unwritten.shrink_to_fit();
        self.fences.shrink_to_fit();
        self.checksums.shrink_to_fit();
        self.charge();
        Ok(())
    }
}

/// The most recently read block of a run. With sorted keys, no block is read twice.
struct Block<'a> {
    run: &'a Run,
    number: Option<usize>,
    entries: Vec<Entry>,
}

impl<'a> Block<'a> {
    fn new(run: &'a Run) -> Self {
        Self {
            run,
            number: None,
            entries: Vec::new(),
        }
    }

    fn load(&mut self, number: usize) -> io::Result<()> {
        if self.number == Some(number) {
            return Ok(());
        }
        if let Some(file) = &self.run.file {
            let count = BLOCK_ENTRIES.min(self.run.entries - number * BLOCK_ENTRIES);
            self.entries.resize(count, [0; size_of::<Entry>()]);
            let bytes = self.entries.as_flattened_mut();
            file.read_exact_at(bytes, number as u64 * BLOCK_BYTES as u64)?;
            if self.run.checksums.get(number) != Some(&crc32c::crc32c(bytes)) {
                return Err(io::Error::other("checksum mismatch"));
            }
        } else {
            self.entries.clone_from(&self.run.unwritten);
        }
        self.number = Some(number);
        Ok(())
    }

    fn find(&mut self, key: KeyHash) -> io::Result<Option<&Entry>> {
        let next = self.run.fences.partition_point(|first| *first <= key);
        let Some(number) = next.checked_sub(1) else {
            return Ok(None);
        };
        self.load(number)?;
        let index = self.entries.binary_search_by_key(&key, key_of).ok();
        Ok(index.and_then(|index| self.entries.get(index)))
    }
}

/// Reads a run in key order.
struct Scan<'a> {
    block: Block<'a>,
    position: usize,
}

impl<'a> Scan<'a> {
    fn new(run: &'a Run) -> io::Result<Self> {
        let mut block = Block::new(run);
        block.load(0)?;
        Ok(Self { block, position: 0 })
    }

    fn peek(&self) -> Option<&Entry> {
        self.block.entries.get(self.position % BLOCK_ENTRIES)
    }

    fn advance(&mut self) -> io::Result<()> {
        self.position += 1;
        if self.position == self.block.run.entries {
            self.block.entries.clear();
            return Ok(());
        }
        self.block.load(self.position / BLOCK_ENTRIES)
    }
}
