//! Partition specs, and the partition of a row.

use serde::{Deserialize, Serialize};

use crate::metadata::or_default;
use crate::{Datum, FormatError, Result, Schema, Transform, Type, Value};

/// Manifests and manifest lists store partition values in full.
const MAX_VALUE_BYTES: usize = 4096;

/// One value for each field of the spec.
pub type Partition = Vec<Option<Datum>>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct PartitionSpec {
    pub spec_id: i32,
    #[serde(deserialize_with = "or_default")]
    pub fields: Vec<PartitionField>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct PartitionField {
    /// May be missing in format version 3.
    #[serde(default)]
    pub source_id: i32,
    /// May be missing in format version 1.
    #[serde(default)]
    pub field_id: i32,
    pub name: String,
    pub transform: Transform,
}

/// A requested partition field, before its column is resolved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionTerm {
    /// A dotted path.
    pub column: String,
    pub transform: Transform,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Partitioner {
    /// `None` for the `void` transform, whose column may have been dropped.
    sources: Vec<Option<Source>>,
}

#[derive(Debug, Clone, PartialEq)]
struct Source {
    column: String,
    positions: Vec<usize>,
    kind: Type,
    transform: Transform,
}

impl Partitioner {
    pub fn new(spec: &PartitionSpec, schema: &Schema) -> Result<Self> {
        let resolve = |field: &PartitionField| {
            let PartitionField {
                name, transform, ..
            } = field;
            if *transform == Transform::Void {
                return Ok(None);
            }
            let column = schema.column(field.source_id).ok_or_else(|| {
                FormatError(format!("the column of partition field {name} is missing"))
            })?;
            let kind = column.field.kind.clone();
            if transform.result_type(&kind).is_none() {
                return Err(FormatError(format!(
                    "partition field {name}: transform {transform} is not supported for type {kind}"
                )));
            }
            Ok(Some(Source {
                column: column.name,
                positions: column.positions,
                kind,
                transform: transform.clone(),
            }))
        };
        Ok(Self {
            sources: spec.fields.iter().map(resolve).collect::<Result<_>>()?,
        })
    }

    /// `row` has the schema's field order.
    pub fn partition(&self, row: &[Value<'_>]) -> Partition {
        self.sources
            .iter()
            .map(|source| {
                let source = source.as_ref()?;
                source.transform.apply(&source.kind, source.value(row)?)
            })
            .collect()
    }

    /// Fails if the row's partition would bloat the metadata, or hide the row from filters.
    pub fn check(&self, row: &[Value<'_>], partition: &[Option<Datum>]) -> Result<()> {
        for pair in self.sources.iter().zip(partition) {
            let (Some(source), Some(result)) = pair else {
                continue;
            };
            let cause = match (&source.transform, result) {
                (_, Datum::Bytes(bytes)) if bytes.len() > MAX_VALUE_BYTES => {
                    format!("the value exceeds the limit of {MAX_VALUE_BYTES} bytes")
                }
                (Transform::Truncate(width), Datum::Int(_) | Datum::Long(_))
                    if source
                        .value(row)
                        .and_then(Datum::of)
                        .is_some_and(|value| value < *result) =>
                {
                    format!("the value overflows when it is rounded down to a multiple of {width}")
                }
                _ => continue,
            };
            let column = &source.column;
            return Err(FormatError(format!(
                "cannot partition by column {column}: {cause}; change iceberg.partition.by"
            )));
        }
        Ok(())
    }
}

impl Source {
    fn value<'a>(&self, mut values: &'a [Value<'a>]) -> Option<&'a Value<'a>> {
        let (last, parents) = self.positions.split_last()?;
        for position in parents {
            let Value::Struct(nested) = values.get(*position)? else {
                return None;
            };
            values = nested;
        }
        values.get(*last)
    }
}
