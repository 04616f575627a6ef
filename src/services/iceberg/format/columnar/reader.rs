//! Reads a Parquet file under the table's current schema. The caller fetches the footer, and then the byte ranges of each row group.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use dohle_base::cold::ColdSort;
use parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaData, ParquetMetaDataReader};

use crate::columnar::assembly::{self, MAX_ADDED_NULLS, Node};
use crate::columnar::cursor::{Cursor, decode, unreadable};
use crate::columnar::{MAGIC, Result, TRAILER_BYTES};
use crate::{FormatError, Schema, Value};

const MAX_FOOTER_BYTES: usize = 128 << 20;
const BATCH_ROWS: usize = 1000;
const BATCH_BYTES: usize = 1 << 20;
/// The size of rows is unknown until they are decoded, so a batch is decoded in steps.
const MAX_STEP_ROWS: usize = 40;

/// How many of a file's last bytes [`Reader::new`] needs. `tail` holds at least the last 8.
pub fn footer_bytes(tail: &[u8]) -> Result<usize> {
    let length = tail.strip_suffix(MAGIC).and_then(|tail| tail.last_chunk());
    match length.map(|length| u32::from_le_bytes(*length) as usize) {
        Some(length @ ..=MAX_FOOTER_BYTES) => Ok(length + TRAILER_BYTES),
        Some(_) => Err(unreadable(&"the footer is too large")),
        None => Err(unreadable(&"the file does not end with PAR1")),
    }
}

pub struct Reader {
    metadata: ParquetMetaData,
    fields: Arc<[Node]>,
    columns: Vec<usize>,
}

impl Reader {
    pub fn new(tail: Bytes, projection: &Schema) -> Result<Self> {
        let start = tail
            .len()
            .checked_sub(footer_bytes(&tail)?)
            .ok_or_else(|| unreadable(&"the footer is truncated"))?;
        let footer = tail.slice(start..tail.len() - TRAILER_BYTES);
        let metadata = decode(|| ParquetMetaDataReader::decode_metadata(&footer))?;
        let schema = metadata.file_metadata().schema_descr();
        let mut rows = 0;
        for group in metadata.row_groups() {
            let is_negative = |chunk: &ColumnChunkMetaData| {
                chunk.data_page_offset() < 0 || chunk.compressed_size() < 0
            };
            if group.num_rows() < 0
                || group.num_columns() != schema.num_columns()
                || group.columns().iter().any(is_negative)
            {
                return Err(unreadable(&"a row group has invalid metadata"));
            }
            rows += i128::from(group.num_rows());
        }
        if rows != i128::from(metadata.file_metadata().num_rows()) {
            return Err(unreadable(&"the row counts in the footer are inconsistent"));
        }
        let (fields, columns) = assembly::plan(schema, projection)?;
        Ok(Self {
            metadata,
            fields: fields.into(),
            columns,
        })
    }

    pub fn row_groups(&self) -> usize {
        self.metadata.num_row_groups()
    }

    fn chunks(&self, group: usize) -> impl Iterator<Item = &ColumnChunkMetaData> {
        let group = self
            .metadata
            .row_groups()
            .get(group)
            .filter(|group| group.num_rows() > 0);
        self.columns
            .iter()
            .filter_map(move |column| group?.columns().get(*column))
    }

    /// The parts of the file that `open` needs, in order. In a damaged file, they can exceed the file's size.
    pub fn ranges(&self, group: usize) -> Vec<Range<u64>> {
        let mut ranges: Vec<_> = self.chunks(group).map(range_of).collect();
        ranges.cold_sort_by_key(|range| range.start);
        ranges.dedup_by(|next, previous| {
            let is_adjacent = next.start <= previous.end;
            if is_adjacent {
                previous.end = previous.end.max(next.end);
            }
            is_adjacent
        });
        ranges
    }

    /// `data` has the bytes of each of the group's `ranges`.
    pub fn open(&self, group: usize, data: Vec<Bytes>) -> Result<Rows> {
        let metadata = self
            .metadata
            .row_groups()
            .get(group)
            .ok_or_else(|| unreadable(&format_args!("row group {group} is missing")))?;
        let rows = metadata.num_rows() as usize;
        let ranges = self.ranges(group);
        let slice = |chunk: Range<u64>| {
            let index = ranges.partition_point(|range| range.end < chunk.end);
            let (base, data) = (ranges.get(index)?.start, data.get(index)?);
            let part = data.get((chunk.start - base) as usize..(chunk.end - base) as usize)?;
            Some(data.slice_ref(part))
        };
        let mut cursors = Vec::with_capacity(self.columns.len());
        let mut size_bytes = 0_usize;
        for chunk in self.chunks(group) {
            let data =
                slice(range_of(chunk)).ok_or_else(|| unreadable(&"a column chunk is truncated"))?;
            cursors.push(Cursor::new(chunk, data, rows)?);
            size_bytes = size_bytes.saturating_add(chunk.uncompressed_size() as usize);
        }
        let row_bytes = (size_bytes / rows.max(1)).max(1);
        Ok(Rows {
            fields: self.fields.clone(),
            cursors,
            remaining: rows,
            step_rows: (BATCH_BYTES / row_bytes).clamp(1, MAX_STEP_ROWS),
            state: Ok(()),
        })
    }
}

fn range_of(chunk: &ColumnChunkMetaData) -> Range<u64> {
    // Some writers store 0 for a missing dictionary.
    let data = chunk.data_page_offset();
    let dictionary = chunk
        .dictionary_page_offset()
        .filter(|offset| (1..data).contains(offset));
    let start = dictionary.unwrap_or(data) as u64;
    start..start + chunk.compressed_size() as u64
}

/// The remaining rows of a row group.
pub struct Rows {
    fields: Arc<[Node]>,
    cursors: Vec<Cursor>,
    remaining: usize,
    step_rows: usize,
    state: Result<()>,
}

impl Rows {
    /// Visits up to about 1,000 rows or 1 MiB. Returns false, without visiting any, at the end. An error is permanent.
    pub fn next_batch(&mut self, see: &mut dyn FnMut(&[Value<'_>])) -> Result<bool> {
        self.state.clone()?;
        let (mut rows, mut bytes) = (0, 0);
        while self.remaining > 0 && rows < BATCH_ROWS && bytes < BATCH_BYTES {
            let step = self.step_rows.min(self.remaining);
            bytes += self
                .visit(step, see)
                .inspect_err(|error| self.state = Err(error.clone()))?;
            rows += step;
        }
        Ok(rows > 0)
    }

    fn visit(&mut self, rows: usize, see: &mut dyn FnMut(&[Value<'_>])) -> Result<usize> {
        self.remaining -= rows;
        let mut bytes = 0;
        for cursor in &mut self.cursors {
            // The last step requests an extra row, to detect a column that is too long.
            bytes += cursor.fill(rows + usize::from(self.remaining == 0))?;
            if self.remaining == 0 && cursor.undecoded_levels != 0 {
                return Err(unreadable(&"a column's length differs from the footer"));
            }
        }
        let mut row = Vec::with_capacity(self.fields.len());
        for _ in 0..rows {
            row.clear();
            let mut added_nulls = 0;
            for field in self.fields.iter() {
                let value = field.read(&self.cursors, &mut added_nulls);
                if added_nulls > MAX_ADDED_NULLS {
                    return Err(FormatError(
                        "a row is too large with the columns that were added later".to_owned(),
                    ));
                }
                row.push(value.ok_or_else(|| unreadable(&"a value is invalid or missing"))?);
            }
            see(&row);
        }
        if self
            .cursors
            .iter()
            .any(|cursor| cursor.definition().is_some())
        {
            return Err(unreadable(&"a column has too many values"));
        }
        Ok(bytes)
    }
}
