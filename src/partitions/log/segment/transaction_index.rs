//! `.txnindex`: the transactions whose abort markers are in one segment.
//!
//! Kafka's format: 34-byte entries, each a version (0) and four 64-bit fields (see [`AbortedTxn`]), in ascending order of last offset. A
//! segment without aborts has no file. An entry is written with its marker and synced when the segment becomes inactive or the log is closed. Crash recovery
//! rebuilds the entries of the segments that it scans. The segment owns the path; the index stores only the valid length of the file.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::integrity::blocks::FileChecksum;
use crate::integrity::verify::file_checksum;
use dohle_base::disk::open_files::OpenFile;
use dohle_base::disk::storage::{File, OpenMode, Storage, read_exact_at};
use dohle_base::types::{Offset, ProducerId};

pub(crate) const ENTRY_BYTES: u64 = 34;
const VERSION: i16 = 0;

/// A segment rolls at this many entries, because recovery, repair, compaction and uploads hold a segment's whole index in memory.
pub(crate) const MAX_ENTRIES: u64 = if cfg!(test) { 500 } else { 1 << 17 };

/// The number of entries per read.
const CHUNK_ENTRIES: u64 = 120;

/// An aborted transaction in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AbortedTxn {
    pub producer_id: ProducerId,
    pub first_offset: Offset,
    /// The offset of the abort marker.
    pub last_offset: Offset,
    /// The last stable offset right after the marker was written.
    pub last_stable_offset: Offset,
}

impl AbortedTxn {
    fn to_bytes(self) -> [u8; ENTRY_BYTES as usize] {
        let mut bytes = [0; ENTRY_BYTES as usize];
        let (version, fields) = bytes.split_at_mut(2);
        version.copy_from_slice(&VERSION.to_be_bytes());
        let (fields, _) = fields.as_chunks_mut::<8>();
        let numbers = [
            self.producer_id.0,
            self.first_offset.0,
            self.last_offset.0,
            self.last_stable_offset.0,
        ];
        for (field, number) in fields.iter_mut().zip(numbers) {
            *field = number.to_be_bytes();
        }
        bytes
    }

    fn from_bytes(mut bytes: &[u8]) -> io::Result<Self> {
        use bytes::Buf;
        let version = bytes.get_i16();
        if version != VERSION {
            return Err(invalid(format!(
                "transaction index entry has unknown version {version}"
            )));
        }
        Ok(Self {
            producer_id: ProducerId(bytes.get_i64()),
            first_offset: Offset(bytes.get_i64()),
            last_offset: Offset(bytes.get_i64()),
            last_stable_offset: Offset(bytes.get_i64()),
        })
    }
}

fn invalid(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// The result of searching one segment.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct TxnIndexSearchResult {
    pub(crate) aborted: Vec<AbortedTxn>,
    /// Later segments need not be searched.
    pub(crate) complete: bool,
}

/// The write of one entry, which needs no access to the log.
#[derive(Debug)]
pub(crate) struct AbortWrite {
    file: Option<Arc<dyn File>>,
    path: PathBuf,
    position: u64,
    entry: [u8; ENTRY_BYTES as usize],
}

impl AbortWrite {
    pub(crate) fn run(mut self, storage: &dyn Storage) -> io::Result<Self> {
        let file = match self.file {
            Some(file) => file,
            None => storage.open(&self.path, OpenMode::Create)?,
        };
        // Any further bytes are left over from a discarded index or a failed append.
        if file.len()? > self.position {
            file.truncate(self.position)?;
        }
        file.write_at(&mut [IoSlice::new(&self.entry)], self.position)?;
        self.file = Some(file);
        Ok(self)
    }
}

#[derive(Debug)]
pub(crate) struct TransactionIndex {
    entries: u64,
    /// `None` while the entries are unverified, or known to be wrong.
    checksum: Option<FileChecksum>,
    file: Arc<OpenFile>,
}

impl Default for TransactionIndex {
    fn default() -> Self {
        Self {
            entries: 0,
            checksum: Some(FileChecksum::default()),
            file: Arc::default(),
        }
    }
}

/// Closes the file, so that a deleted file releases its space.
impl Drop for TransactionIndex {
    fn drop(&mut self) {
        self.file.close();
    }
}

impl TransactionIndex {
    /// The index for a file of `bytes` bytes. A partial entry at the end is ignored.
    pub(crate) fn of_len(bytes: u64) -> Self {
        Self {
            entries: bytes / ENTRY_BYTES,
            checksum: None,
            file: Arc::default(),
        }
    }

    pub(crate) fn checksum(&self) -> Option<FileChecksum> {
        self.checksum
    }

    pub(crate) fn set_checksum(&mut self, checksum: Option<FileChecksum>) {
        self.checksum = checksum;
    }

    /// The checksum of the entries in the file; `None` if the disk cannot read them.
    pub(crate) fn read_checksum(
        &self,
        storage: &dyn Storage,
        path: &Path,
    ) -> io::Result<Option<FileChecksum>> {
        match self.file(storage, path)? {
            Some(file) => file_checksum(&*file, self.entries * ENTRY_BYTES),
            None => Ok(Some(FileChecksum::default())),
        }
    }

    pub(crate) fn len(&self) -> u64 {
        self.entries
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries == 0
    }

    pub(crate) fn is_open(&self) -> bool {
        self.file.is_open()
    }

    /// Every later use reopens the file.
    pub(crate) fn close_file(&self) {
        self.file.close();
    }

    /// Returns `None` if the file does not exist and is not needed.
    pub(crate) fn file(
        &self,
        storage: &dyn Storage,
        path: &Path,
    ) -> io::Result<Option<Arc<dyn File>>> {
        if self.is_empty() {
            return Ok(None);
        }
        self.open(storage, path).map(Some)
    }

    fn open(&self, storage: &dyn Storage, path: &Path) -> io::Result<Arc<dyn File>> {
        self.file
            .get_in(storage, || storage.open(path, OpenMode::Create))
    }

    /// For a copy whose file has a temporary name. The file stays open until `close_file`, because it cannot be reopened under its final name yet.
    /// The entry is counted only after the write succeeds.
    pub(crate) fn append(
        &mut self,
        storage: &dyn Storage,
        path: &Path,
        aborted: AbortedTxn,
    ) -> io::Result<()> {
        let written = self.begin_append(path.to_owned(), aborted).run(storage)?;
        if let Some(file) = self.count_entry(written) {
            self.file.get(|| Ok(file))?;
        }
        Ok(())
    }

    /// Prepares the write of the next entry. The entry counts only after `finish_append`.
    pub(crate) fn begin_append(&self, path: PathBuf, aborted: AbortedTxn) -> AbortWrite {
        AbortWrite {
            file: self.file.if_open(),
            path,
            position: self.entries * ENTRY_BYTES,
            entry: aborted.to_bytes(),
        }
    }

    pub(crate) fn finish_append(&mut self, storage: &dyn Storage, write: AbortWrite) {
        if let Some(file) = self.count_entry(write) {
            // Cannot fail, because the file is open.
            let _ = self.file.get_in(storage, || Ok(file));
        }
    }

    /// Returns the file that has the entry.
    fn count_entry(&mut self, write: AbortWrite) -> Option<Arc<dyn File>> {
        self.entries += 1;
        self.checksum = self.checksum.map(|checksum| checksum.with(&write.entry));
        write.file
    }

    /// Empties the index durably.
    pub(crate) fn reset(&mut self, storage: &dyn Storage, path: &Path) -> io::Result<()> {
        *self = Self::default();
        match storage.open(path, OpenMode::Write) {
            Ok(file) if file.is_empty()? => Ok(()),
            Ok(file) => {
                file.truncate(0)?;
                file.sync_data()
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Durably removes the transactions whose marker is at or beyond an offset.
    pub(crate) fn truncate(
        &mut self,
        storage: &dyn Storage,
        path: &Path,
        offset: Offset,
    ) -> io::Result<()> {
        let keep = match self.file(storage, path)? {
            Some(file) => self.first_ending_at(&*file, offset)?,
            None => 0,
        };
        if keep < self.entries {
            let file = self.open(storage, path)?;
            file.truncate(keep * ENTRY_BYTES)?;
            file.sync_data()?;
            self.entries = keep;
            self.checksum = self.checksum.and(self.read_checksum(storage, path)?);
        }
        Ok(())
    }

    /// Like `collect_aborted_in`, with the index's own file.
    #[cfg(any(test, fuzzing, feature = "test-hooks"))]
    pub(crate) fn collect_aborted(
        &self,
        storage: &dyn Storage,
        path: &Path,
        fetch_offset: Offset,
        upper_bound: Offset,
    ) -> io::Result<TxnIndexSearchResult> {
        match self.file(storage, path)? {
            Some(file) => self.collect_aborted_in(&*file, fetch_offset, upper_bound),
            None => Ok(TxnIndexSearchResult::default()),
        }
    }

    /// The aborted transactions that a reader of `fetch_offset..upper_bound` needs. `file` is a view of this index's file.
    pub(crate) fn collect_aborted_in(
        &self,
        file: &dyn File,
        fetch_offset: Offset,
        upper_bound: Offset,
    ) -> io::Result<TxnIndexSearchResult> {
        let mut result = TxnIndexSearchResult::default();
        let from = self.first_ending_at(file, fetch_offset)?;
        self.walk_in(file, from, |txn| {
            if txn.first_offset < upper_bound {
                result.aborted.push(txn);
            }
            result.complete = txn.last_stable_offset >= upper_bound;
            Ok(!result.complete)
        })?;
        Ok(result)
    }

    pub(crate) fn all(&self, storage: &dyn Storage, path: &Path) -> io::Result<Vec<AbortedTxn>> {
        let mut all = Vec::new();
        self.walk(storage, path, |txn| {
            all.push(txn);
            Ok(true)
        })?;
        Ok(all)
    }

    /// Fails if the file does not match a segment with these offsets. The index must then be rebuilt.
    pub(crate) fn sanity_check(
        &self,
        storage: &dyn Storage,
        path: &Path,
        base_offset: Offset,
        end: Offset,
    ) -> io::Result<()> {
        let mut last = base_offset.plus(-1);
        self.walk(storage, path, |txn| {
            let fits = txn.last_offset > last
                && txn.last_offset < end
                && txn.first_offset <= txn.last_offset
                && txn.last_stable_offset <= txn.last_offset.plus(1);
            last = txn.last_offset;
            if fits {
                return Ok(true);
            }
            Err(invalid(format!(
                "invalid entry {txn:?} in the transaction index for offsets {base_offset} to {end}"
            )))
        })
    }

    /// The first entry whose marker is not before an offset.
    fn first_ending_at(&self, file: &dyn File, offset: Offset) -> io::Result<u64> {
        let (mut low, mut high) = (0, self.entries);
        while low < high {
            let middle = low + (high - low) / 2;
            let mut bytes = [0; ENTRY_BYTES as usize];
            read_exact_at(file, &mut bytes, middle * ENTRY_BYTES)?;
            if AbortedTxn::from_bytes(&bytes)?.last_offset < offset {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Ok(low)
    }

    /// Visits the entries until `read` stops the walk.
    fn walk(
        &self,
        storage: &dyn Storage,
        path: &Path,
        read: impl FnMut(AbortedTxn) -> io::Result<bool>,
    ) -> io::Result<()> {
        let file = self.file(storage, path)?;
        file.map_or(Ok(()), |file| self.walk_in(&*file, 0, read))
    }

    /// Like `walk`, from a given entry on.
    fn walk_in(
        &self,
        file: &dyn File,
        from: u64,
        mut read: impl FnMut(AbortedTxn) -> io::Result<bool>,
    ) -> io::Result<()> {
        let mut at = from;
        while at < self.entries {
            let count = CHUNK_ENTRIES.min(self.entries - at);
            let mut chunk = vec![0; usize::try_from(count * ENTRY_BYTES).unwrap_or(0)];
            read_exact_at(file, &mut chunk, at * ENTRY_BYTES)?;
            let (entries, _) = chunk.as_chunks::<{ ENTRY_BYTES as usize }>();
            for entry in entries {
                if !read(AbortedTxn::from_bytes(entry)?)? {
                    return Ok(());
                }
            }
            at += count;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::disk::memory::MemStorage;

    const PATH: &str = "/i";

    fn storage() -> MemStorage {
        let storage = MemStorage::default();
        storage.create_dir_all(Path::new("/")).unwrap();
        storage
    }

    fn txn(producer: i64, first: i64, last: i64, stable: i64) -> AbortedTxn {
        AbortedTxn {
            producer_id: ProducerId(producer),
            first_offset: Offset(first),
            last_offset: Offset(last),
            last_stable_offset: Offset(stable),
        }
    }

    fn index(storage: &MemStorage, txns: &[AbortedTxn]) -> TransactionIndex {
        let mut index = TransactionIndex::default();
        for txn in txns {
            index.append(storage, Path::new(PATH), *txn).unwrap();
        }
        index
    }

    fn bytes(storage: &MemStorage) -> Vec<u8> {
        let file = storage.open(Path::new(PATH), OpenMode::Read).unwrap();
        let mut bytes = vec![0; file.len().unwrap() as usize];
        read_exact_at(&*file, &mut bytes, 0).unwrap();
        bytes
    }

    #[test]
    fn the_bytes_are_kafkas() {
        let storage = storage();
        let index = index(&storage, &[txn(1, 2, 3, 4), txn(5, 6, 0x0708, 9)]);
        let mut wanted = vec![0; 2];
        for number in [1i64, 2, 3, 4] {
            wanted.extend(number.to_be_bytes());
        }
        wanted.extend([0; 2]);
        for number in [5i64, 6, 0x0708, 9] {
            wanted.extend(number.to_be_bytes());
        }
        assert_eq!(bytes(&storage), wanted);
        let all = index.all(&storage, Path::new(PATH)).unwrap();
        assert_eq!(all, [txn(1, 2, 3, 4), txn(5, 6, 0x0708, 9)]);
    }

    #[test]
    fn no_abort_needs_no_file() {
        let (storage, path) = (storage(), Path::new(PATH));
        let mut index = TransactionIndex::default();
        assert_eq!(index.all(&storage, path).unwrap(), []);
        index.truncate(&storage, path, Offset(0)).unwrap();
        index.reset(&storage, path).unwrap();
        index
            .sanity_check(&storage, path, Offset(0), Offset(0))
            .unwrap();
        let found = index
            .collect_aborted(&storage, path, Offset(0), Offset(9))
            .unwrap();
        assert_eq!(found, TxnIndexSearchResult::default());
        assert!(!storage.exists(path));
    }

    #[test]
    fn a_reader_gets_the_aborted_transactions_that_overlap_its_range() {
        let (storage, path) = (storage(), Path::new(PATH));
        // The second transaction started first and ended second to last, while the third was still open.
        let txns = [
            txn(0, 5, 10, 2),
            txn(1, 2, 20, 17),
            txn(2, 17, 25, 24),
            txn(3, 24, 40, 41),
        ];
        let index = index(&storage, &txns);
        let table: [(i64, i64, &[usize], bool); 9] = [
            (0, 100, &[0, 1, 2, 3], false),
            (0, 41, &[0, 1, 2, 3], true),
            (0, 24, &[0, 1, 2], true),
            (0, 17, &[0, 1], true),
            (0, 4, &[1], true),
            (11, 18, &[1, 2], true),
            (21, 22, &[2], true),
            (26, 41, &[3], true),
            (41, 50, &[], false),
        ];
        for (from, to, wanted, complete) in table {
            let found = index
                .collect_aborted(&storage, path, Offset(from), Offset(to))
                .unwrap();
            let wanted: Vec<_> = wanted.iter().map(|at| txns[*at]).collect();
            assert_eq!(
                (found.aborted, found.complete),
                (wanted, complete),
                "{from} {to}"
            );
        }
    }

    #[test]
    fn long_indexes_are_searched_in_pieces() {
        let (storage, path) = (storage(), Path::new(PATH));
        let txns: Vec<_> = (0..1000)
            .map(|n| txn(n, n * 10, n * 10 + 5, n * 10 + 6))
            .collect();
        let index = index(&storage, &txns);
        assert_eq!(index.all(&storage, path).unwrap(), txns);
        let found = index
            .collect_aborted(&storage, path, Offset(4006), Offset(7000))
            .unwrap();
        assert_eq!(found.aborted, txns[401..700]);
        assert!(found.complete);
    }

    #[test]
    fn what_is_cut_off_is_gone() {
        let (storage, path) = (storage(), Path::new(PATH));
        let txns = [txn(0, 5, 10, 2), txn(1, 2, 20, 17), txn(2, 17, 25, 26)];
        for (offset, left) in [(26, 3), (25, 2), (21, 2), (20, 1), (10, 0), (0, 0)] {
            let mut index = index(&storage, &txns);
            index.truncate(&storage, path, Offset(offset)).unwrap();
            assert_eq!(index.all(&storage, path).unwrap(), txns[..left], "{offset}");
            assert_eq!(bytes(&storage).len(), left * 34);
            index.append(&storage, path, txn(9, 90, 99, 100)).unwrap();
            assert_eq!(index.all(&storage, path).unwrap().len(), left + 1);
            index.reset(&storage, path).unwrap();
            assert!(index.is_empty() && bytes(&storage).is_empty());
        }
    }

    #[test]
    fn a_cut_entry_is_none_and_is_written_over() {
        let (storage, path) = (storage(), Path::new(PATH));
        index(&storage, &[txn(0, 5, 10, 2), txn(1, 2, 20, 17)]);
        storage
            .open(path, OpenMode::Write)
            .unwrap()
            .truncate(50)
            .unwrap();
        let mut index = TransactionIndex::of_len(50);
        assert_eq!(index.all(&storage, path).unwrap(), [txn(0, 5, 10, 2)]);
        index.append(&storage, path, txn(2, 3, 30, 31)).unwrap();
        let all = index.all(&storage, path).unwrap();
        assert_eq!(all, [txn(0, 5, 10, 2), txn(2, 3, 30, 31)]);
        assert_eq!(bytes(&storage).len(), 68);
    }

    #[test]
    fn garbage_is_seen() {
        let fine = [txn(0, 5, 10, 2), txn(1, 2, 20, 17)];
        let check = |txns: &[AbortedTxn], base, end| {
            let storage = storage();
            index(&storage, txns).sanity_check(&storage, Path::new(PATH), Offset(base), Offset(end))
        };
        assert!(check(&fine, 10, 21).is_ok());
        for (case, txns, base, end) in [
            ("a marker before the segment", fine, 11, 21),
            ("a marker behind the segment", fine, 10, 20),
            ("markers that fall", [fine[1], fine[0]], 0, 100),
            ("a marker twice", [fine[0], fine[0]], 0, 100),
            (
                "a stable offset beyond its marker",
                [fine[0], txn(1, 2, 20, 22)],
                0,
                100,
            ),
            (
                "an end before its beginning",
                [txn(0, 11, 10, 2), fine[1]],
                0,
                100,
            ),
        ] {
            assert!(check(&txns, base, end).is_err(), "{case}");
        }
        let (storage, path) = (storage(), Path::new(PATH));
        let index = index(&storage, &fine);
        let file = storage.open(path, OpenMode::Write).unwrap();
        file.write_at(&mut [IoSlice::new(&[1])], 34).unwrap();
        assert!(index.all(&storage, path).is_err(), "another version");
    }
}
