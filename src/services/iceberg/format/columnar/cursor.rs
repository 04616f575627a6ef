//! Decodes a column chunk a few rows at a time, and converts its values to the table's current type.

use std::cell::Cell;
use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use parquet::basic::{ConvertedType, LogicalType, TimeUnit, Type as Physical};
use parquet::column::reader::{ColumnReader, get_column_reader};
use parquet::data_type::{ByteArray, FixedLenByteArray, Int96};
use parquet::errors::Result as ParquetResult;
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::file::serialized_reader::SerializedPageReader;
use parquet::schema::types::ColumnDescriptor;

use crate::columnar::Result;
use crate::columnar::schema::from_big_endian;
use crate::{FormatError, Type, Value};

/// After this many consecutive reads without a value, a chunk is considered truncated.
const MAX_EMPTY_PAGES: usize = 100;

pub(crate) fn unreadable(cause: &dyn Display) -> FormatError {
    FormatError(format!("damaged or unsupported Parquet file: {cause}"))
}

/// Runs a decoder of the `parquet` crate, which can panic on damaged input. The decoder is unusable after an error.
pub(crate) fn decode<T>(run: impl FnOnce() -> ParquetResult<T>) -> Result<T> {
    match catch_unwind(AssertUnwindSafe(run)) {
        Ok(result) => result.map_err(|error| unreadable(&error)),
        Err(_) => Err(unreadable(&"invalid encoding")),
    }
}

#[derive(Clone, Copy)]
pub(crate) enum Conversion {
    Unchanged,
    Widen,
    Unsigned,
    Decimal,
    Text,
    FromMillis,
    FromNanos,
}

impl Conversion {
    /// `None` if the column cannot be read as this type.
    pub fn between(column: &ColumnDescriptor, kind: &Type) -> Option<Self> {
        use Physical::{
            BOOLEAN, BYTE_ARRAY, DOUBLE, FIXED_LEN_BYTE_ARRAY, FLOAT, INT32, INT64, INT96,
        };
        let converted = column.converted_type();
        let is_nanos = matches!(column.logical_type_ref(), Some(LogicalType::Time(time) | LogicalType::Timestamp(time)) if time.unit == TimeUnit::NANOS);
        let length = column.type_length() as u32;
        Some(match (kind, column.physical_type(), converted) {
            (Type::Decimal { precision, scale }, _, ConvertedType::DECIMAL)
                if column.type_scale() as u32 == *scale
                    && column.type_precision() as u32 <= *precision =>
            {
                Self::Decimal
            }
            (Type::Long, INT32, ConvertedType::UINT_32) => Self::Unsigned,
            (_, _, ConvertedType::DECIMAL | ConvertedType::UINT_32 | ConvertedType::UINT_64) => {
                return None;
            }
            (Type::Time, _, ConvertedType::TIME_MILLIS)
            | (Type::Timestamp | Type::Timestamptz, _, ConvertedType::TIMESTAMP_MILLIS) => {
                Self::FromMillis
            }
            (Type::Time | Type::Timestamp | Type::Timestamptz, INT64, _) if is_nanos => {
                Self::FromNanos
            }
            (Type::Long, INT32, _) | (Type::Double, FLOAT, _) => Self::Widen,
            (Type::String, BYTE_ARRAY, _) => Self::Text,
            (Type::Uuid, FIXED_LEN_BYTE_ARRAY, _) if length == 16 => Self::Unchanged,
            (Type::Fixed(fixed), FIXED_LEN_BYTE_ARRAY, _) if length == *fixed => Self::Unchanged,
            (Type::Boolean, BOOLEAN, _)
            | (Type::Int | Type::Date, INT32, _)
            | (Type::Long | Type::Time, INT64, _)
            | (Type::Timestamp | Type::Timestamptz, INT64 | INT96, _)
            | (Type::Float, FLOAT, _)
            | (Type::Double, DOUBLE, _)
            | (Type::Binary, BYTE_ARRAY | FIXED_LEN_BYTE_ARRAY, _) => Self::Unchanged,
            _ => return None,
        })
    }

    fn apply(self, value: Value<'_>) -> Option<Value<'_>> {
        Some(match (self, &value) {
            (Self::Unchanged, _) => value,
            (Self::Text, Value::Bytes(bytes)) if str::from_utf8(bytes).is_ok() => value,
            (Self::Widen, &Value::Int(number)) => Value::Long(number.into()),
            (Self::Widen, &Value::Float(number)) => Value::Double(number.into()),
            (Self::Unsigned, &Value::Int(number)) => Value::Long((number as u32).into()),
            (Self::Decimal, &Value::Int(number)) => Value::Decimal(number.into()),
            (Self::Decimal, &Value::Long(number)) => Value::Decimal(number.into()),
            (Self::Decimal, Value::Bytes(bytes)) if bytes.len() <= 16 => {
                Value::Decimal(from_big_endian(bytes))
            }
            (Self::FromMillis, &Value::Int(time)) => Value::Long(i64::from(time) * 1000),
            (Self::FromMillis, Value::Long(time)) => Value::Long(time.checked_mul(1000)?),
            (Self::FromNanos, Value::Long(time)) => Value::Long(time.div_euclid(1000)),
            _ => return None,
        })
    }
}

/// Only the vector of the column's physical type is used.
#[derive(Default)]
struct Decoded {
    booleans: Vec<bool>,
    ints: Vec<i32>,
    longs: Vec<i64>,
    timestamps: Vec<Int96>,
    floats: Vec<f32>,
    doubles: Vec<f64>,
    binaries: Vec<ByteArray>,
    fixed: Vec<FixedLenByteArray>,
}

/// The positions are cells, because a row borrows values while the cursor advances.
pub(crate) struct Cursor {
    reader: ColumnReader,
    decoded: Decoded,
    definitions: Vec<i16>,
    repetitions: Vec<i16>,
    next_level: Cell<usize>,
    next_value: Cell<usize>,
    /// According to the footer. A damaged page header could otherwise shorten a list unnoticed.
    pub undecoded_levels: i128,
}

impl Cursor {
    pub fn new(chunk: &ColumnChunkMetaData, data: Bytes, rows: usize) -> Result<Self> {
        let reader = decode(|| {
            let relocated = ColumnChunkMetaData::builder(chunk.column_descr_ptr())
                .set_compression_codec(chunk.compression_codec())
                .set_num_values(chunk.num_values())
                .set_data_page_offset(0)
                .set_total_compressed_size(chunk.compressed_size())
                .set_total_uncompressed_size(chunk.uncompressed_size())
                .build()?;
            let pages = SerializedPageReader::new(Arc::new(data), &relocated, rows, None)?;
            Ok(get_column_reader(chunk.column_descr_ptr(), Box::new(pages)))
        })?;
        Ok(Self {
            reader,
            decoded: Decoded::default(),
            definitions: Vec::new(),
            repetitions: Vec::new(),
            next_level: Cell::new(0),
            next_value: Cell::new(0),
            undecoded_levels: chunk.num_values().into(),
        })
    }

    /// Replaces the decoded rows with up to `rows` more, and returns their approximate size in bytes.
    pub fn fill(&mut self, mut rows: usize) -> Result<usize> {
        self.definitions.clear();
        self.repetitions.clear();
        self.next_level.set(0);
        self.next_value.set(0);
        // The decoder stops at an empty page as it does at the end. Arrow's C++ library writes such pages.
        let mut empty_pages = 0;
        while rows > 0 && self.undecoded_levels > 0 && empty_pages < MAX_EMPTY_PAGES {
            let start = self.definitions.len();
            let (records, _, levels) = decode(|| self.read(rows))?;
            // A required column stores no levels.
            self.definitions.resize(start + levels, 0);
            self.undecoded_levels -= levels as i128;
            rows = rows.saturating_sub(records);
            empty_pages = if levels == 0 { empty_pages + 1 } else { 0 };
        }
        let fixed = self.decoded.fixed.iter().map(|fixed| &**fixed);
        let arrays = self.decoded.binaries.iter().chain(fixed);
        // `len` panics if a decoder has left an array unset.
        decode(|| Ok(8 * self.definitions.len() + arrays.map(ByteArray::len).sum::<usize>()))
    }

    /// Returns the numbers of rows, values and levels that it has added.
    fn read(&mut self, rows: usize) -> ParquetResult<(usize, usize, usize)> {
        let (definitions, repetitions) = (&mut self.definitions, &mut self.repetitions);
        macro_rules! read {
            ($reader:ident, $values:ident) => {{
                let values = &mut self.decoded.$values;
                if definitions.is_empty() {
                    values.clear();
                }
                $reader.read_records(rows, Some(definitions), Some(repetitions), values)
            }};
        }
        match &mut self.reader {
            ColumnReader::BoolColumnReader(reader) => read!(reader, booleans),
            ColumnReader::Int32ColumnReader(reader) => read!(reader, ints),
            ColumnReader::Int64ColumnReader(reader) => read!(reader, longs),
            ColumnReader::Int96ColumnReader(reader) => read!(reader, timestamps),
            ColumnReader::FloatColumnReader(reader) => read!(reader, floats),
            ColumnReader::DoubleColumnReader(reader) => read!(reader, doubles),
            ColumnReader::ByteArrayColumnReader(reader) => read!(reader, binaries),
            ColumnReader::FixedLenByteArrayColumnReader(reader) => read!(reader, fixed),
        }
    }

    /// `None` after the decoded rows.
    pub fn definition(&self) -> Option<i16> {
        self.definitions.get(self.next_level.get()).copied()
    }

    pub fn repetition(&self) -> i16 {
        self.repetitions
            .get(self.next_level.get())
            .copied()
            .unwrap_or(0)
    }

    pub fn skip_level(&self) {
        self.next_level.update(|level| level + 1);
    }

    pub fn take(&self, conversion: Conversion) -> Option<Value<'_>> {
        self.skip_level();
        let index = self.next_value.replace(self.next_value.get() + 1);
        let decoded = &self.decoded;
        conversion.apply(match self.reader {
            ColumnReader::BoolColumnReader(_) => Value::Boolean(*decoded.booleans.get(index)?),
            ColumnReader::Int32ColumnReader(_) => Value::Int(*decoded.ints.get(index)?),
            ColumnReader::Int64ColumnReader(_) => Value::Long(*decoded.longs.get(index)?),
            ColumnReader::Int96ColumnReader(_) => {
                Value::Long(decoded.timestamps.get(index)?.to_micros())
            }
            ColumnReader::FloatColumnReader(_) => Value::Float(*decoded.floats.get(index)?),
            ColumnReader::DoubleColumnReader(_) => Value::Double(*decoded.doubles.get(index)?),
            ColumnReader::ByteArrayColumnReader(_) => {
                Value::Bytes(decoded.binaries.get(index)?.data().into())
            }
            ColumnReader::FixedLenByteArrayColumnReader(_) => {
                Value::Bytes(decoded.fixed.get(index)?.data().into())
            }
        })
    }
}
