//! Code shared by the offset and time indexes: fixed-size ascending entries, in memory or in a file.
//!
//! The page cache is the cache of all indexes, so the heap does not grow with the data. A closed segment's entries are searched in the file. The
//! active segment keeps its newest entries in memory, and divides those in the file into at most `MAX_PAGES` pages. A lookup reads and verifies one
//! page. If the page is damaged, the lookup uses the page's first entry, which is in memory, and the caller scans more batches.
//!
//! The active segment's files are synced only for a resume point, and recovery rebuilds the rest. Trailing zeros, from Kafka's preallocation, are ignored.

use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Buf, BufMut};

use crate::integrity::blocks::FileChecksum;
use crate::integrity::manifest::{get_list, get_option, put_list, put_option};
use dohle_base::disk::log_dir_storage::is_damage;
use dohle_base::disk::storage::{File, read_exact_at};

/// The number of entries that are collected in memory and written together.
const TAIL_ENTRIES: usize = if cfg!(test) { 3 } else { 64 };
/// Adjacent pages are merged above this number. A lookup in a full segment of the default size then reads at most 64 KiB of the offset index.
const MAX_PAGES: usize = if cfg!(test) { 4 } else { 64 };
const ENTRIES_PER_READ: u64 = 4096;

/// Opens the index file, if a lookup needs it. `None` means that the file does not exist.
pub(crate) type OpenIndex<'a> = &'a dyn Fn() -> io::Result<Option<Arc<dyn File>>>;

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

/// Consecutive entries in the file.
#[derive(Debug, Clone, Copy)]
struct Page<E> {
    first: E,
    /// The number of entries from the start of the file to the end of this page, and their CRC-32C.
    end: u32,
    crc: u32,
}

/// The end of an index file.
#[derive(Debug)]
pub(crate) struct NewEntries {
    position: u64,
    bytes: Vec<u8>,
}

impl NewEntries {
    /// Also truncates the file after the last entry.
    pub(crate) fn write(&self, file: &dyn File) -> io::Result<()> {
        if !self.bytes.is_empty() {
            file.write_at(&mut [IoSlice::new(&self.bytes)], self.position)?;
        }
        let len = self.position + self.bytes.len() as u64;
        if file.len()? != len {
            file.truncate(len)?;
        }
        Ok(())
    }
}

/// An index of the active segment.
#[derive(Debug)]
pub(crate) struct IndexFile<E> {
    pages: Vec<Page<E>>,
    /// The entries after the last page.
    tail: Vec<E>,
    last: Option<E>,
    has_damaged_page: AtomicBool,
}

impl<E> Default for IndexFile<E> {
    fn default() -> Self {
        Self {
            pages: Vec::new(),
            tail: Vec::new(),
            last: None,
            has_damaged_page: AtomicBool::new(false),
        }
    }
}

impl<E: IndexEntry> IndexFile<E> {
    /// Reads a whole file. Fails if the entries are out of order, as after a torn write.
    pub(crate) fn load(file: &dyn File) -> io::Result<Self> {
        let (mut index, count) = (Self::default(), file.len()? / E::BYTES);
        while (index.len() as u64) < count {
            let done = index.len() as u64;
            let mut bytes = vec![0; ((count - done).min(ENTRIES_PER_READ) * E::BYTES) as usize];
            read_exact_at(file, &mut bytes, done * E::BYTES)?;
            let mut used = 0;
            for bytes in bytes
                .chunks_exact(E::BYTES as usize)
                .take_while(|bytes| !is_zero(bytes))
            {
                let entry = E::from_bytes(bytes);
                if index
                    .last
                    .replace(entry)
                    .is_some_and(|last| !entry.may_follow(&last))
                {
                    return Err(io::Error::new(
                        io::ErrorKind::InvalidData,
                        format!("the entries of the {} are not in ascending order", E::NAME),
                    ));
                }
                used += bytes.len();
            }
            index.add_stored(bytes.split_at(used).0);
            if used < bytes.len() {
                break;
            }
        }
        Ok(index)
    }

    pub(crate) fn push(&mut self, entry: E) {
        if self.last.is_none_or(|last| entry.advances_past(&last)) {
            self.tail.push(entry);
            self.last = Some(entry);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.before(self.pages.len()).0 as usize + self.tail.len()
    }

    pub(crate) fn last(&self) -> Option<E> {
        self.last
    }

    /// Whether the entries in memory fill this many pages.
    pub(crate) fn has_full_pages(&self, pages: usize) -> bool {
        self.tail.len() >= pages * TAIL_ENTRIES
    }

    pub(crate) fn has_damaged_page(&self) -> bool {
        self.has_damaged_page.load(Ordering::Relaxed)
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.pages.capacity() * size_of::<Page<E>>() + self.tail.capacity() * size_of::<E>()
    }

    /// The number and the CRC of the entries before a page.
    fn before(&self, page: usize) -> (u32, u32) {
        let previous = page.checked_sub(1).and_then(|at| self.pages.get(at));
        previous.map_or((0, 0), |page| (page.end, page.crc))
    }

    /// Adds entries that are in the file to the pages.
    fn add_stored(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(TAIL_ENTRIES * E::BYTES as usize) {
            let (start, crc) = self.before(self.pages.len());
            let (end, crc) = (
                start + (chunk.len() as u64 / E::BYTES) as u32,
                crc32c::crc32c_append(crc, chunk),
            );
            let filled = start - self.before(self.pages.len().saturating_sub(1)).0;
            let page_entries = self.before(1).0.max(TAIL_ENTRIES as u32);
            if let Some(last) = self.pages.last_mut().filter(|_| filled < page_entries) {
                (last.end, last.crc) = (end, crc);
                continue;
            }
            if self.pages.len() == MAX_PAGES {
                let pairs = self.pages.as_chunks().0.iter();
                self.pages = pairs
                    .map(|[low, high]| Page {
                        first: low.first,
                        ..*high
                    })
                    .collect();
            }
            let first = E::from_bytes(chunk.split_at(E::BYTES as usize).0);
            self.pages.push(Page { first, end, crc });
        }
    }

    /// Returns `None` if the page is damaged.
    fn read_page(&self, at: usize, open: OpenIndex<'_>) -> io::Result<Option<Vec<u8>>> {
        let ((start, seed), (end, crc)) = (self.before(at), self.before(at + 1));
        let mut bytes = vec![0; (end - start) as usize * E::BYTES as usize];
        let position = u64::from(start) * E::BYTES;
        match open()?.map(|file| read_exact_at(&*file, &mut bytes, position)) {
            Some(Ok(())) if crc32c::crc32c_append(seed, &bytes) == crc => Ok(Some(bytes)),
            Some(Err(error)) if !is_damage(&error) => Err(error),
            _ => {
                self.has_damaged_page.store(true, Ordering::Relaxed);
                Ok(None)
            }
        }
    }

    /// The entries on either side of the point where `holds` becomes false. If that point is in a damaged page, both are the page's first entry.
    fn split(
        &self,
        open: OpenIndex<'_>,
        holds: impl Fn(&E) -> bool,
    ) -> io::Result<(Option<E>, Option<E>)> {
        if self.last.as_ref().is_none_or(&holds) {
            return Ok((self.last, None));
        }
        if let Some(at) = self.tail.partition_point(&holds).checked_sub(1) {
            return Ok((self.tail.get(at).copied(), self.tail.get(at + 1).copied()));
        }
        let first_of = |at: usize| self.pages.get(at).map(|page| page.first);
        let after = self.pages.partition_point(|page| holds(&page.first));
        let following = first_of(after).or(self.tail.first().copied());
        let Some(at) = after.checked_sub(1) else {
            return Ok((None, following));
        };
        let Some(page) = self.read_page(at, open)? else {
            return Ok((first_of(at), first_of(at)));
        };
        let entry = |at: u64| {
            Ok(page
                .chunks_exact(E::BYTES as usize)
                .nth(at as usize)
                .map(E::from_bytes))
        };
        let (last, next) = search(page.len() as u64 / E::BYTES, entry, holds)?;
        Ok((last, next.or(following)))
    }

    /// The last entry that satisfies `holds`, which must be true for a prefix of the entries. Damage yields an earlier entry.
    pub(crate) fn last_where(
        &self,
        open: OpenIndex<'_>,
        holds: impl Fn(&E) -> bool,
    ) -> io::Result<Option<E>> {
        Ok(self.split(open, holds)?.0)
    }

    /// The first entry that does not satisfy `holds`, which must be true for a prefix of the entries. Damage yields an earlier entry.
    pub(crate) fn first_where_not(
        &self,
        open: OpenIndex<'_>,
        holds: impl Fn(&E) -> bool,
    ) -> io::Result<Option<E>> {
        Ok(self.split(open, holds)?.1)
    }

    /// Drops entries at or beyond an offset. Returns false if a page is damaged, in which case the index must be rebuilt.
    pub(crate) fn truncate(
        &mut self,
        open: OpenIndex<'_>,
        relative_offset: u32,
    ) -> io::Result<bool> {
        let is_kept = |entry: &E| entry.relative_offset() < relative_offset;
        if self.last.as_ref().is_none_or(is_kept) {
            return Ok(true);
        }
        if !self.tail.first().is_some_and(is_kept) {
            let at = self
                .pages
                .partition_point(|page| is_kept(&page.first))
                .checked_sub(1);
            if let Some(at) = at {
                let Some(page) = self.read_page(at, open)? else {
                    return Ok(false);
                };
                self.tail = page
                    .chunks_exact(E::BYTES as usize)
                    .map(E::from_bytes)
                    .collect();
            }
            self.pages.truncate(at.unwrap_or(0));
        }
        self.tail.retain(is_kept);
        self.last = self.tail.last().copied();
        Ok(true)
    }

    /// The checksum of the entries that have been written.
    pub(crate) fn checksum(&self) -> FileChecksum {
        let (entries, crc) = self.before(self.pages.len());
        FileChecksum {
            len: u64::from(entries) * E::BYTES,
            crc,
        }
    }

    /// The entries that are only in memory.
    pub(crate) fn new_entries(&self) -> NewEntries {
        let mut bytes = Vec::with_capacity(self.tail.len() * E::BYTES as usize);
        self.tail
            .iter()
            .for_each(|entry| entry.put_bytes(&mut bytes));
        let position = self.checksum().len;
        NewEntries { position, bytes }
    }

    /// Records that the file has the result of `new_entries`.
    pub(crate) fn on_written(&mut self, entries: &NewEntries) {
        assert_eq!(
            (entries.position, entries.bytes.len()),
            (self.checksum().len, self.tail.len() * E::BYTES as usize),
            "the {} changed while it was being written",
            E::NAME
        );
        self.add_stored(&entries.bytes);
        self.tail.clear();
        self.tail.shrink_to(TAIL_ENTRIES);
    }

    #[cfg(any(test, fuzzing, feature = "test-hooks"))]
    pub(crate) fn write(&mut self, file: &dyn File) -> io::Result<()> {
        let entries = self.new_entries();
        entries.write(file).map(|()| self.on_written(&entries))
    }

    /// Encodes the state in memory, for the shutdown summary.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_list(out, &self.pages, |out, page| {
            page.first.put_bytes(out);
            out.put_u32(page.end);
            out.put_u32(page.crc);
        });
        put_list(out, &self.tail, |out, entry| entry.put_bytes(out));
        put_option(out, &self.last, |out, entry| entry.put_bytes(out));
    }

    pub(crate) fn decode(input: &mut &[u8]) -> Option<Self> {
        let entry = |input: &mut &[u8]| input.split_off(..E::BYTES as usize).map(E::from_bytes);
        let pages = get_list(input, |input| {
            Some(Page {
                first: entry(input)?,
                end: input.try_get_u32().ok()?,
                crc: input.try_get_u32().ok()?,
            })
        })?;
        Some(Self {
            pages,
            tail: get_list(input, entry)?,
            last: get_option(input, entry)?,
            ..Self::default()
        })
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
    let mut bytes = vec![0; E::BYTES as usize];
    let entry = |at| {
        read_exact_at(file, &mut bytes, at * E::BYTES)?;
        // Zeros after the first entry are a preallocated tail.
        Ok((at == 0 || !is_zero(&bytes)).then(|| E::from_bytes(&bytes)))
    };
    search(file.len()? / E::BYTES, entry, holds)
}

/// A binary search over `count` slots, of which the last ones may be unused.
fn search<E>(
    count: u64,
    mut entry: impl FnMut(u64) -> io::Result<Option<E>>,
    holds: impl Fn(&E) -> bool,
) -> io::Result<(Option<E>, Option<E>)> {
    let (mut low, mut high, mut last, mut next) = (0, count, None, None);
    while low < high {
        let middle = low + (high - low) / 2;
        match entry(middle)? {
            Some(found) if holds(&found) => (last, low) = (Some(found), middle + 1),
            found => (next, high) = (found, middle),
        }
    }
    Ok((last, next))
}

fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

#[cfg(test)]
mod tests;
