//! Writes a manifest, and computes its entry in the manifest list.

use bytes::Bytes;
use serde_json::json;

use super::{partition_fields, schemas_by_priority};
use crate::avro::{FileWriter, record_schema, write_datum};
use crate::{
    Content, DataFile, Datum, Entry, Field, FieldSummary, FormatError, ManifestFile, Partition,
    PartitionSpec, Result, Schema, Snapshot, Status, TableMetadata, Type,
};
use dohle_registry_formats::avro::binary::Writer;

/// `entries` are all data files or all delete files. Only the id and the sequence number of `snapshot` are used.
pub fn write_manifest(
    table: &TableMetadata,
    spec_id: i32,
    path: String,
    snapshot: &Snapshot,
    entries: &[Entry],
) -> Result<(Bytes, ManifestFile)> {
    let spec = table.spec_by_id(spec_id)?;
    let fields = partition_fields(table, spec)?;
    let has_deletes = entries
        .iter()
        .any(|entry| entry.file.content != Content::Data);
    let mut manifest = ManifestFile {
        path,
        spec_id,
        has_deletes,
        sequence_number: snapshot.sequence_number,
        min_sequence_number: snapshot.sequence_number,
        added_snapshot_id: snapshot.snapshot_id,
        ..ManifestFile::default()
    };
    let schema = record_schema("manifest_entry", &entry_fields(fields.clone()));
    let mut writer = FileWriter::new(&schema, &header(table, spec, has_deletes)?);
    let mut partitions = Vec::new();
    for entry in entries {
        let invalid = |reason: &str| {
            FormatError(format!(
                "cannot add {} to a manifest: {reason}",
                entry.file.path
            ))
        };
        if has_deletes && entry.file.content == Content::Data {
            return Err(invalid("the manifest has delete files"));
        }
        if entry.status != Status::Added && entry.sequence_number.is_none() {
            return Err(invalid("the sequence number is missing"));
        }
        let snapshot_id = match entry.status {
            Status::Existing => entry
                .snapshot_id
                .ok_or_else(|| invalid("the snapshot id is missing"))?,
            Status::Added => entry.snapshot_id.unwrap_or(snapshot.snapshot_id),
            Status::Deleted => snapshot.snapshot_id,
        };
        let partition = promote(&entry.file.partition, &fields)
            .ok_or_else(|| invalid("the partition does not match the spec"))?;
        let out = writer.record();
        out.int(entry.status as i32);
        for number in [
            Some(snapshot_id),
            entry.sequence_number,
            entry.file_sequence_number,
        ] {
            out.optional(number, Writer::long);
        }
        encode_file(out, &entry.file, &partition, &fields);
        partitions.push(partition);
        count(&mut manifest, entry);
    }
    let summarize = |(index, field): (usize, &Field)| {
        let values: Vec<_> = partitions
            .iter()
            .map(|partition| partition.get(index)?.as_ref())
            .collect();
        FieldSummary::of(&field.kind, &values)
    };
    manifest.partitions = fields.iter().enumerate().map(summarize).collect();
    let file = writer.finish();
    manifest.length = file.len() as i64;
    Ok((file, manifest))
}

fn header(
    table: &TableMetadata,
    spec: &PartitionSpec,
    has_deletes: bool,
) -> Result<[(&'static str, String); 6]> {
    // Readers bind the spec to this schema.
    let has_sources = |schema: &&Schema| {
        spec.fields
            .iter()
            .all(|field| schema.column(field.source_id).is_some())
    };
    let schema = schemas_by_priority(table)
        .into_iter()
        .find(has_sources)
        .unwrap_or(table.schema()?);
    // The same text as in the table metadata, with which ClickHouse compares it.
    let text = serde_json::to_string(schema).map_err(|error| FormatError(error.to_string()))?;
    Ok([
        ("schema", text),
        ("schema-id", schema.schema_id.to_string()),
        ("partition-spec", json!(spec.fields).to_string()),
        ("partition-spec-id", spec.spec_id.to_string()),
        ("format-version", "2".to_owned()),
        (
            "content",
            if has_deletes { "deletes" } else { "data" }.to_owned(),
        ),
    ])
}

/// A column may have been promoted since the file was written.
fn promote(partition: &[Option<Datum>], fields: &[Field]) -> Option<Partition> {
    if partition.len() != fields.len() {
        return None;
    }
    partition
        .iter()
        .zip(fields)
        .map(|(value, field)| match value {
            Some(value) => value.clone().promote(&field.kind).map(Some),
            None => Some(None),
        })
        .collect()
}

fn count(manifest: &mut ManifestFile, entry: &Entry) {
    let (files, rows) = match entry.status {
        Status::Existing => (&mut manifest.existing_files, &mut manifest.existing_rows),
        Status::Added => (&mut manifest.added_files, &mut manifest.added_rows),
        Status::Deleted => (&mut manifest.deleted_files, &mut manifest.deleted_rows),
    };
    *files += 1;
    *rows = rows.saturating_add(entry.file.metrics.record_count);
    if entry.status != Status::Deleted
        && let Some(number) = entry.sequence_number
    {
        manifest.min_sequence_number = manifest.min_sequence_number.min(number);
    }
}

fn entry_fields(partition: Vec<Field>) -> Vec<Field> {
    let child = |id, name, kind| Box::new(Field::required(id, name, kind));
    let list = |id, kind| Type::List(child(id, "element", kind));
    let map = |key_id, kind| {
        Type::Map(
            child(key_id, "key", Type::Int),
            child(key_id + 1, "value", kind),
        )
    };
    let file = vec![
        Field::required(134, "content", Type::Int),
        Field::required(100, "file_path", Type::String),
        Field::required(101, "file_format", Type::String),
        Field::required(102, "partition", Type::Struct(partition)),
        Field::required(103, "record_count", Type::Long),
        Field::required(104, "file_size_in_bytes", Type::Long),
        Field::optional(108, "column_sizes", map(117, Type::Long)),
        Field::optional(109, "value_counts", map(119, Type::Long)),
        Field::optional(110, "null_value_counts", map(121, Type::Long)),
        Field::optional(137, "nan_value_counts", map(138, Type::Long)),
        Field::optional(125, "lower_bounds", map(126, Type::Binary)),
        Field::optional(128, "upper_bounds", map(129, Type::Binary)),
        Field::optional(131, "key_metadata", Type::Binary),
        Field::optional(132, "split_offsets", list(133, Type::Long)),
        Field::optional(135, "equality_ids", list(136, Type::Int)),
        Field::optional(140, "sort_order_id", Type::Int),
        Field::optional(143, "referenced_data_file", Type::String),
    ];
    vec![
        Field::required(0, "status", Type::Int),
        Field::optional(1, "snapshot_id", Type::Long),
        Field::optional(3, "sequence_number", Type::Long),
        Field::optional(4, "file_sequence_number", Type::Long),
        Field::required(2, "data_file", Type::Struct(file)),
    ]
}

fn encode_file(out: &mut Writer, file: &DataFile, partition: &[Option<Datum>], fields: &[Field]) {
    let metrics = &file.metrics;
    out.int(file.content as i32);
    out.string(&file.path);
    out.string(&file.format);
    for (value, field) in partition.iter().zip(fields) {
        out.optional(value.as_ref(), |out, value| {
            write_datum(out, value, &field.kind)
        });
    }
    out.long(metrics.record_count);
    out.long(file.size_bytes);
    for counts in [
        &metrics.column_sizes,
        &metrics.value_counts,
        &metrics.null_value_counts,
        &metrics.nan_value_counts,
    ] {
        out.optional_array(counts.iter(), |out, (id, count)| {
            out.int(*id);
            out.long(*count);
        });
    }
    for bounds in [&metrics.lower_bounds, &metrics.upper_bounds] {
        out.optional_array(bounds.iter(), |out, (id, bound)| {
            out.int(*id);
            out.bytes(bound);
        });
    }
    out.optional(file.key_metadata.as_deref(), Writer::bytes);
    out.optional_array(metrics.split_offsets.iter().copied(), Writer::long);
    out.optional_array(file.equality_ids.iter().copied(), Writer::int);
    out.optional(file.sort_order_id, Writer::int);
    out.optional(file.referenced_data_file.as_deref(), Writer::string);
}
