//! Writes rows to Parquet files in the store, and reads them back, with bounded memory.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;

use bytes::Bytes;

use crate::environment::{Host, RowId, Store};
use crate::error::{Result, TableError};
use crate::names::Names;
use dohle_columnar::{Reader, Rows, Writer, footer_bytes};
use dohle_iceberg::{Content, DataFile, Partition, Schema, Value};

/// The first read of a file. Small files need no other.
const TAIL_BYTES: u64 = 512 << 10;

/// The place and size of one round's new files.
#[derive(Clone)]
pub(crate) struct Destination<'a> {
    pub host: &'a dyn Host,
    pub store: &'a dyn Store,
    pub names: Names,
    pub target_file_bytes: usize,
}

impl Destination<'_> {
    /// A file is built in memory, so a small budget limits its size.
    pub(crate) fn file_bytes(&self) -> usize {
        self.target_file_bytes.min(self.host.permit_bytes() / 3)
    }
}

/// One open file per table partition. Files are numbered in the order in which they were opened.
pub(crate) struct FileWriter<'a> {
    to: Destination<'a>,
    schema: &'a Schema,
    content: Content,
    file_bytes: usize,
    max_memory_bytes: usize,
    open: BTreeMap<Partition, (u32, Writer)>,
    written: BTreeMap<u32, DataFile>,
    memory_bytes: usize,
    has_full_file: bool,
}

impl<'a> FileWriter<'a> {
    pub(crate) fn new(to: &Destination<'a>, schema: &'a Schema, content: Content) -> Self {
        Self {
            to: to.clone(),
            schema,
            content,
            file_bytes: to.file_bytes(),
            max_memory_bytes: to.host.permit_bytes() / 2,
            open: BTreeMap::new(),
            written: BTreeMap::new(),
            memory_bytes: 0,
            has_full_file: false,
        }
    }

    /// For a writer that shares its permit with another one.
    pub(crate) fn with_little_memory(mut self) -> Self {
        self.max_memory_bytes /= 4;
        self
    }

    pub(crate) fn push(&mut self, partition: Partition, row: &[Value<'_>]) -> Result<RowId> {
        let number = self.file_count() as u32;
        let (file, writer) = match self.open.entry(partition) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let writer =
                    Writer::new(self.schema, self.file_bytes.min(self.max_memory_bytes / 4))?;
                self.memory_bytes += writer.memory_bytes();
                entry.insert((number, writer))
            }
        };
        let position = writer.rows() as u32;
        self.memory_bytes -= writer.memory_bytes();
        writer.push(row)?;
        self.memory_bytes += writer.memory_bytes();
        self.has_full_file |= writer.file_bytes() >= self.file_bytes;
        Ok(RowId {
            file: *file,
            position,
        })
    }

    pub(crate) fn file_count(&self) -> usize {
        self.open.len() + self.written.len()
    }

    pub(crate) fn needs_flush(&self) -> bool {
        self.has_full_file || self.memory_bytes > self.max_memory_bytes
    }

    /// Uploads the full files, and then the largest ones until the rest fits in memory.
    pub(crate) async fn flush(&mut self) -> Result<()> {
        if !self.needs_flush() {
            return Ok(());
        }
        let mut open: Vec<_> = std::mem::take(&mut self.open).into_iter().collect();
        open.sort_by_key(|(_, (_, writer))| writer.memory_bytes());
        while let Some((partition, (number, writer))) = open.pop() {
            if writer.file_bytes() >= self.file_bytes || self.memory_bytes > self.max_memory_bytes {
                self.upload(partition, number, writer).await?;
            } else {
                self.open.insert(partition, (number, writer));
            }
        }
        self.has_full_file = false;
        Ok(())
    }

    async fn upload(&mut self, partition: Partition, number: u32, writer: Writer) -> Result<()> {
        self.memory_bytes -= writer.memory_bytes();
        let (data, metrics) = writer.finish()?;
        let (path, size) = (
            self.to.names.data(self.to.host.random(), "parquet"),
            data.len() as i64,
        );
        self.to.store.put(&path, data).await?;
        self.written.insert(
            number,
            DataFile::parquet(self.content, path, partition, size, metrics),
        );
        Ok(())
    }

    /// Returns the files in the order of their numbers.
    pub(crate) async fn finish(mut self) -> Result<Vec<DataFile>> {
        while let Some((partition, (number, writer))) = self.open.pop_first() {
            self.upload(partition, number, writer).await?;
        }
        Ok(self.written.into_values().collect())
    }
}

/// Receives a row and its position in the file.
pub(crate) type RowVisitor<'a> = dyn FnMut(u64, &[Value<'_>]) -> Result<()> + Send + 'a;

/// Reads one row group at a time.
pub(crate) struct FileReader<'a> {
    host: &'a dyn Host,
    store: &'a dyn Store,
    path: &'a str,
    tail: Bytes,
    tail_start: u64,
    reader: Reader,
    groups: Range<usize>,
    rows: Option<Rows>,
    position: u64,
}

impl<'a> FileReader<'a> {
    pub(crate) async fn open(
        host: &'a dyn Host,
        store: &'a dyn Store,
        path: &'a str,
        size_bytes: i64,
        projection: &Schema,
    ) -> Result<Self> {
        let unreadable = |error| TableError::unreadable(path, error);
        let size = size_bytes.unsigned_abs();
        let mut tail_start = size.saturating_sub(TAIL_BYTES);
        let mut tail = store.get_range(path, tail_start..size).await?;
        let needed = footer_bytes(&tail).map_err(unreadable)?;
        if needed > tail.len() {
            tail_start = size.saturating_sub(needed as u64);
            tail = store.get_range(path, tail_start..size).await?;
        }
        let reader = Reader::new(tail.clone(), projection).map_err(unreadable)?;
        Ok(Self {
            host,
            store,
            path,
            tail,
            tail_start,
            groups: 0..reader.row_groups(),
            reader,
            rows: None,
            position: 0,
        })
    }

    /// Visits the next rows. Returns false at the end of the file.
    pub(crate) async fn next_batch(&mut self, see: &mut RowVisitor<'_>) -> Result<bool> {
        let path = self.path;
        let unreadable = |error| TableError::unreadable(path, error);
        self.host.yield_now().await;
        loop {
            if let Some(rows) = &mut self.rows {
                let mut outcome = Ok(());
                let has_rows = rows.next_batch(&mut |row| {
                    if outcome.is_ok() {
                        outcome = see(self.position, row);
                    }
                    self.position += 1;
                });
                if has_rows.map_err(unreadable)? {
                    return outcome.map(|()| true);
                }
            }
            self.rows = None;
            let Some(group) = self.groups.next() else {
                return Ok(false);
            };
            let mut data = Vec::new();
            for range in self.reader.ranges(group) {
                let start = range.start.checked_sub(self.tail_start);
                let end = range.end.saturating_sub(self.tail_start);
                data.push(
                    match start.and_then(|start| self.tail.get(start as usize..end as usize)) {
                        Some(bytes) => self.tail.slice_ref(bytes),
                        None => self.store.get_range(path, range).await?,
                    },
                );
            }
            self.rows = Some(self.reader.open(group, data).map_err(unreadable)?);
        }
    }
}
