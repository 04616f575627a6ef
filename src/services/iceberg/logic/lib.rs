//! The decisions of Iceberg tables: commits, upserts and maintenance. `services/iceberg/README.md` has the design.
//!
//! A [`Committer`] keeps one topic's table up to date, and [`job::run`] writes its data files. All I/O, time and randomness come from the
//! traits in `environment`.

mod committer;
mod dead_letters;
mod drift;
mod environment;
mod epochs;
mod erasure;
mod error;
mod expiry;
mod files;
mod ingest;
mod inventory;
pub mod job;
mod key_changes;
mod key_encodings;
mod key_order;
mod key_recorder;
mod key_survey;
mod maintenance;
mod merge;
mod merge_plan;
mod migrate;
mod names;
mod partitioning;
mod placeholders;
mod position_deletes;
mod progress;
mod restores;
mod row_buffer;
mod row_index;
pub mod rows;
mod settings;
mod snapshot;
mod source_table;
pub mod status;
mod sweep;
mod table;
#[cfg(test)]
mod tests;
mod upsert_state;
mod upserts;

pub use committer::{Committer, Report, take_over};
pub use dead_letters::DEAD_LETTER_SUFFIX;
pub use environment::*;
pub use epochs::LogEpochs;
pub use error::*;
pub use names::metadata_path;
pub use progress::{
    Gap, GapCause, Identity, OWNER, Position, Progress, TOPIC_ID, without_record_values,
};
pub use restores::{Ancestor, Missed};
pub use settings::{KeyScope, Settings};
