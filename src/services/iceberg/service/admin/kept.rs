//! Reads the sizes of kept tables from the catalog, because these tables have no committer.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use crate::Tables;
use dohle_iceberg_format::TableMetadata;
use dohle_iceberg_logic::Progress;
use dohle_iceberg_logic::status::{State, TableStatus};

/// For all tables together. The remaining sizes stay unknown.
const TIMEOUT: Duration = Duration::from_secs(1);

pub async fn add_kept_sizes(tables: &Tables, statuses: &mut [TableStatus]) {
    let deadline = Instant::now() + TIMEOUT;
    for status in statuses {
        if status.state != State::Kept {
            continue;
        }
        let Ok(catalogs) = tables.catalogs() else {
            return;
        };
        let Ok(loaded) = timeout_at(deadline, catalogs.inspect(&status.table)).await else {
            return;
        };
        if let Some(loaded) = loaded {
            describe(&loaded.metadata, status);
        }
    }
}

fn describe(metadata: &TableMetadata, status: &mut TableStatus) -> Option<()> {
    let progress = Progress::of(metadata).ok()??;
    let total = |name: &str| match metadata.current_snapshot() {
        Some(snapshot) => snapshot.summary.get(name)?.parse::<u64>().ok(),
        None => Some(0),
    };
    status.rows = total("total-records")?.saturating_sub(total("total-position-deletes")?);
    status.files = total("total-data-files")?;
    status.size_bytes = total("total-files-size")?;
    status.dead_letters = progress.dead_letters;
    status.missing_offsets += progress.missing_offsets;
    status.location = Some(metadata.location.clone());
    Some(())
}
