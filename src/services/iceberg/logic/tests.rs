//! Fixtures for the unit tests. `testing/sim/tables` tests the committer and its jobs as a whole.

use crate::progress::Progress;
use dohle_iceberg_format::{NewTable, TableMetadata};

pub(crate) fn metadata(uuid: &str, progress: &Progress) -> TableMetadata {
    let table = NewTable {
        schema: crate::rows::base_schema(),
        properties: progress.to_properties(),
    };
    TableMetadata::create(&table, uuid.to_owned(), "s3://b/t/".to_owned(), 0)
}
