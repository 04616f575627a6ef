//! Shreds rows into columns, and builds a Parquet file in memory.

use std::ops::Range;

use bytes::Bytes;
use parquet::errors::{ParquetError, Result as ParquetResult};
use parquet::file::metadata::{
    FileMetaData, ParquetMetaData, ParquetMetaDataWriter, RowGroupMetaData,
};
use parquet::schema::types::SchemaDescPtr;

use crate::columnar::buffer::{Buffer, Levels};
use crate::columnar::pages::ChunkEncoder;
use crate::columnar::statistics::ColumnStatistics;
use crate::columnar::{MAGIC, Result, TRAILER_BYTES, schema};
use crate::{Field, FormatError, Metrics, Schema, Type, Value};

/// Limits the size of manifests. Iceberg's Java library has the same default.
const MAX_METRICS_COLUMNS: usize = 100;
/// An estimate of the memory that describes a column, or one of its chunks.
const DESCRIPTION_BYTES: usize = 768;
/// Parquet's Java library ignores the statistics of strings unless it can parse this.
const CREATED_BY: &str = concat!(
    "dohle version ",
    env!("CARGO_PKG_VERSION"),
    " (build release)"
);

pub struct Writer {
    schema: SchemaDescPtr,
    fields: Vec<Node>,
    buffers: Vec<Buffer>,
    statistics: Vec<ColumnStatistics>,
    row_group_bytes: usize,
    rows: u64,
    buffered_rows: i64,
    allocated_bytes: usize,
    groups: Vec<RowGroupMetaData>,
    output: Vec<u8>,
    /// A failed row group has lost rows, so the file cannot be finished.
    state: Result<()>,
}

impl Writer {
    /// `row_group_bytes` is the size of a row group before compression.
    pub fn new(schema: &Schema, row_group_bytes: usize) -> Result<Self> {
        let descriptor = schema::to_parquet(schema).map_err(unwritable)?;
        let mut statistics = Vec::with_capacity(descriptor.num_columns());
        Ok(Self {
            fields: schema
                .fields
                .iter()
                .map(|field| Node::new(field, 0, &mut statistics))
                .collect(),
            buffers: descriptor
                .columns()
                .iter()
                .cloned()
                .map(Buffer::new)
                .collect(),
            schema: descriptor,
            statistics,
            row_group_bytes,
            rows: 0,
            buffered_rows: 0,
            allocated_bytes: 0,
            groups: Vec::new(),
            output: MAGIC.to_vec(),
            state: Ok(()),
        })
    }

    /// A row that does not match the schema is an error, and leaves the writer unchanged.
    pub fn push(&mut self, row: &[Value<'_>]) -> Result<()> {
        self.state.clone()?;
        if row.len() != self.fields.len() {
            return Err(FormatError(format!(
                "the row has {} values, but the table has {} columns",
                row.len(),
                self.fields.len()
            )));
        }
        if let Some((field, _)) = self
            .fields
            .iter()
            .zip(row)
            .find(|(field, value)| !field.accepts(value))
        {
            let name = self.schema.get_column_root(field.columns.start).name();
            return Err(FormatError(format!(
                "the value does not match the type of column `{name}`"
            )));
        }
        for (field, value) in self.fields.iter().zip(row) {
            field.shred(value, Levels::default(), &mut self.buffers);
        }
        self.rows += 1;
        self.buffered_rows += 1;
        self.allocated_bytes = self.buffers.iter().map(Buffer::allocated_bytes).sum();
        if self.buffers.iter().map(Buffer::used_bytes).sum::<usize>() >= self.row_group_bytes {
            self.state = self.write_row_group().map_err(unwritable);
        }
        self.state.clone()
    }

    /// The buffers, the output and the metadata.
    pub fn memory_bytes(&self) -> usize {
        let descriptions = self.buffers.len() * (1 + self.groups.len());
        self.allocated_bytes + self.output.capacity() + descriptions * DESCRIPTION_BYTES
    }

    /// The size of the completed row groups.
    pub fn file_bytes(&self) -> usize {
        self.output.len()
    }

    pub fn finish(mut self) -> Result<(Bytes, Metrics)> {
        self.state.clone()?;
        if self.buffered_rows > 0 {
            self.write_row_group().map_err(unwritable)?;
        }
        let mut metrics = Metrics {
            record_count: self.rows as i64,
            split_offsets: self
                .groups
                .iter()
                .filter_map(RowGroupMetaData::file_offset)
                .collect(),
            ..Metrics::default()
        };
        let columns = self
            .buffers
            .iter()
            .zip(&self.statistics)
            .filter(|(buffer, _)| !buffer.is_repeated);
        for (_, statistics) in columns.take(MAX_METRICS_COLUMNS) {
            statistics.report(&mut metrics);
        }
        let file = FileMetaData::new(
            1,
            metrics.record_count,
            Some(CREATED_BY.to_owned()),
            None,
            self.schema,
            None,
        );
        let mut footer = Vec::new();
        ParquetMetaDataWriter::new(&mut footer, &ParquetMetaData::new(file, self.groups))
            .finish()
            .map_err(unwritable)?;
        declare_type_order(&mut footer, self.buffers.len());
        self.output.reserve_exact(footer.len());
        self.output.append(&mut footer);
        Ok((self.output.into(), metrics))
    }

    fn write_row_group(&mut self) -> ParquetResult<()> {
        let start = self.output.len() as i64;
        let mut encoder = ChunkEncoder::new(&mut self.output)?;
        let mut chunks = Vec::with_capacity(self.buffers.len());
        for (buffer, statistics) in self.buffers.iter_mut().zip(&mut self.statistics) {
            let mut chunk = encoder.write(buffer)?;
            if !buffer.is_repeated {
                chunk = chunk.set_statistics(statistics.add(buffer));
            }
            let chunk = chunk.build()?;
            statistics.size_bytes += chunk.compressed_size();
            chunks.push(chunk);
            *buffer = Buffer::new(buffer.column.clone());
        }
        let group = RowGroupMetaData::builder(self.schema.clone())
            .set_num_rows(std::mem::take(&mut self.buffered_rows))
            .set_file_offset(start)
            .set_total_byte_size(chunks.iter().map(|chunk| chunk.uncompressed_size()).sum())
            .set_column_metadata(chunks);
        self.groups.push(group.build()?);
        self.allocated_bytes = 0;
        self.output.shrink_to_fit();
        Ok(())
    }
}

fn unwritable(error: ParquetError) -> FormatError {
    FormatError(format!("cannot write a Parquet file: {error}"))
}

/// The `parquet` crate always declares the IEEE 754 total order for floats, which older readers do not know. Our statistics follow the
/// original order. The list of column orders is the footer's last field, before one stop byte.
fn declare_type_order(footer: &mut [u8], columns: usize) {
    const TYPE_ORDER: [u8; 3] = [0x1c, 0, 0];
    const TOTAL_ORDER: [u8; 3] = [0x2c, 0, 0];
    let (fields, _) = footer.split_at_mut(footer.len().saturating_sub(TRAILER_BYTES + 1));
    for order in fields.as_rchunks_mut().1.iter_mut().rev().take(columns) {
        if ![TYPE_ORDER, TOTAL_ORDER].contains(order) {
            return;
        }
        *order = TYPE_ORDER;
    }
}

/// A field, with the leaf columns below it.
struct Node {
    required: bool,
    /// The repetition level of a list's or map's entries after the first.
    repetition: u8,
    columns: Range<usize>,
    shape: Shape,
}

enum Shape {
    Leaf(Type),
    Struct(Vec<Node>),
    List(Box<Node>),
    Map(Box<Node>, Box<Node>),
}

impl Node {
    fn new(field: &Field, repetition: u8, leaves: &mut Vec<ColumnStatistics>) -> Self {
        let start = leaves.len();
        let repetition = repetition + u8::from(matches!(field.kind, Type::List(_) | Type::Map(..)));
        let mut child = |field: &Field| Self::new(field, repetition, leaves);
        let shape = match &field.kind {
            Type::Struct(fields) => Shape::Struct(fields.iter().map(child).collect()),
            Type::List(element) => Shape::List(child(element).into()),
            Type::Map(key, value) => Shape::Map(child(key).into(), child(value).into()),
            kind => {
                leaves.push(ColumnStatistics::new(field.id, kind.clone()));
                Shape::Leaf(kind.clone())
            }
        };
        Self {
            required: field.required,
            repetition,
            columns: start..leaves.len(),
            shape,
        }
    }

    fn accepts(&self, value: &Value<'_>) -> bool {
        match (&self.shape, value) {
            (_, Value::Null) => !self.required,
            (Shape::Leaf(kind), _) => has_type(value, kind),
            (Shape::Struct(fields), Value::Struct(values)) => {
                fields.len() == values.len()
                    && fields
                        .iter()
                        .zip(values)
                        .all(|(field, value)| field.accepts(value))
            }
            (Shape::List(element), Value::List(values)) => {
                values.iter().all(|value| element.accepts(value))
            }
            (Shape::Map(keys, values), Value::Map(entries)) => entries
                .iter()
                .all(|(key, value)| keys.accepts(key) && values.accepts(value)),
            _ => false,
        }
    }

    fn shred(&self, value: &Value<'_>, mut levels: Levels, buffers: &mut [Buffer]) {
        levels.definition += u8::from(!self.required && !matches!(value, Value::Null));
        match (&self.shape, value) {
            (Shape::Struct(fields), Value::Struct(values)) => {
                for (field, value) in fields.iter().zip(values) {
                    field.shred(value, levels, buffers);
                }
            }
            (Shape::List(element), Value::List(values)) if !values.is_empty() => {
                levels.definition += 1;
                for value in values {
                    element.shred(value, levels, buffers);
                    levels.repetition = self.repetition;
                }
            }
            (Shape::Map(keys, values), Value::Map(entries)) if !entries.is_empty() => {
                levels.definition += 1;
                for (key, value) in entries {
                    keys.shred(key, levels, buffers);
                    values.shred(value, levels, buffers);
                    levels.repetition = self.repetition;
                }
            }
            _ => {
                for buffer in buffers.get_mut(self.columns.clone()).unwrap_or_default() {
                    buffer.push(value, levels);
                }
            }
        }
    }
}

fn has_type(value: &Value<'_>, kind: &Type) -> bool {
    match (value, kind) {
        (Value::Boolean(_), Type::Boolean)
        | (Value::Int(_), Type::Int | Type::Date)
        | (Value::Long(_), Type::Long | Type::Time | Type::Timestamp | Type::Timestamptz)
        | (Value::Float(_), Type::Float)
        | (Value::Double(_), Type::Double) => true,
        (Value::Decimal(number), Type::Decimal { precision, .. }) => {
            number.unsigned_abs() < 10_u128.pow(*precision)
        }
        (Value::Bytes(bytes), Type::String | Type::Binary) => i32::try_from(bytes.len()).is_ok(),
        (Value::Bytes(bytes), Type::Uuid) => bytes.len() == 16,
        (Value::Bytes(bytes), Type::Fixed(length)) => bytes.len() == *length as usize,
        _ => false,
    }
}
