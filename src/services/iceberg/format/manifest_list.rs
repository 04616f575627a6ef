//! Manifest lists: the manifests of one snapshot, with counts and partition ranges.

use bytes::Bytes;

use crate::avro::{FileWriter, Node, Record, read_file, record_schema};
use crate::{Datum, Field, FormatError, Result, Snapshot, Type};
use dohle_registry_formats::avro::binary::Writer;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ManifestFile {
    pub path: String,
    pub length: i64,
    pub spec_id: i32,
    /// The manifest lists delete files instead of data files.
    pub has_deletes: bool,
    pub sequence_number: i64,
    pub min_sequence_number: i64,
    pub added_snapshot_id: i64,
    pub added_files: i32,
    pub existing_files: i32,
    pub deleted_files: i32,
    pub added_rows: i64,
    pub existing_rows: i64,
    pub deleted_rows: i64,
    /// One for each field of the spec.
    pub partitions: Option<Vec<FieldSummary>>,
    pub key_metadata: Option<Vec<u8>>,
}

/// Missing bounds mean that all values are null or NaN.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldSummary {
    pub contains_null: bool,
    pub contains_nan: Option<bool>,
    pub lower_bound: Option<Vec<u8>>,
    pub upper_bound: Option<Vec<u8>>,
}

impl FieldSummary {
    /// `None` if readers disagree about the order: Java compares UUIDs as signed numbers.
    pub(crate) fn of(kind: &Type, values: &[Option<&Datum>]) -> Option<Self> {
        let ordered = || {
            values
                .iter()
                .flatten()
                .copied()
                .filter(|value| !value.is_nan())
        };
        let (lower, upper) = (ordered().min(), ordered().max());
        (*kind != Type::Uuid || lower == upper).then(|| Self {
            contains_null: values.contains(&None),
            contains_nan: Some(values.iter().flatten().any(|value| value.is_nan())),
            lower_bound: lower.map(Datum::to_bytes),
            upper_bound: upper.map(Datum::to_bytes),
        })
    }

    fn encode(out: &mut Writer, summary: &Self) {
        out.boolean(summary.contains_null);
        out.optional(summary.contains_nan, Writer::boolean);
        out.optional(summary.lower_bound.as_deref(), Writer::bytes);
        out.optional(summary.upper_bound.as_deref(), Writer::bytes);
    }

    fn decode(record: &Record<'_>) -> Result<Self> {
        Ok(Self {
            contains_null: record.required(509, Node::boolean)?,
            contains_nan: record.optional(518, Node::boolean)?,
            lower_bound: record.optional(510, Node::bytes)?,
            upper_bound: record.optional(511, Node::bytes)?,
        })
    }
}

fn fields() -> Vec<Field> {
    let summary = Type::Struct(vec![
        Field::required(509, "contains_null", Type::Boolean),
        Field::optional(518, "contains_nan", Type::Boolean),
        Field::optional(510, "lower_bound", Type::Binary),
        Field::optional(511, "upper_bound", Type::Binary),
    ]);
    vec![
        Field::required(500, "manifest_path", Type::String),
        Field::required(501, "manifest_length", Type::Long),
        Field::required(502, "partition_spec_id", Type::Int),
        Field::required(517, "content", Type::Int),
        Field::required(515, "sequence_number", Type::Long),
        Field::required(516, "min_sequence_number", Type::Long),
        Field::required(503, "added_snapshot_id", Type::Long),
        Field::required(504, "added_files_count", Type::Int),
        Field::required(505, "existing_files_count", Type::Int),
        Field::required(506, "deleted_files_count", Type::Int),
        Field::required(512, "added_rows_count", Type::Long),
        Field::required(513, "existing_rows_count", Type::Long),
        Field::required(514, "deleted_rows_count", Type::Long),
        Field::optional(
            507,
            "partitions",
            Type::List(Box::new(Field::required(508, "element", summary))),
        ),
        Field::optional(519, "key_metadata", Type::Binary),
    ]
}

pub fn write_manifest_list(snapshot: &Snapshot, manifests: &[ManifestFile]) -> Bytes {
    let parent = snapshot
        .parent_snapshot_id
        .map_or("null".to_owned(), |id| id.to_string());
    let header = [
        ("snapshot-id", snapshot.snapshot_id.to_string()),
        ("parent-snapshot-id", parent),
        ("sequence-number", snapshot.sequence_number.to_string()),
        ("format-version", "2".to_owned()),
    ];
    let mut writer = FileWriter::new(&record_schema("manifest_file", &fields()), &header);
    for manifest in manifests {
        let out = writer.record();
        out.string(&manifest.path);
        out.long(manifest.length);
        out.int(manifest.spec_id);
        out.int(manifest.has_deletes.into());
        out.long(manifest.sequence_number);
        out.long(manifest.min_sequence_number);
        out.long(manifest.added_snapshot_id);
        out.int(manifest.added_files);
        out.int(manifest.existing_files);
        out.int(manifest.deleted_files);
        out.long(manifest.added_rows);
        out.long(manifest.existing_rows);
        out.long(manifest.deleted_rows);
        out.optional(manifest.partitions.as_ref(), |out, summaries| {
            out.array(summaries.iter(), FieldSummary::encode)
        });
        out.optional(manifest.key_metadata.as_deref(), Writer::bytes);
    }
    writer.finish()
}

pub fn read_manifest_list(file: &[u8]) -> Result<Vec<ManifestFile>> {
    let mut manifests = Vec::new();
    read_file(file, &mut |record| {
        decode(record).map(|manifest| manifests.push(manifest))
    })
    .map_err(|error| FormatError(format!("cannot read the manifest list: {error}")))?;
    Ok(manifests)
}

fn decode(record: &Record<'_>) -> Result<ManifestFile> {
    Ok(ManifestFile {
        path: record.required(500, Node::string)?,
        length: record.required(501, Node::long)?,
        spec_id: record.required(502, Node::int)?,
        has_deletes: record.optional(517, Node::int)?.unwrap_or(0) != 0,
        sequence_number: record.optional(515, Node::long)?.unwrap_or(0),
        min_sequence_number: record.optional(516, Node::long)?.unwrap_or(0),
        added_snapshot_id: record.required(503, Node::long)?,
        // The counts have no safe default: readers skip a manifest that claims to have no files.
        added_files: record.required(504, Node::int)?,
        existing_files: record.required(505, Node::int)?,
        deleted_files: record.required(506, Node::int)?,
        added_rows: record.required(512, Node::long)?,
        existing_rows: record.required(513, Node::long)?,
        deleted_rows: record.required(514, Node::long)?,
        partitions: record.optional(507, |node| {
            node.list(|item| FieldSummary::decode(item.record()?).ok())
        })?,
        key_metadata: record.optional(519, Node::bytes)?,
    })
}
