//! Table metadata and its JSON form.
//!
//! Metadata of other format versions also parses, so that the caller can report the version.

use std::collections::BTreeMap;

use dohle_base::cold::CollectMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;
use serde_json::{Value as Json, json};

use crate::{FormatError, PartitionSpec, Result, Schema};

pub const MAIN_BRANCH: &str = "main";
const FIRST_PARTITION_FIELD_ID: i32 = 1000;

// With `remote`, the derives generate inherent functions, which the trait implementations below wrap.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self", rename_all = "kebab-case")]
pub struct TableMetadata {
    pub format_version: i32,
    #[serde(default, deserialize_with = "or_default")]
    pub table_uuid: String,
    pub location: String,
    #[serde(default, deserialize_with = "or_default")]
    pub last_sequence_number: i64,
    #[serde(default, deserialize_with = "or_default")]
    pub last_updated_ms: i64,
    #[serde(default, deserialize_with = "or_default")]
    pub last_column_id: i32,
    #[serde(default, deserialize_with = "or_default")]
    pub current_schema_id: i32,
    /// Omits schemas with types that format version 2 lacks.
    #[serde(default, deserialize_with = "supported_schemas")]
    pub schemas: Vec<Schema>,
    #[serde(default, deserialize_with = "or_default")]
    pub default_spec_id: i32,
    #[serde(default, deserialize_with = "or_default")]
    pub partition_specs: Vec<PartitionSpec>,
    #[serde(default, deserialize_with = "or_default")]
    pub last_partition_id: i32,
    #[serde(default, deserialize_with = "or_default")]
    pub properties: BTreeMap<String, String>,
    #[serde(
        default,
        deserialize_with = "read_snapshot_id",
        serialize_with = "write_snapshot_id"
    )]
    pub current_snapshot_id: Option<i64>,
    #[serde(default, deserialize_with = "or_default")]
    pub refs: BTreeMap<String, SnapshotRef>,
    #[serde(default, deserialize_with = "or_default")]
    pub snapshots: Vec<Snapshot>,
    #[serde(default, deserialize_with = "or_default")]
    pub snapshot_log: Vec<SnapshotLogEntry>,
    #[serde(default, deserialize_with = "or_default")]
    pub metadata_log: Vec<MetadataLogEntry>,
    /// Preserved but not interpreted: sort orders, statistics and unknown members.
    #[serde(flatten)]
    pub other: BTreeMap<String, Json>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Snapshot {
    pub snapshot_id: i64,
    #[serde(
        default,
        deserialize_with = "read_snapshot_id",
        skip_serializing_if = "Option::is_none"
    )]
    pub parent_snapshot_id: Option<i64>,
    #[serde(default, deserialize_with = "or_default")]
    pub sequence_number: i64,
    pub timestamp_ms: i64,
    #[serde(default, deserialize_with = "or_default")]
    pub manifest_list: String,
    /// Must include `operation`.
    #[serde(default, deserialize_with = "or_default")]
    pub summary: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schema_id: Option<i32>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct SnapshotRef {
    pub snapshot_id: i64,
    /// `branch` or `tag`.
    #[serde(rename = "type")]
    pub kind: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min_snapshots_to_keep: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_snapshot_age_ms: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_ref_age_ms: Option<i64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct SnapshotLogEntry {
    pub snapshot_id: i64,
    pub timestamp_ms: i64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct MetadataLogEntry {
    pub metadata_file: String,
    pub timestamp_ms: i64,
}

/// A new table is unpartitioned and unsorted.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct NewTable {
    pub schema: Schema,
    pub properties: BTreeMap<String, String>,
}

impl SnapshotRef {
    pub fn branch(snapshot_id: i64) -> Self {
        Self {
            snapshot_id,
            kind: "branch".to_owned(),
            min_snapshots_to_keep: None,
            max_snapshot_age_ms: None,
            max_ref_age_ms: None,
        }
    }
}

impl TableMetadata {
    /// Renumbers the fields, as every catalog does.
    pub fn create(table: &NewTable, uuid: String, location: String, now_ms: i64) -> Self {
        let schema = table.schema.renumbered();
        let mut properties = table.properties.clone();
        // A reserved property: catalogs interpret it and do not store it.
        properties.remove("format-version");
        Self {
            format_version: 2,
            table_uuid: uuid,
            location,
            last_sequence_number: 0,
            last_updated_ms: now_ms,
            last_column_id: schema.highest_field_id(),
            current_schema_id: schema.schema_id,
            schemas: vec![schema],
            default_spec_id: 0,
            partition_specs: vec![PartitionSpec::default()],
            last_partition_id: FIRST_PARTITION_FIELD_ID - 1,
            properties,
            current_snapshot_id: None,
            refs: BTreeMap::new(),
            snapshots: Vec::new(),
            snapshot_log: Vec::new(),
            metadata_log: Vec::new(),
            other: [
                ("default-sort-order-id".to_owned(), json!(0)),
                (
                    "sort-orders".to_owned(),
                    json!([{"order-id": 0, "fields": []}]),
                ),
            ]
            .into_iter()
            .collect_map(),
        }
    }

    pub fn parse(json: &[u8]) -> Result<Self> {
        serde_json::from_slice(json)
            .map_err(|error| FormatError(format!("invalid table metadata: {error}")))
    }

    #[expect(clippy::expect_used, reason = "all map keys are strings")]
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("table metadata is serializable")
    }

    pub fn schema(&self) -> Result<&Schema> {
        let (id, version) = (self.current_schema_id, self.format_version);
        self.schemas
            .iter()
            .find(|schema| schema.schema_id == id)
            .ok_or_else(|| {
                FormatError(format!(
                    "schema {id} is missing or has an unsupported type (format version {version})"
                ))
            })
    }

    pub fn spec(&self) -> Result<&PartitionSpec> {
        self.spec_by_id(self.default_spec_id)
    }

    pub fn spec_by_id(&self, id: i32) -> Result<&PartitionSpec> {
        self.partition_specs
            .iter()
            .find(|spec| spec.spec_id == id)
            .ok_or_else(|| FormatError(format!("partition spec {id} is missing")))
    }

    pub fn current_snapshot(&self) -> Option<&Snapshot> {
        self.snapshot(self.current_snapshot_id?)
    }

    pub fn snapshot(&self, id: i64) -> Option<&Snapshot> {
        self.snapshots
            .iter()
            .rfind(|snapshot| snapshot.snapshot_id == id)
    }

    pub(crate) fn highest_partition_field_id(&self) -> i32 {
        let fields = self.partition_specs.iter().flat_map(|spec| &spec.fields);
        fields
            .map(|field| field.field_id)
            .fold(FIRST_PARTITION_FIELD_ID - 1, i32::max)
            .max(self.last_partition_id)
    }

    /// Derives the members that a catalog may omit.
    fn completed(mut self) -> Self {
        if let Some(id) = self.current_snapshot_id {
            self.refs
                .entry(MAIN_BRANCH.to_owned())
                .or_insert_with(|| SnapshotRef::branch(id));
        }
        self.current_snapshot_id = self.refs.get(MAIN_BRANCH).map(|main| main.snapshot_id);
        if self.partition_specs.is_empty() {
            self.partition_specs.push(PartitionSpec::default());
        }
        self.last_column_id = self
            .schemas
            .iter()
            .map(Schema::highest_field_id)
            .fold(self.last_column_id, i32::max);
        self.last_sequence_number = self
            .snapshots
            .iter()
            .map(|snapshot| snapshot.sequence_number)
            .fold(self.last_sequence_number, i64::max);
        self
    }
}

impl Serialize for TableMetadata {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Self::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for TableMetadata {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let table = Self::deserialize(deserializer)?.completed();
        // A writer would otherwise treat the table as empty, and replace its contents.
        if let (Some(id), None) = (table.current_snapshot_id, table.current_snapshot()) {
            return Err(serde::de::Error::custom(format!(
                "the current snapshot {id} is missing"
            )));
        }
        Ok(table)
    }
}

/// Treats `null` like a missing member.
pub(crate) fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

fn supported_schemas<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Schema>, D::Error> {
    let schemas: Vec<Box<RawValue>> = or_default(deserializer)?;
    Ok(schemas
        .iter()
        .filter_map(|json| parse_schema(json.get()))
        .collect())
}

pub(crate) fn parse_schema(json: &str) -> Option<Schema> {
    serde_json::from_str(json).ok()
}

fn read_snapshot_id<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<i64>, D::Error> {
    Ok(Option::deserialize(deserializer)?.filter(|id| *id != -1))
}

/// Older Java readers require a number.
fn write_snapshot_id<S: Serializer>(id: &Option<i64>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_i64(id.unwrap_or(-1))
}
