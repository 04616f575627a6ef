//! Reads a manifest of any engine. The numbers are the specification's field ids; `write` lists their names.

use dohle_registry_formats::avro::binary::Token;

use super::partition_fields;
use crate::avro::{Node, Record, read_file};
use crate::datum::decode_decimal;
use crate::{
    Content, DataFile, Datum, Entry, Field, FormatError, ManifestFile, Metrics, Result, Status,
    TableMetadata, Type, Value,
};

/// Fills in inherited values, and promotes partition values to the current types.
pub fn read_manifest(
    table: &TableMetadata,
    manifest: &ManifestFile,
    file: &[u8],
) -> Result<Vec<Entry>> {
    read(table, manifest, file)
        .map_err(|error| FormatError(format!("cannot read manifest {}: {error}", manifest.path)))
}

fn read(table: &TableMetadata, manifest: &ManifestFile, file: &[u8]) -> Result<Vec<Entry>> {
    let fields = partition_fields(table, table.spec_by_id(manifest.spec_id)?)?;
    let mut entries = Vec::new();
    read_file(file, &mut |record| {
        entry(record, manifest, &fields).map(|entry| entries.push(entry))
    })?;
    // A file that is truncated between two blocks is valid Avro. Some engines record a wrong length or wrong counts, so both must disagree.
    let expected: i64 = [
        manifest.added_files,
        manifest.existing_files,
        manifest.deleted_files,
    ]
    .into_iter()
    .map(i64::from)
    .sum();
    if (file.len() as i64) < manifest.length && (entries.len() as i64) < expected {
        return Err(FormatError("the file is truncated".to_owned()));
    }
    Ok(entries)
}

fn entry(record: &Record<'_>, manifest: &ManifestFile, fields: &[Field]) -> Result<Entry> {
    let status = match record.required(0, Node::int)? {
        0 => Status::Existing,
        1 => Status::Added,
        2 => Status::Deleted,
        other => return Err(FormatError(format!("unknown entry status {other}"))),
    };
    // Manifests from before an upgrade to format version 2 have sequence number 0.
    let inherited = (status == Status::Added || manifest.sequence_number == 0)
        .then_some(manifest.sequence_number);
    let sequence_number = record.optional(3, Node::long)?.or(inherited);
    if status == Status::Existing && sequence_number.is_none() {
        return Err(FormatError(
            "an existing entry has no sequence number".to_owned(),
        ));
    }
    Ok(Entry {
        status,
        snapshot_id: record
            .optional(1, Node::long)?
            .or(Some(manifest.added_snapshot_id)),
        sequence_number,
        file_sequence_number: record.optional(4, Node::long)?.or(inherited),
        file: data_file(record.required(2, Node::record)?, fields)?,
    })
}

fn data_file(record: &Record<'_>, fields: &[Field]) -> Result<DataFile> {
    let content = match record.optional(134, Node::int)? {
        None | Some(0) => Content::Data,
        Some(1) => Content::PositionDeletes,
        Some(2) => Content::EqualityDeletes,
        Some(other) => return Err(FormatError(format!("unknown file content {other}"))),
    };
    let partition_value = |field: &Field| {
        let tuple = record.required(102, Node::record)?;
        if tuple.get(field.id).is_none() {
            return Err(FormatError(format!(
                "partition field {} is missing",
                field.name
            )));
        }
        tuple.optional(field.id, |node| datum(node, &field.kind))
    };
    let counts = |id| {
        record
            .optional(id, |node| node.map(Node::long))
            .map(Option::unwrap_or_default)
    };
    let bounds = |id| {
        record
            .optional(id, |node| node.map(Node::bytes))
            .map(Option::unwrap_or_default)
    };
    Ok(DataFile {
        content,
        path: record.required(100, Node::string)?,
        format: record.required(101, Node::string)?.to_ascii_uppercase(),
        partition: fields.iter().map(partition_value).collect::<Result<_>>()?,
        size_bytes: record.required(104, Node::long)?,
        metrics: Metrics {
            record_count: record.required(103, Node::long)?,
            column_sizes: counts(108)?,
            value_counts: counts(109)?,
            null_value_counts: counts(110)?,
            nan_value_counts: counts(137)?,
            lower_bounds: bounds(125)?,
            upper_bounds: bounds(128)?,
            split_offsets: record
                .optional(132, |node| node.list(Node::long))?
                .unwrap_or_default(),
        },
        key_metadata: record.optional(131, Node::bytes)?,
        equality_ids: record
            .optional(135, |node| node.list(Node::int))?
            .unwrap_or_default(),
        sort_order_id: record.optional(140, Node::int)?,
        referenced_data_file: record.optional(143, Node::string)?,
    })
}

fn datum(node: &Node<'_>, kind: &Type) -> Option<Datum> {
    let Node::Scalar(token) = node else {
        return None;
    };
    let value = match (token, kind) {
        (Token::Boolean(value), _) => Value::Boolean(*value),
        (Token::Long(_), Type::Int | Type::Date) => Value::Int(node.int()?),
        (Token::Long(value), _) => Value::Long(*value),
        (Token::Float(value), _) => Value::Float(*value),
        (Token::Double(value), _) => Value::Double(*value),
        (Token::Bytes(bytes), Type::Decimal { .. }) => Value::Decimal(decode_decimal(bytes)?),
        (Token::Bytes(bytes), _) => Value::Bytes((*bytes).into()),
        _ => return None,
    };
    Datum::of(&value)?.promote(kind)
}
