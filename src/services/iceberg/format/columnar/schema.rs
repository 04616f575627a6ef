//! Maps Iceberg types to Parquet types, following appendix A of the Iceberg specification.

use std::sync::Arc;

use parquet::basic::{LogicalType, Repetition, TimeUnit, Type as Physical};
use parquet::errors::{ParquetError, Result};
use parquet::schema::types::{SchemaDescPtr, SchemaDescriptor, Type as ParquetType, TypePtr};

use crate::datum::decimal_bytes;
use crate::{Field, Schema, Type};

pub(crate) const DELETE_PATH_ID: i32 = i32::MAX - 101;
const DELETE_POSITION_ID: i32 = i32::MAX - 102;
/// Each nested type adds up to two definition levels, and a level must fit in a byte.
const MAX_DEPTH: usize = 120;

/// The columns of a position delete file. Their bounds are never truncated.
pub fn position_delete_schema() -> Schema {
    Schema::new(vec![
        Field::required(DELETE_PATH_ID, "file_path", Type::String),
        Field::required(DELETE_POSITION_ID, "pos", Type::Long),
    ])
}

pub(crate) fn to_parquet(schema: &Schema) -> Result<SchemaDescPtr> {
    let root = ParquetType::group_type_builder("table")
        .with_fields(members("table", &schema.fields, 0)?)
        .build()?;
    Ok(Arc::new(SchemaDescriptor::new(Arc::new(root))))
}

fn members(name: &str, fields: &[Field], depth: usize) -> Result<Vec<TypePtr>> {
    if fields.is_empty() {
        return Err(unsupported(name, "has no fields"));
    }
    fields
        .iter()
        .map(|field| convert(field, &field.name, depth + 1))
        .collect()
}

fn unsupported(name: &str, cause: &str) -> ParquetError {
    ParquetError::General(format!("`{name}` {cause}"))
}

fn convert(field: &Field, name: &str, depth: usize) -> Result<TypePtr> {
    if depth > MAX_DEPTH {
        return Err(unsupported(name, "is nested too deeply"));
    }
    let repetition = if field.required {
        Repetition::REQUIRED
    } else {
        Repetition::OPTIONAL
    };
    let leaf = |physical, logical| {
        ParquetType::primitive_type_builder(name, physical)
            .with_logical_type(logical)
            .with_repetition(repetition)
            .with_id(Some(field.id))
    };
    let group = |logical, fields| {
        ParquetType::group_type_builder(name)
            .with_logical_type(logical)
            .with_repetition(repetition)
            .with_id(Some(field.id))
            .with_fields(fields)
            .build()
            .map(Arc::new)
    };
    let repeated = |name, fields| {
        ParquetType::group_type_builder(name)
            .with_repetition(Repetition::REPEATED)
            .with_fields(fields)
            .build()
            .map(Arc::new)
    };
    let fixed = |length, logical| leaf(Physical::FIXED_LEN_BYTE_ARRAY, logical).with_length(length);
    let timestamp = |is_utc| Some(LogicalType::timestamp(is_utc, TimeUnit::MICROS));
    let builder = match &field.kind {
        Type::Boolean => leaf(Physical::BOOLEAN, None),
        Type::Int => leaf(Physical::INT32, None),
        Type::Long => leaf(Physical::INT64, None),
        Type::Float => leaf(Physical::FLOAT, None),
        Type::Double => leaf(Physical::DOUBLE, None),
        Type::Date => leaf(Physical::INT32, Some(LogicalType::Date)),
        Type::Time => leaf(
            Physical::INT64,
            Some(LogicalType::time(false, TimeUnit::MICROS)),
        ),
        Type::Timestamp => leaf(Physical::INT64, timestamp(false)),
        Type::Timestamptz => leaf(Physical::INT64, timestamp(true)),
        Type::String => leaf(Physical::BYTE_ARRAY, Some(LogicalType::String)),
        Type::Binary => leaf(Physical::BYTE_ARRAY, None),
        Type::Uuid => fixed(16, Some(LogicalType::Uuid)),
        Type::Fixed(0) => return Err(unsupported(name, "has a fixed length of 0")),
        Type::Fixed(length) => fixed(i32::try_from(*length)?, None),
        &Type::Decimal { precision, scale } => {
            let logical = Some(LogicalType::decimal(scale as i32, precision as i32));
            let builder = match precision {
                ..=9 => leaf(Physical::INT32, logical),
                10..=18 => leaf(Physical::INT64, logical),
                19..=38 => fixed(decimal_bytes(precision) as i32, logical),
                _ => return Err(unsupported(name, "has more than 38 digits")),
            };
            builder
                .with_precision(precision as i32)
                .with_scale(scale as i32)
        }
        Type::Struct(fields) => return group(None, members(name, fields, depth)?),
        Type::List(element) => {
            let entry = vec![convert(element, "element", depth + 1)?];
            return group(Some(LogicalType::List), vec![repeated("list", entry)?]);
        }
        Type::Map(key, value) => {
            let entry = vec![
                convert(key, "key", depth + 1)?,
                convert(value, "value", depth + 1)?,
            ];
            return group(Some(LogicalType::Map), vec![repeated("key_value", entry)?]);
        }
    };
    builder.build().map(Arc::new)
}

/// Decodes up to 16 bytes of big-endian two's complement.
pub(crate) fn from_big_endian(bytes: &[u8]) -> i128 {
    let sign = -i128::from(bytes.first().is_some_and(|byte| *byte >= 0x80));
    bytes
        .iter()
        .fold(sign, |number, byte| (number << 8) | i128::from(*byte))
}
