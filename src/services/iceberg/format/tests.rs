//! Tests of the public interface, and their shared tables.

mod commits;
mod manifests;
mod partitions;

use std::collections::BTreeMap;

use serde_json::json;

use crate::*;

fn table_of(columns: &[(&str, Type)]) -> TableMetadata {
    let fields = columns
        .iter()
        .map(|(name, kind)| Field::optional(0, name, kind.clone()))
        .collect();
    let table = NewTable {
        schema: Schema::new(fields),
        properties: BTreeMap::new(),
    };
    TableMetadata::create(&table, "uuid".into(), "/t".into(), 0)
}

/// The commit and its result both pass through JSON.
fn apply(table: &TableMetadata, commit: &Commit) -> TableMetadata {
    let commit = serde_json::from_str(&json!(commit).to_string()).unwrap();
    let next = table
        .apply(&commit, &format!("v{}", table.last_sequence_number), 0)
        .unwrap();
    assert_eq!(TableMetadata::parse(&next.to_json()).unwrap(), next);
    next
}

fn terms(terms: &[(&str, &str)]) -> Vec<PartitionTerm> {
    terms
        .iter()
        .map(|(column, transform)| PartitionTerm {
            column: column.to_string(),
            transform: transform.to_string().into(),
        })
        .collect()
}

fn partitioned(table: &TableMetadata, by: &[(&str, &str)]) -> TableMetadata {
    apply(table, &table.change_spec(&terms(by)).0.unwrap())
}

fn snapshot(number: i64) -> Snapshot {
    Snapshot {
        snapshot_id: 100 + number,
        parent_snapshot_id: None,
        sequence_number: number,
        timestamp_ms: 1000 - number,
        manifest_list: "list".into(),
        summary: [("operation".into(), "append".into())].into(),
        schema_id: Some(0),
    }
}
