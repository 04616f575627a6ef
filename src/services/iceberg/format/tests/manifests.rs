//! Manifests and manifest lists.
//!
//! `files` has one table with three rows, each in its own file. Each column `NAME` has an identity partition field, and its copies `NAME__N` have other transforms.
//! pyiceberg 0.12 wrote the rows with Zstandard manifests, and Iceberg Java 1.12 rewrote the manifest with Snappy.

use super::*;
use crate::avro::{FileWriter, Node, read_file};

fn added(partition: Partition) -> Entry {
    let metrics = Metrics {
        record_count: 3,
        ..Metrics::default()
    };
    Entry {
        status: Status::Added,
        snapshot_id: None,
        sequence_number: None,
        file_sequence_number: None,
        file: DataFile::parquet(Content::Data, "file".into(), partition, 9, metrics),
    }
}

fn write(table: &TableMetadata, entries: &[Entry]) -> Result<(bytes::Bytes, ManifestFile)> {
    write_manifest(
        table,
        table.default_spec_id,
        "manifest".into(),
        &snapshot(5),
        entries,
    )
}

fn value_of(datum: &Option<Datum>) -> Value<'static> {
    match datum.clone() {
        None => Value::Null,
        Some(Datum::Boolean(value)) => Value::Boolean(value),
        Some(Datum::Int(value)) => Value::Int(value),
        Some(Datum::Long(value)) => Value::Long(value),
        Some(Datum::Float(value)) => Value::Float(value),
        Some(Datum::Double(value)) => Value::Double(value),
        Some(Datum::Decimal(value)) => Value::Decimal(value),
        Some(Datum::Bytes(value)) => Value::Bytes(value.into()),
    }
}

#[test]
fn partitions_and_summaries_match_other_engines() {
    let table = TableMetadata::parse(include_bytes!("files/metadata.json")).unwrap();
    let schema = table.schema().unwrap();
    let original = |field: &Field| {
        let name = field.name.split("__").next().unwrap();
        schema.field(name).unwrap().id as usize - 1
    };
    let partitioner = Partitioner::new(table.spec().unwrap(), schema).unwrap();
    let theirs = read_manifest_list(include_bytes!("files/java-list.avro"))
        .unwrap()
        .remove(0);
    for file in [
        include_bytes!("files/java.avro").as_slice(),
        include_bytes!("files/pyiceberg.avro"),
    ] {
        let entries = read_manifest(&table, &theirs, file).unwrap();
        assert_eq!(entries.len(), 3);
        for Entry { file, .. } in &entries {
            let row: Vec<_> = schema
                .fields
                .iter()
                .map(|field| value_of(&file.partition[original(field)]))
                .collect();
            assert_eq!(partitioner.partition(&row), file.partition);
            assert_eq!(
                file.metrics.lower_bounds[&2],
                file.partition[1].as_ref().unwrap().to_bytes()
            );
            assert_eq!(
                serde_json::from_value::<DataFile>(json!(file)).unwrap(),
                *file
            );
        }
        let (file, ours) = write(&table, &entries).unwrap();
        assert_eq!(ours.partitions, theirs.partitions);
        assert_eq!(read_manifest(&table, &ours, &file).unwrap(), entries);
        let list = [ours, theirs.clone()];
        assert_eq!(
            read_manifest_list(&write_manifest_list(&snapshot(5), &list)).unwrap(),
            list
        );
    }
}

#[test]
fn summaries_exclude_nan_and_follow_promotion() {
    let old = partitioned(&table_of(&[("1 é", Type::Float)]), &[("1 é", "identity")]);
    let new = apply(
        &old,
        &old.change_schema(Schema::new(vec![Field::optional(1, "1 é", Type::Double)])),
    );
    let entries = [Some(-1.5), None, Some(f32::NAN), Some(-0.0)]
        .map(|value| added(vec![value.map(Datum::Float)]));
    let expected = FieldSummary {
        contains_null: true,
        contains_nan: Some(true),
        lower_bound: Some((-1.5_f64).to_le_bytes().into()),
        upper_bound: Some((-0.0_f64).to_le_bytes().into()),
    };
    assert_eq!(
        write(&new, &entries).unwrap().1.partitions.unwrap(),
        [expected]
    );
    let (file, manifest) = write(&old, &entries).unwrap();
    let unpartitioned = partitioned(&new, &[]);
    let dropped = apply(
        &unpartitioned,
        &unpartitioned.change_schema(Schema::new(vec![])),
    );
    for table in [new, dropped] {
        assert_eq!(
            read_manifest(&table, &manifest, &file).unwrap()[0]
                .file
                .partition,
            [Some(Datum::Double(-1.5))]
        );
    }
}

#[test]
fn entries_inherit_and_are_counted_across_blocks() {
    let table = table_of(&[]);
    let mut entry = added(vec![]);
    entry.file = DataFile {
        content: Content::EqualityDeletes,
        key_metadata: Some(vec![1; 40_000]),
        equality_ids: vec![1, 2],
        sort_order_id: Some(3),
        referenced_data_file: Some("data".into()),
        ..entry.file
    };
    let old = |status, number| Entry {
        status,
        snapshot_id: Some(7),
        sequence_number: Some(number),
        ..entry.clone()
    };
    let (file, manifest) = write(
        &table,
        &[
            entry.clone(),
            old(Status::Existing, 2),
            old(Status::Deleted, 1),
        ],
    )
    .unwrap();
    assert!(manifest.has_deletes);
    assert_eq!(
        (
            manifest.min_sequence_number,
            manifest.existing_files,
            manifest.deleted_rows
        ),
        (2, 1, 3)
    );
    let read = read_manifest(&table, &manifest, &file).unwrap();
    let numbers: Vec<_> = read
        .iter()
        .map(|entry| {
            (
                entry.snapshot_id.unwrap(),
                entry.sequence_number.unwrap(),
                entry.file_sequence_number,
            )
        })
        .collect();
    assert_eq!(numbers, [(105, 5, Some(5)), (7, 2, None), (105, 1, None)]);
    assert_eq!(read[2].file, entry.file);
    for length in 0..file.len() {
        assert!(read_manifest(&table, &manifest, &file[..length]).is_err());
    }
    assert!(write(&table, &[entry, added(vec![])]).is_err());
    assert!(write(&table, &[added(vec![None])]).is_err());
}

#[test]
fn empty_values_cannot_exhaust_memory() {
    let mut writer = FileWriter::new(&json!({"type": "array", "items": "null"}), &[]);
    writer.record().long(i64::MAX);
    assert_eq!(
        read_file(&writer.finish(), &mut |_| Ok(())).unwrap_err().0,
        "a record is too large"
    );
}

/// Reads a record that has `data` as a field of type `kind`, and checks the position of the next field.
fn read_field(kind: &str, data: &[u8]) -> Result<()> {
    let kind: serde_json::Value = serde_json::from_str(&kind.replace('\'', "\"")).unwrap();
    let fields = json!([{"type": kind, "order": 1, "aliases": 1}, {"type": "int", "field-id": 7}]);
    let mut writer = FileWriter::new(&json!({"type": "record", "fields": fields}), &[]);
    writer
        .record()
        .0
        .extend(data.iter().copied().chain([42_u8]));
    read_file(&writer.finish(), &mut |record| {
        assert_eq!(record.required(7, Node::int)?, 21);
        Ok(())
    })
}

#[test]
fn only_the_layout_of_a_schema_must_be_valid() {
    let redefined = "[{'type':'int','name':'a.1'},{'type':'fixed','name':'b.1','size':2},'a.1']";
    read_field(redefined, &[4, 0, 0]).unwrap();
    read_field("{'type':{'type':[['null','null']]}}", &[0, 2]).unwrap();
    read_field("{'type':'enum'}", &[9]).unwrap();
    read_field("{'type':'map','values':'boolean'}", &[2, 2, 255, 9, 0]).unwrap();
    read_field("'int'", &[255, 255, 255, 255, 255, 1]).unwrap();
    let nested = |depth| format!("{}'null'{}", "[".repeat(depth), "]".repeat(depth));
    read_field(&nested(31), &[0; 31]).unwrap();
    let error = |kind: &str| read_field(kind, &[0; 32]).unwrap_err().0;
    assert_eq!(error(&nested(32)), "a value is nested too deeply");
    let recursive = "{'type':'record','name':'r','fields':[{'type':['null','r']}]}";
    assert_eq!(error(recursive), "the Avro schema is invalid");
}
