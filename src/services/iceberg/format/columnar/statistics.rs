//! Counts and bounds of a column: Parquet's statistics for each chunk, and Iceberg's metrics for the file.

use parquet::basic::Type as Physical;
use parquet::data_type::ByteArray;
use parquet::file::statistics::{Statistics, ValueStatistics};

use crate::columnar::buffer::Buffer;
use crate::columnar::schema::{DELETE_PATH_ID, from_big_endian};
use crate::{Datum, Metrics, Type};

/// The lengths of truncated bounds, in code points for strings and otherwise in bytes.
const FILE_BOUND_LENGTH: usize = 16;
const CHUNK_BOUND_LENGTH: usize = 64;
/// Longer than any truncated bound, so that this prefix of a value has the same bounds as the value.
const PREFIX_BYTES: usize = 4 * (CHUNK_BOUND_LENGTH + 1);

pub(crate) struct ColumnStatistics {
    id: i32,
    kind: Type,
    pub size_bytes: i64,
    values: i64,
    nulls: i64,
    nans: i64,
    /// The least and the greatest value, as they are in a [`Buffer`]. Never NaN.
    extremes: Option<(Vec<u8>, Vec<u8>)>,
}

impl ColumnStatistics {
    pub fn new(id: i32, kind: Type) -> Self {
        Self {
            id,
            kind,
            size_bytes: 0,
            values: 0,
            nulls: 0,
            nans: 0,
            extremes: None,
        }
    }

    /// Adds a chunk to the file's metrics, and returns the statistics of that chunk.
    pub fn add(&mut self, buffer: &Buffer) -> Statistics {
        let mut nulls = buffer.definitions.len() as u64;
        let mut nans = 0;
        let mut extremes = None;
        for value in buffer.values() {
            nulls -= 1;
            if self.is_nan(value) {
                nans += 1;
                continue;
            }
            let (min, max) = extremes.get_or_insert((value, value));
            if self.is_less(max, value) {
                *max = value;
            } else if self.is_less(value, min) {
                *min = value;
            }
        }
        self.values += buffer.definitions.len() as i64;
        self.nulls += nulls as i64;
        self.nans += nans;
        // A truncated value would not be valid for a type with a fixed length.
        if matches!(self.kind, Type::Fixed(length) if length as usize > CHUNK_BOUND_LENGTH) {
            extremes = None;
        }
        let extremes = extremes.map(|(min, max)| (self.prefix(min), self.prefix(max)));
        if let Some((min, max)) = extremes {
            let (old_min, old_max) = self.extremes.take().unzip();
            let old_min = old_min.filter(|old| self.is_less(old, min));
            let old_max = old_max.filter(|old| self.is_less(max, old));
            self.extremes = Some((
                old_min.unwrap_or_else(|| min.to_vec()),
                old_max.unwrap_or_else(|| max.to_vec()),
            ));
        }
        // Engines that sort NaN above all numbers would skip a chunk whose bounds ignore it.
        let extremes = extremes.filter(|_| nans == 0);
        self.of_chunk(buffer.column.physical_type(), extremes, Some(nulls))
    }

    fn prefix<'a>(&self, value: &'a [u8]) -> &'a [u8] {
        let prefix = value.get(..PREFIX_BYTES);
        prefix
            .filter(|_| self.id != DELETE_PATH_ID)
            .unwrap_or(value)
    }

    fn is_nan(&self, value: &[u8]) -> bool {
        match self.kind {
            Type::Float => float(value).is_nan(),
            Type::Double => double(value).is_nan(),
            _ => false,
        }
    }

    fn is_less(&self, left: &[u8], right: &[u8]) -> bool {
        match self.kind {
            Type::Int | Type::Date => int(left) < int(right),
            Type::Long | Type::Time | Type::Timestamp | Type::Timestamptz => {
                long(left) < long(right)
            }
            Type::Float => float(left).total_cmp(&float(right)).is_lt(),
            Type::Double => double(left).total_cmp(&double(right)).is_lt(),
            Type::Decimal { .. } => decimal(left) < decimal(right),
            _ => left < right,
        }
    }

    fn of_chunk(
        &self,
        physical: Physical,
        extremes: Option<(&[u8], &[u8])>,
        nulls: Option<u64>,
    ) -> Statistics {
        let (min, max) = extremes.unzip();
        match physical {
            Physical::BOOLEAN => {
                let flag = |value: &[u8]| value == [1];
                Statistics::boolean(min.map(flag), max.map(flag), None, nulls, false)
            }
            Physical::INT32 => Statistics::int32(min.map(int), max.map(int), None, nulls, false),
            Physical::INT64 => Statistics::int64(min.map(long), max.map(long), None, nulls, false),
            // Parquet requires a bound of zero to include both signs.
            Physical::FLOAT => {
                let min = min
                    .map(float)
                    .map(|min| if min == 0.0 { -0.0 } else { min });
                let max = max.map(float).map(|max| if max == 0.0 { 0.0 } else { max });
                Statistics::float(min, max, None, nulls, false)
            }
            Physical::DOUBLE => {
                let min = min
                    .map(double)
                    .map(|min| if min == 0.0 { -0.0 } else { min });
                let max = max
                    .map(double)
                    .map(|max| if max == 0.0 { 0.0 } else { max });
                Statistics::double(min, max, None, nulls, false)
            }
            Physical::FIXED_LEN_BYTE_ARRAY | Physical::INT96 => {
                let fixed = |value: &[u8]| ByteArray::from(value.to_vec()).into();
                Statistics::fixed_len_byte_array(min.map(fixed), max.map(fixed), None, nulls, false)
            }
            Physical::BYTE_ARRAY => {
                let bounds =
                    extremes.and_then(|(min, max)| self.bounds(min, max, CHUNK_BOUND_LENGTH));
                let (lower, upper) = bounds.unzip();
                let is_min_exact = lower.is_some() && lower.as_deref() == min;
                let is_max_exact = upper.is_some() && upper.as_deref() == max;
                let (lower, upper) = (lower.map(ByteArray::from), upper.map(ByteArray::from));
                Statistics::ByteArray(
                    ValueStatistics::new(lower, upper, None, nulls, false)
                        .with_min_is_exact(is_min_exact)
                        .with_max_is_exact(is_max_exact),
                )
            }
        }
    }

    /// In Iceberg's binary form. `None` if no value of that length is an upper bound.
    fn bounds(&self, min: &[u8], max: &[u8], length: usize) -> Option<(Vec<u8>, Vec<u8>)> {
        Some(match self.kind {
            Type::String if self.id != DELETE_PATH_ID => (
                text_prefix(min, length).into_bytes(),
                text_upper_bound(max, length)?,
            ),
            Type::Binary => (
                min.get(..length).unwrap_or(min).to_vec(),
                binary_upper_bound(max, length)?,
            ),
            Type::Decimal { .. } => (decimal_bound(min), decimal_bound(max)),
            _ => (min.to_vec(), max.to_vec()),
        })
    }

    pub fn report(&self, metrics: &mut Metrics) {
        metrics.column_sizes.insert(self.id, self.size_bytes);
        metrics.value_counts.insert(self.id, self.values);
        metrics.null_value_counts.insert(self.id, self.nulls);
        if matches!(self.kind, Type::Float | Type::Double) {
            metrics.nan_value_counts.insert(self.id, self.nans);
        }
        if let Some((min, max)) = &self.extremes
            && let Some((lower, upper)) = self.bounds(min, max, FILE_BOUND_LENGTH)
        {
            metrics.lower_bounds.insert(self.id, lower);
            metrics.upper_bounds.insert(self.id, upper);
        }
    }
}

fn text_prefix(value: &[u8], length: usize) -> String {
    let text = value.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    text.chars().take(length).collect()
}

fn text_upper_bound(value: &[u8], length: usize) -> Option<Vec<u8>> {
    let mut bound = text_prefix(value, length);
    if bound.len() < value.len() {
        // A range of characters skips the surrogates.
        let next = std::iter::from_fn(|| bound.pop()).find_map(|last| (last..=char::MAX).nth(1))?;
        bound.push(next);
    }
    Some(bound.into_bytes())
}

fn binary_upper_bound(value: &[u8], length: usize) -> Option<Vec<u8>> {
    let mut bound = value.get(..length).unwrap_or(value).to_vec();
    if bound.len() < value.len() {
        let next = std::iter::from_fn(|| bound.pop()).find_map(|last| last.checked_add(1))?;
        bound.push(next);
    }
    Some(bound)
}

fn decimal_bound(value: &[u8]) -> Vec<u8> {
    Datum::Decimal(decimal(value)).to_bytes()
}

fn int(value: &[u8]) -> i32 {
    value.try_into().map_or(0, i32::from_le_bytes)
}

fn long(value: &[u8]) -> i64 {
    value.try_into().map_or(0, i64::from_le_bytes)
}

fn float(value: &[u8]) -> f32 {
    f32::from_bits(int(value) as u32)
}

fn double(value: &[u8]) -> f64 {
    f64::from_bits(long(value) as u64)
}

fn decimal(value: &[u8]) -> i128 {
    match value.len() {
        4 => int(value).into(),
        8 => long(value).into(),
        _ => from_big_endian(value),
    }
}
