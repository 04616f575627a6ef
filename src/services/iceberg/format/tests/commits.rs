//! Metadata and commits.

use super::*;

fn unconditional(updates: Vec<Update>) -> Commit {
    Commit {
        requirements: vec![],
        updates,
    }
}

fn append(number: i64) -> Commit {
    unconditional(vec![
        Update::AddSnapshot {
            snapshot: snapshot(number),
        },
        Update::set_main(100 + number),
    ])
}

#[test]
fn commits_have_the_rest_form() {
    let commit = Commit {
        requirements: vec![Requirement::AssertRefSnapshotId {
            name: "main".into(),
            snapshot_id: None,
        }],
        updates: vec![Update::set_main(7)],
    };
    let expected = json!({
        "requirements": [{"type": "assert-ref-snapshot-id", "ref": "main", "snapshot-id": null}],
        "updates": [{"action": "set-snapshot-ref", "ref-name": "main", "type": "branch", "snapshot-id": 7}],
    });
    assert_eq!(json!(commit), expected);
}

#[test]
fn stale_and_invalid_commits_fail() {
    let empty = table_of(&[("a", Type::Int)]);
    let with = |id, name| {
        Schema::new(vec![
            Field::optional(1, "a", Type::Int),
            Field::optional(id, name, Type::Int),
        ])
    };
    let table = apply(
        &apply(&empty, &append(2)),
        &empty.change_schema(with(2, "b")),
    );
    let table = partitioned(&table, &[("a", "bucket[2]")]);
    let mut stale = empty.change_schema(with(2, "c")).requirements.split_off(1);
    stale.extend([
        Requirement::AssertTableUuid {
            uuid: "other".into(),
        },
        Requirement::AssertRefSnapshotId {
            name: "main".into(),
            snapshot_id: None,
        },
        Requirement::AssertLastAssignedPartitionId {
            last_assigned_partition_id: 999,
        },
    ]);
    let stale = stale.into_iter().map(|requirement| Commit {
        requirements: vec![requirement],
        updates: vec![],
    });
    for commit in stale.chain([append(1)]) {
        assert!(
            matches!(table.apply(&commit, "", 0), Err(CommitError::Conflict(_))),
            "{commit:?}"
        );
    }
    for commit in [
        append(2),
        unconditional(vec![Update::set_main(5)]),
        unconditional(vec![Update::SetCurrentSchema { schema_id: -1 }]),
        table.change_schema(with(1, "c")),
        table.change_schema(with(3, "a")),
        table.change_schema(with(2, &table.spec().unwrap().fields[0].name)),
        table.change_schema(Schema::new(vec![])),
    ] {
        assert!(
            matches!(table.apply(&commit, "", 0), Err(CommitError::Invalid(_))),
            "{commit:?}"
        );
    }
}

#[test]
fn logs_are_trimmed_and_their_times_never_decrease() {
    let mut table = table_of(&[("a", Type::Int)]);
    table
        .properties
        .insert("write.metadata.previous-versions-max".into(), "2".into());
    for number in 1..=4 {
        table = apply(&table, &append(number));
    }
    table = apply(
        &table,
        &unconditional(vec![Update::RemoveSnapshots {
            snapshot_ids: vec![102],
        }]),
    );
    let log: Vec<_> = table
        .snapshot_log
        .iter()
        .map(|entry| (entry.snapshot_id, entry.timestamp_ms))
        .collect();
    assert_eq!(log, [(103, 999), (104, 999)]);
    let files: Vec<_> = table
        .metadata_log
        .iter()
        .map(|entry| &entry.metadata_file)
        .collect();
    assert_eq!(files, ["v3", "v4"]);
    assert_eq!((table.snapshots.len(), table.last_updated_ms), (3, 999));
    assert_eq!(table.current_snapshot(), Some(&snapshot(4)));
}

#[test]
fn sparse_and_newer_metadata_parses() {
    let mut json = json!({
        "format-version": 3, "location": "/t", "current-snapshot-id": -1, "refs": null, "next-row-id": 5,
        "schemas": [{"type": "struct", "fields": [{"id": 1, "name": "v", "required": false, "type": "variant"}]}],
    });
    let table: TableMetadata = serde_json::from_value(json.clone()).unwrap();
    assert_eq!((table.format_version, table.current_snapshot_id), (3, None));
    assert!(table.schema().is_err() && table.spec().is_ok());
    assert_eq!(json!(table)["next-row-id"], 5);
    json["current-snapshot-id"] = json!(101);
    assert!(TableMetadata::parse(json.to_string().as_bytes()).is_err());
    json["snapshots"] = json!([snapshot(1)]);
    let table = TableMetadata::parse(json.to_string().as_bytes()).unwrap();
    assert_eq!(table.refs["main"].snapshot_id, 101);
}

#[test]
fn deep_schemas_are_renumbered_and_survive_json() {
    let child = |name, kind| Box::new(Field::required(0, name, kind));
    let mut kind = Type::Map(
        child("key", Type::Fixed(3)),
        child("value", Type::List(child("element", Type::Uuid))),
    );
    for _ in 0..32 {
        kind = Type::Struct(vec![*child("nested", kind)]);
    }
    let schema = table_of(&[("deep", kind), ("b", Type::Int)])
        .schemas
        .remove(0);
    assert_eq!(schema.field("b").unwrap().id, 2);
    let table = table_of(&[]);
    let table = apply(&table, &table.change_schema(schema.clone()));
    assert_eq!(table.schema().unwrap().fields, schema.fields);
    assert_eq!(table.last_column_id, 37);
    assert_eq!(
        table.change_schema(schema).updates,
        [Update::SetCurrentSchema { schema_id: 1 }]
    );
}
