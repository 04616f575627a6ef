//! A commit in the form of the REST catalog API, and its effect on table metadata. Only the updates that dohle sends are supported.

use std::collections::{BTreeMap, BTreeSet};

use dohle_base::cold::CollectMap;
use serde::{Deserialize, Serialize};

use crate::metadata::parse_schema;
use crate::{
    FormatError, MAIN_BRANCH, MetadataLogEntry, PartitionSpec, Partitioner, Schema, Snapshot,
    SnapshotLogEntry, SnapshotRef, TableMetadata,
};

/// Refers to the schema or spec that the same commit added.
pub(crate) const LAST_ADDED: i32 = -1;
const DEFAULT_PREVIOUS_VERSIONS: i32 = 100;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Commit {
    pub requirements: Vec<Requirement>,
    pub updates: Vec<Update>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(
    tag = "type",
    rename_all = "kebab-case",
    rename_all_fields = "kebab-case"
)]
pub enum Requirement {
    AssertTableUuid {
        uuid: String,
    },
    /// With `None`, the reference must not exist.
    AssertRefSnapshotId {
        #[serde(rename = "ref")]
        name: String,
        snapshot_id: Option<i64>,
    },
    AssertLastAssignedFieldId {
        last_assigned_field_id: i32,
    },
    AssertCurrentSchemaId {
        current_schema_id: i32,
    },
    AssertLastAssignedPartitionId {
        last_assigned_partition_id: i32,
    },
    AssertDefaultSpecId {
        default_spec_id: i32,
    },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(
    tag = "action",
    rename_all = "kebab-case",
    rename_all_fields = "kebab-case"
)]
pub enum Update {
    AddSchema {
        schema: Schema,
        #[serde(default)]
        last_column_id: i32,
    },
    SetCurrentSchema {
        schema_id: i32,
    },
    AddSpec {
        spec: PartitionSpec,
    },
    SetDefaultSpec {
        spec_id: i32,
    },
    AddSnapshot {
        snapshot: Snapshot,
    },
    SetSnapshotRef {
        ref_name: String,
        #[serde(flatten)]
        reference: SnapshotRef,
    },
    RemoveSnapshotRef {
        ref_name: String,
    },
    RemoveSnapshots {
        snapshot_ids: Vec<i64>,
    },
    SetProperties {
        updates: BTreeMap<String, String>,
    },
    RemoveProperties {
        removals: Vec<String>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CommitError {
    /// The table has changed. Reload it and retry.
    #[error("commit conflict: {0}")]
    Conflict(String),
    #[error("invalid commit: {0}")]
    Invalid(String),
}

impl From<FormatError> for CommitError {
    fn from(error: FormatError) -> Self {
        Self::Invalid(error.0)
    }
}

impl Update {
    pub fn set_main(snapshot_id: i64) -> Self {
        Self::SetSnapshotRef {
            ref_name: MAIN_BRANCH.to_owned(),
            reference: SnapshotRef::branch(snapshot_id),
        }
    }
}

impl Requirement {
    fn check(&self, table: &TableMetadata) -> Result<(), CommitError> {
        let (subject, holds) = match self {
            Self::AssertTableUuid { uuid } => {
                ("table UUID", uuid.eq_ignore_ascii_case(&table.table_uuid))
            }
            Self::AssertRefSnapshotId { name, snapshot_id } => (
                "snapshot of the branch",
                table.refs.get(name).map(|found| found.snapshot_id) == *snapshot_id,
            ),
            Self::AssertLastAssignedFieldId {
                last_assigned_field_id: id,
            } => ("last field id", *id == table.last_column_id),
            Self::AssertCurrentSchemaId {
                current_schema_id: id,
            } => ("current schema", *id == table.current_schema_id),
            Self::AssertLastAssignedPartitionId {
                last_assigned_partition_id: id,
            } => ("last partition field id", *id == table.last_partition_id),
            Self::AssertDefaultSpecId {
                default_spec_id: id,
            } => ("default partition spec", *id == table.default_spec_id),
        };
        if holds {
            Ok(())
        } else {
            Err(CommitError::Conflict(format!("the {subject} has changed")))
        }
    }
}

impl TableMetadata {
    /// Unlike `Update::set_main`, keeps the branch's retention settings.
    pub fn advance_main(&self, snapshot_id: i64) -> Update {
        match self.refs.get(MAIN_BRANCH) {
            Some(main) => Update::SetSnapshotRef {
                ref_name: MAIN_BRANCH.to_owned(),
                reference: SnapshotRef {
                    snapshot_id,
                    ..main.clone()
                },
            },
            None => Update::set_main(snapshot_id),
        }
    }

    /// The metadata after `commit`. `own_location` is the file of `self`, for the metadata log.
    pub fn apply(
        &self,
        commit: &Commit,
        own_location: &str,
        now_ms: i64,
    ) -> Result<Self, CommitError> {
        if self.format_version != 2 {
            return Err(CommitError::Invalid(format!(
                "format version {} is not supported",
                self.format_version
            )));
        }
        for requirement in &commit.requirements {
            requirement.check(self)?;
        }
        let mut next = self.clone();
        // Java refuses to load metadata whose times go backward, and the clocks of brokers differ.
        next.last_updated_ms = now_ms.max(self.last_updated_ms);
        next.update(&commit.updates)?;
        next.check_specs()?;
        next.update_snapshot_log(self);
        next.metadata_log.push(MetadataLogEntry {
            metadata_file: own_location.to_owned(),
            timestamp_ms: self.last_updated_ms,
        });
        let limit = next
            .properties
            .get("write.metadata.previous-versions-max")
            .and_then(|text| text.parse().ok())
            .unwrap_or(DEFAULT_PREVIOUS_VERSIONS);
        let excess = next
            .metadata_log
            .len()
            .saturating_sub(limit.max(1) as usize);
        next.metadata_log.drain(..excess);
        Ok(next)
    }

    fn update(&mut self, updates: &[Update]) -> Result<(), CommitError> {
        let (mut added_schema, mut added_spec) = (LAST_ADDED, LAST_ADDED);
        for update in updates {
            match update {
                Update::AddSchema {
                    schema,
                    last_column_id,
                } => {
                    added_schema = self.add_schema(schema)?;
                    self.last_column_id = self
                        .last_column_id
                        .max(*last_column_id)
                        .max(schema.highest_field_id());
                }
                Update::SetCurrentSchema {
                    schema_id: LAST_ADDED,
                } => self.current_schema_id = added_schema,
                Update::SetCurrentSchema { schema_id } => self.current_schema_id = *schema_id,
                Update::AddSpec { spec } => added_spec = self.add_spec(spec),
                Update::SetDefaultSpec {
                    spec_id: LAST_ADDED,
                } => self.default_spec_id = added_spec,
                Update::SetDefaultSpec { spec_id } => self.default_spec_id = *spec_id,
                Update::AddSnapshot { snapshot } => self.add_snapshot(snapshot)?,
                Update::SetSnapshotRef {
                    ref_name,
                    reference,
                } => {
                    let id = reference.snapshot_id;
                    if self.snapshot(id).is_none() {
                        return Err(CommitError::Invalid(format!(
                            "cannot set {ref_name} to unknown snapshot {id}"
                        )));
                    }
                    self.refs.insert(ref_name.clone(), reference.clone());
                }
                Update::RemoveSnapshotRef { ref_name } => {
                    self.refs.remove(ref_name);
                }
                Update::RemoveSnapshots { snapshot_ids } => {
                    self.snapshots
                        .retain(|snapshot| !snapshot_ids.contains(&snapshot.snapshot_id));
                    self.refs
                        .retain(|_, reference| !snapshot_ids.contains(&reference.snapshot_id));
                }
                Update::SetProperties { updates } => self.properties.extend(updates.clone()),
                Update::RemoveProperties { removals } => {
                    self.properties.retain(|name, _| !removals.contains(name))
                }
            }
        }
        self.current_snapshot_id = self.refs.get(MAIN_BRANCH).map(|main| main.snapshot_id);
        Ok(())
    }

    fn add_schema(&mut self, schema: &Schema) -> Result<i32, CommitError> {
        if let Some(id) = self.equal_schema_id(schema) {
            return Ok(id);
        }
        let mut ids = BTreeSet::new();
        if let Some(id) = schema.field_ids().into_iter().find(|id| !ids.insert(*id)) {
            return Err(CommitError::Invalid(format!("duplicate field id {id}")));
        }
        let mut names = BTreeSet::new();
        if let Some(column) = schema
            .columns()
            .iter()
            .find(|column| !names.insert(column.name.clone()))
        {
            return Err(CommitError::Invalid(format!(
                "duplicate column {}",
                column.name
            )));
        }
        if parse_schema(&serde_json::json!(schema).to_string()).is_none() {
            return Err(CommitError::Invalid(
                "the schema is nested too deeply or has an invalid type".to_owned(),
            ));
        }
        let schema_id = self.next_schema_id();
        self.schemas.push(Schema {
            schema_id,
            ..schema.clone()
        });
        Ok(schema_id)
    }

    fn add_spec(&mut self, spec: &PartitionSpec) -> i32 {
        if let Some(id) = self.equal_spec_id(&spec.fields) {
            return id;
        }
        let spec_id = self.next_spec_id();
        self.partition_specs.push(PartitionSpec {
            spec_id,
            fields: spec.fields.clone(),
        });
        self.last_partition_id = self.highest_partition_field_id();
        spec_id
    }

    fn add_snapshot(&mut self, snapshot: &Snapshot) -> Result<(), CommitError> {
        let Snapshot {
            snapshot_id,
            sequence_number,
            ..
        } = *snapshot;
        if self.snapshot(snapshot_id).is_some() {
            return Err(CommitError::Invalid(format!(
                "snapshot {snapshot_id} already exists"
            )));
        }
        if sequence_number <= self.last_sequence_number {
            return Err(CommitError::Conflict(format!(
                "sequence number {sequence_number} is already used"
            )));
        }
        self.last_sequence_number = sequence_number;
        self.last_updated_ms = self.last_updated_ms.max(snapshot.timestamp_ms);
        self.snapshots.push(snapshot.clone());
        Ok(())
    }

    /// Java binds all specs, old ones included, to the current schema when it loads a table.
    fn check_specs(&self) -> Result<(), CommitError> {
        let schema = self.schema()?;
        Partitioner::new(self.spec()?, schema)?;
        for field in self.partition_specs.iter().flat_map(|spec| &spec.fields) {
            if schema
                .field(&field.name)
                .is_some_and(|column| column.id != field.source_id)
            {
                return Err(CommitError::Invalid(format!(
                    "column {} has the name of a partition field",
                    field.name
                )));
            }
        }
        Ok(())
    }

    fn update_snapshot_log(&mut self, base: &Self) {
        if self.current_snapshot_id != base.current_snapshot_id
            && let Some(current) = self.current_snapshot()
        {
            let snapshot_id = current.snapshot_id;
            let is_new = base.snapshot(snapshot_id).is_none();
            let changed_ms = if is_new {
                current.timestamp_ms
            } else {
                self.last_updated_ms
            };
            let timestamp_ms = self
                .snapshot_log
                .last()
                .map_or(changed_ms, |last| last.timestamp_ms.max(changed_ms));
            self.snapshot_log.push(SnapshotLogEntry {
                snapshot_id,
                timestamp_ms,
            });
        }
        // A gap in the log would make time travel return the wrong snapshot.
        let live: BTreeSet<i64> = self
            .snapshots
            .iter()
            .map(|snapshot| snapshot.snapshot_id)
            .collect_set();
        if let Some(removed) = self
            .snapshot_log
            .iter()
            .rposition(|entry| !live.contains(&entry.snapshot_id))
        {
            self.snapshot_log.drain(..=removed);
        }
    }
}
