//! The commands that create a cluster from existing data: a Kafka cluster, a backup or a surviving node.

pub(crate) mod import;
pub(crate) mod restore;
pub(crate) mod restore_progress;
pub(crate) mod standalone;
