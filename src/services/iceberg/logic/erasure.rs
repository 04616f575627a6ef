//! Schedules the passes that rewrite every file with deleted rows, so that `max.compaction.lag.ms` also erases values from a table.
//!
//! The table stores the start of the last complete pass, so a new committer does not extend the wait.

use crate::inventory::{Inventory, LiveFile};
use crate::snapshot::Change;
use crate::table::Table;

#[derive(Clone, Copy)]
pub(crate) struct ErasurePass {
    pub started_ms: i64,
    /// Later files wait for the next pass, so that a pass over a busy table ends.
    sequence_number: i64,
}

impl ErasurePass {
    /// Continues `running`, or starts a pass if one is due.
    pub(crate) fn next(
        running: Option<Self>,
        table: &Table<'_>,
        inventory: &Inventory,
    ) -> Option<Self> {
        let (settings, now_ms) = (table.settings, table.host.now_ms());
        let interval_ms = settings
            .max_compaction_lag_ms?
            .max(settings.cleanup_interval_ms);
        let is_over = |start_ms: i64| (now_ms - start_ms).abs() >= interval_ms;
        if !table.progress.erased_ms.is_none_or(is_over) {
            return None;
        }
        let new = Self {
            started_ms: now_ms,
            sequence_number: table.metadata().last_sequence_number,
        };
        // A file that cannot be rewritten must not exempt all later files.
        let running = running.filter(|pass| !is_over(pass.started_ms));
        running
            .into_iter()
            .chain([new])
            .find(|pass| !pass.ends_with(inventory, &Change::default()))
    }

    pub(crate) fn includes(self, file: &LiveFile) -> bool {
        file.deleted.count() > 0 && file.sequence_number <= self.sequence_number
    }

    pub(crate) fn ends_with(self, inventory: &Inventory, change: &Change) -> bool {
        let mut files = inventory.files.iter();
        files.all(|(path, file)| !self.includes(file) || change.removed.contains(path))
    }
}

pub(crate) fn warning(table: &Table<'_>, inventory: &Inventory) -> Option<String> {
    table.settings.max_compaction_lag_ms?;
    let max_bytes = table.host.permit_bytes() as i64;
    let (path, _) = inventory
        .files
        .iter()
        .find(|(_, file)| file.deleted.count() > 0 && file.size_bytes > max_bytes)?;
    Some(format!(
        "max.compaction.lag.ms cannot erase the deleted rows in {path}, because this broker rewrites only files of up to {max_bytes} bytes; rewrite the file with another engine"
    ))
}
