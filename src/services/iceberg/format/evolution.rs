//! Builds the commits that change a table's schema or partition spec.
//!
//! An equal schema or spec is selected by its id: Java's catalog would not add it, and would then reject `LAST_ADDED`.

use std::collections::BTreeSet;

use crate::commit::LAST_ADDED;
use crate::schema::Column;
use crate::{
    Commit, FormatError, PartitionField, PartitionSpec, PartitionTerm, Requirement, Result, Schema,
    TableMetadata, Transform, Type, Update, Value,
};

impl TableMetadata {
    /// Makes `schema` current. Its `schema_id` is ignored. A new column with the name of a partition field gets a suffix.
    pub fn change_schema(&self, mut schema: Schema) -> Commit {
        self.avoid_partition_names(&mut schema);
        let updates = match self.equal_schema_id(&schema) {
            Some(schema_id) => vec![Update::SetCurrentSchema { schema_id }],
            None => vec![
                Update::AddSchema {
                    last_column_id: self.last_column_id.max(schema.highest_field_id()),
                    schema: Schema {
                        schema_id: self.next_schema_id(),
                        ..schema
                    },
                },
                Update::SetCurrentSchema {
                    schema_id: LAST_ADDED,
                },
            ],
        };
        let mut requirements = self.unchanged_layout();
        requirements.push(Requirement::AssertLastAssignedFieldId {
            last_assigned_field_id: self.last_column_id,
        });
        Commit {
            requirements,
            updates,
        }
    }

    /// The commit that partitions by `terms`, unless the table already does, and a message for each term that is left out.
    pub fn change_spec(&self, terms: &[PartitionTerm]) -> (Option<Commit>, Vec<String>) {
        let columns = match self.schema() {
            Ok(schema) => schema.columns(),
            Err(error) => return (None, vec![error.0]),
        };
        let (mut fields, mut messages) = (Vec::new(), Vec::new());
        for term in terms {
            match source_of(term, &columns, &fields) {
                Ok(column) => fields.push(self.partition_field(column, &term.transform, &fields)),
                Err(error) => messages.push(format!(
                    "cannot partition by column {}: {error}",
                    term.column
                )),
            }
        }
        let updates = match self.equal_spec_id(&fields) {
            Some(spec_id) if spec_id == self.default_spec_id => return (None, messages),
            Some(spec_id) => vec![Update::SetDefaultSpec { spec_id }],
            None => vec![
                Update::AddSpec {
                    spec: PartitionSpec {
                        spec_id: self.next_spec_id(),
                        fields,
                    },
                },
                Update::SetDefaultSpec {
                    spec_id: LAST_ADDED,
                },
            ],
        };
        let mut requirements = self.unchanged_layout();
        requirements.push(Requirement::AssertLastAssignedPartitionId {
            last_assigned_partition_id: self.last_partition_id,
        });
        (
            Some(Commit {
                requirements,
                updates,
            }),
            messages,
        )
    }

    /// Catalogs reject such a column even if only an old spec has the partition field, unless its source column was dropped.
    fn avoid_partition_names(&self, schema: &mut Schema) {
        let partition_fields = self.partition_specs.iter().flat_map(|spec| &spec.fields);
        let reserved: BTreeSet<String> = partition_fields
            .filter(|field| schema.column(field.source_id).is_some())
            .map(|field| field.name.clone())
            .collect();
        let mut taken = reserved.clone();
        taken.extend(schema.fields.iter().map(|field| field.name.to_lowercase()));
        for field in &mut schema.fields {
            if field.id > self.last_column_id && reserved.contains(&field.name) {
                while !taken.insert(field.name.clone()) {
                    field.name.push_str("_2");
                }
            }
        }
    }

    fn unchanged_layout(&self) -> Vec<Requirement> {
        vec![
            Requirement::AssertTableUuid {
                uuid: self.table_uuid.clone(),
            },
            Requirement::AssertCurrentSchemaId {
                current_schema_id: self.current_schema_id,
            },
            Requirement::AssertDefaultSpecId {
                default_spec_id: self.default_spec_id,
            },
        ]
    }

    /// Reuses an equivalent field of any spec, as the specification requires.
    fn partition_field(
        &self,
        column: &Column<'_>,
        transform: &Transform,
        earlier: &[PartitionField],
    ) -> PartitionField {
        let source_id = column.field.id;
        let known = || self.specs_by_priority().flat_map(|spec| &spec.fields);
        let equivalent =
            known().find(|field| field.source_id == source_id && field.transform == *transform);
        if let Some(field) = equivalent
            && earlier.iter().all(|other| other.name != field.name)
        {
            return field.clone();
        }
        let is_taken = |name: &str| {
            let mut namesakes = self.schemas.iter().filter_map(|schema| schema.field(name));
            namesakes.any(|other| other.id != source_id || *transform != Transform::Identity)
                || known().chain(earlier).any(|field| field.name == name)
        };
        let mut name = partition_name(column, transform);
        while is_taken(&name) {
            name.push_str("_2");
        }
        let last_id = earlier
            .iter()
            .map(|field| field.field_id)
            .fold(self.highest_partition_field_id(), i32::max);
        let field_id = equivalent.map_or(last_id.saturating_add(1), |field| field.field_id);
        PartitionField {
            source_id,
            field_id,
            name,
            transform: transform.clone(),
        }
    }

    fn specs_by_priority(&self) -> impl Iterator<Item = &PartitionSpec> {
        self.spec()
            .into_iter()
            .chain(self.partition_specs.iter().rev())
    }

    pub(crate) fn equal_schema_id(&self, schema: &Schema) -> Option<i32> {
        let is_equal = |other: &&Schema| {
            other.fields == schema.fields
                && other.identifier_field_ids == schema.identifier_field_ids
        };
        self.schemas
            .iter()
            .find(is_equal)
            .map(|other| other.schema_id)
    }

    pub(crate) fn equal_spec_id(&self, fields: &[PartitionField]) -> Option<i32> {
        fn key(field: &PartitionField) -> (i32, &Transform, &str) {
            (field.source_id, &field.transform, &field.name)
        }
        self.specs_by_priority()
            .find(|spec| spec.fields.iter().map(key).eq(fields.iter().map(key)))
            .map(|spec| spec.spec_id)
    }

    pub(crate) fn next_schema_id(&self) -> i32 {
        self.schemas
            .iter()
            .map(|schema| schema.schema_id.saturating_add(1))
            .fold(0, i32::max)
    }

    pub(crate) fn next_spec_id(&self) -> i32 {
        self.partition_specs
            .iter()
            .map(|spec| spec.spec_id.saturating_add(1))
            .fold(0, i32::max)
    }
}

fn source_of<'a>(
    term: &PartitionTerm,
    columns: &'a [Column<'a>],
    earlier: &[PartitionField],
) -> Result<&'a Column<'a>> {
    let exact = columns.iter().find(|column| column.name == term.column);
    let column = exact
        .or_else(|| {
            columns
                .iter()
                .find(|column| column.name.eq_ignore_ascii_case(&term.column))
        })
        .ok_or_else(|| {
            FormatError("the column does not exist, or is inside a list or map".to_owned())
        })?;
    let (transform, kind) = (&term.transform, &column.field.kind);
    // Iceberg Java 1.12 cannot read a manifest with a `fixed` partition value: it expects a length prefix.
    if matches!(transform.result_type(kind), None | Some(Type::Fixed(_)))
        || can_overflow(transform, kind)
    {
        return Err(FormatError(format!(
            "transform {transform} is not supported for type {kind}"
        )));
    }
    let overlaps =
        |other: &Transform| other == transform || (other.is_temporal() && transform.is_temporal());
    match earlier
        .iter()
        .find(|field| field.source_id == column.field.id && overlaps(&field.transform))
    {
        Some(field) => Err(FormatError(format!(
            "transform {transform} is redundant with {}",
            field.transform
        ))),
        None => Ok(column),
    }
}

/// Truncation rounds down, so a negative decimal can outgrow its bytes in the manifest.
fn can_overflow(transform: &Transform, kind: &Type) -> bool {
    let (Transform::Truncate(_), Type::Decimal { precision, .. }) = (transform, kind) else {
        return false;
    };
    let lowest = Value::Decimal(1 - 10_i128.saturating_pow(*precision));
    transform
        .apply(kind, &lowest)
        .and_then(|value| value.promote(kind))
        .is_none()
}

/// No column can ever be added under a partition field's name. Records may well get a field `created_day`, so derived names start with `kafka_`.
fn partition_name(column: &Column<'_>, transform: &Transform) -> String {
    let suffix = match transform {
        Transform::Identity if column.positions.len() == 1 => return column.name.clone(),
        Transform::Bucket(count) => format!("bucket_{count}"),
        Transform::Truncate(width) => format!("trunc_{width}"),
        other => other.to_string(),
    };
    let name = column.name.strip_prefix("kafka_").unwrap_or(&column.name);
    crate::avro::safe_name(&format!("kafka_{name}_{suffix}"))
}
