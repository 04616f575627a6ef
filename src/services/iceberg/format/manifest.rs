//! Manifests: lists of the data files or the delete files of one partition spec.

mod read;
mod write;

use std::collections::BTreeMap;

use dohle_base::cold::ColdSort;
use serde::{Deserialize, Serialize};

pub use read::read_manifest;
pub use write::write_manifest;

use crate::{
    Field, FormatError, Partition, PartitionField, PartitionSpec, Result, Schema, TableMetadata,
    Transform, Type,
};

/// The maps are keyed by field id. Bounds keep the type that the column had when the file was written.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Metrics {
    pub record_count: i64,
    pub column_sizes: BTreeMap<i32, i64>,
    pub value_counts: BTreeMap<i32, i64>,
    pub null_value_counts: BTreeMap<i32, i64>,
    pub nan_value_counts: BTreeMap<i32, i64>,
    pub lower_bounds: BTreeMap<i32, Vec<u8>>,
    pub upper_bounds: BTreeMap<i32, Vec<u8>>,
    pub split_offsets: Vec<i64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Content {
    Data = 0,
    PositionDeletes = 1,
    EqualityDeletes = 2,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataFile {
    pub content: Content,
    pub path: String,
    /// In uppercase, such as `PARQUET`.
    pub format: String,
    pub partition: Partition,
    pub size_bytes: i64,
    pub metrics: Metrics,
    pub key_metadata: Option<Vec<u8>>,
    pub equality_ids: Vec<i32>,
    pub sort_order_id: Option<i32>,
    /// The only data file to which these position deletes apply.
    pub referenced_data_file: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    Existing = 0,
    Added = 1,
    Deleted = 2,
}

/// In an added entry, `None` stands for the value of the snapshot that adds the manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub status: Status,
    pub snapshot_id: Option<i64>,
    pub sequence_number: Option<i64>,
    pub file_sequence_number: Option<i64>,
    pub file: DataFile,
}

impl DataFile {
    pub fn parquet(
        content: Content,
        path: String,
        partition: Partition,
        size_bytes: i64,
        metrics: Metrics,
    ) -> Self {
        Self {
            content,
            path,
            format: "PARQUET".to_owned(),
            partition,
            size_bytes,
            metrics,
            key_metadata: None,
            equality_ids: Vec::new(),
            sort_order_id: None,
            referenced_data_file: None,
        }
    }
}

/// The current schema, then all from new to old. An old spec may refer to a dropped column.
fn schemas_by_priority(table: &TableMetadata) -> Vec<&Schema> {
    let mut schemas: Vec<&Schema> = table.schemas.iter().collect();
    schemas.cold_sort_by_key(|schema| {
        std::cmp::Reverse((
            schema.schema_id == table.current_schema_id,
            schema.schema_id,
        ))
    });
    schemas
}

/// The fields of the partition tuple, with the latest types of their columns.
fn partition_fields(table: &TableMetadata, spec: &PartitionSpec) -> Result<Vec<Field>> {
    let schemas = schemas_by_priority(table);
    let resolve = |field: &PartitionField| {
        let PartitionField {
            name, transform, ..
        } = field;
        let kind = match (
            schemas
                .iter()
                .find_map(|schema| schema.column(field.source_id)),
            transform,
        ) {
            (Some(column), _) => transform.result_type(&column.field.kind),
            (None, Transform::Identity | Transform::Truncate(_)) => None,
            // The other transforms' values do not depend on the column's type.
            (None, _) => transform.result_type(&Type::Timestamp),
        };
        let kind = kind.ok_or_else(|| {
            FormatError(format!(
                "the type of partition field {name} (transform {transform}) is unknown"
            ))
        })?;
        Ok(Field::optional(field.field_id, name, kind))
    };
    spec.fields.iter().map(resolve).collect()
}
