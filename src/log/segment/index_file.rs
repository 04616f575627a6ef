//! Code shared by the offset and time indexes: fixed-size ascending entries, in memory or in a file.
//!
//! The active segment's entries are in memory, and are written when the segment rolls or the log closes cleanly. After a crash they are
//! rebuilt from the log. The entries of older segments are searched in the file. Trailing zeros, from Kafka's preallocation, are ignored.

use std::io::{self, IoSlice};

use crate::integrity::blocks::FileChecksum;
use dohle_base::disk::storage::{File, read_exact_at};

pub(crate) trait IndexEntry: Copy {
    const BYTES: u64;
    /// The index's name in error messages.
    const NAME: &'static str;

    /// Decodes an entry from exactly `BYTES` bytes.
    fn from_bytes(bytes: &[u8]) -> Self;
    fn put_bytes(&self, into: &mut Vec<u8>);
    /// The offset relative to the segment's base offset.
    fn relative_offset(&self) -> u32;
    /// Whether this entry may follow `last` in a file.
    fn may_follow(&self, last: &Self) -> bool;
    /// Whether this entry adds information after `last`.
    fn advances_past(&self, last: &Self) -> bool;
}

/// The entries of the active segment.
#[derive(Debug)]
pub(crate) struct IndexFile<E> {
    entries: Vec<E>,
    /// The number of entries that are already in the file.
    written: usize,
}

impl<E> Default for IndexFile<E> {
    fn default() -> Self {
        Self {
            entries: Vec::new(),
            written: 0,
        }
    }
}

impl<E: IndexEntry> IndexFile<E> {
    /// Reads a whole file. Fails if the entries are out of order, as after a torn write.
    pub(crate) fn load(file: &dyn File) -> io::Result<Self> {
        let count = file.len()? / E::BYTES;
        let mut bytes = vec![0; usize::try_from(count * E::BYTES).unwrap_or(usize::MAX)];
        read_exact_at(file, &mut bytes, 0)?;
        let mut entries: Vec<E> = Vec::new();
        for bytes in bytes.chunks_exact(E::BYTES as usize) {
            if is_zero(bytes) {
                break;
            }
            let entry = E::from_bytes(bytes);
            if entries.last().is_some_and(|last| !entry.may_follow(last)) {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    format!("the entries of the {} are not in ascending order", E::NAME),
                ));
            }
            entries.push(entry);
        }
        Ok(Self {
            written: entries.len(),
            entries,
        })
    }

    pub(crate) fn push(&mut self, entry: E) {
        if self
            .entries
            .last()
            .is_none_or(|last| entry.advances_past(last))
        {
            self.entries.push(entry);
        }
    }

    #[cfg(test)]
    pub(crate) fn entries(&self) -> &[E] {
        &self.entries
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn last(&self) -> Option<E> {
        self.entries.last().copied()
    }

    /// The last entry that satisfies `holds`, which must be true for a prefix of the entries.
    pub(crate) fn last_where(&self, holds: impl Fn(&E) -> bool) -> Option<E> {
        let after = self.entries.partition_point(holds);
        self.entries.get(after.checked_sub(1)?).copied()
    }

    /// The first entry that does not satisfy `holds`, which must be true for a prefix of the entries.
    pub(crate) fn first_where_not(&self, holds: impl Fn(&E) -> bool) -> Option<E> {
        let at = self.entries.partition_point(holds);
        self.entries.get(at).copied()
    }

    /// Drops entries at or beyond an offset.
    pub(crate) fn truncate(&mut self, relative_offset: u32) {
        self.entries
            .retain(|entry| entry.relative_offset() < relative_offset);
        self.written = self.written.min(self.entries.len());
    }

    /// The checksum that the file has once it is up to date.
    pub(crate) fn checksum(&self) -> FileChecksum {
        let mut bytes = Vec::new();
        self.entries
            .chunks(1024)
            .fold(FileChecksum::default(), |checksum, entries| {
                bytes.clear();
                entries.iter().for_each(|entry| entry.put_bytes(&mut bytes));
                checksum.with(&bytes)
            })
    }

    /// Updates the file, and truncates it after the last entry.
    pub(crate) fn write(&mut self, file: &dyn File) -> io::Result<()> {
        let mut bytes = Vec::new();
        for entry in self.entries.get(self.written..).unwrap_or_default() {
            entry.put_bytes(&mut bytes);
        }
        if !bytes.is_empty() {
            let from = self.written as u64 * E::BYTES;
            file.write_at(&mut [IoSlice::new(&bytes)], from)?;
        }
        let len = self.entries.len() as u64 * E::BYTES;
        if file.len()? != len {
            file.truncate(len)?;
        }
        self.written = self.entries.len();
        Ok(())
    }
}

/// Like [`IndexFile::last_where`], for a closed segment.
pub(crate) fn last_in_file<E: IndexEntry>(
    file: &dyn File,
    holds: impl Fn(&E) -> bool,
) -> io::Result<Option<E>> {
    Ok(split_file(file, holds)?.0)
}

/// Like [`IndexFile::first_where_not`], for a closed segment.
pub(crate) fn first_not_in_file<E: IndexEntry>(
    file: &dyn File,
    holds: impl Fn(&E) -> bool,
) -> io::Result<Option<E>> {
    Ok(split_file(file, holds)?.1)
}

/// The entries on either side of the point where `holds` becomes false. Uses a binary search instead of reading the whole file.
fn split_file<E: IndexEntry>(
    file: &dyn File,
    holds: impl Fn(&E) -> bool,
) -> io::Result<(Option<E>, Option<E>)> {
    let (mut low, mut high) = (0, file.len()? / E::BYTES);
    let (mut last, mut next) = (None, None);
    let mut bytes = vec![0; E::BYTES as usize];
    while low < high {
        let middle = low + (high - low) / 2;
        read_exact_at(file, &mut bytes, middle * E::BYTES)?;
        let entry = E::from_bytes(&bytes);
        // Zeros after the first entry are a preallocated tail.
        let is_tail = middle > 0 && is_zero(&bytes);
        if is_tail || !holds(&entry) {
            next = (!is_tail).then_some(entry);
            high = middle;
        } else {
            last = Some(entry);
            low = middle + 1;
        }
    }
    Ok((last, next))
}

fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}
