//! The Iceberg table format, version 2: schemas, partition specs, metadata and manifests. The crate does no I/O.

mod avro;
pub mod columnar;
mod commit;
mod datum;
mod evolution;
mod manifest;
mod manifest_list;
mod metadata;
mod partition;
mod schema;
#[cfg(test)]
mod tests;
mod transform;

pub use commit::{Commit, CommitError, Requirement, Update};
pub use datum::Datum;
pub use dohle_registry_formats::typed::Value;
pub use manifest::{Content, DataFile, Entry, Metrics, Status, read_manifest, write_manifest};
pub use manifest_list::{FieldSummary, ManifestFile, read_manifest_list, write_manifest_list};
pub use metadata::{
    MAIN_BRANCH, MetadataLogEntry, NewTable, Snapshot, SnapshotLogEntry, SnapshotRef, TableMetadata,
};
pub use partition::{Partition, PartitionField, PartitionSpec, PartitionTerm, Partitioner};
pub use schema::{Field, Schema, Type};
pub use transform::Transform;

/// A file or a value that violates the format, or uses an unsupported part of it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct FormatError(pub String);

type Result<T, E = FormatError> = std::result::Result<T, E>;
