//! Schedules the merges, snapshot expiry and sweeps of one table. Their failures are reported, and never stop new records.

use crate::erasure::ErasurePass;
use crate::error::{ErrorKind, Result};
use crate::merge;
use crate::merge_plan::{Policy, plan};
use crate::sweep::Sweeper;
use crate::table::{Session, Table};

/// A failed merge can leave files behind, so it is not repeated after every commit.
const MERGE_BACKOFF_MS: i64 = 60_000;
const MAX_EXPIRY_COMMITS: usize = 25;

#[derive(Default)]
pub(crate) struct Maintenance {
    pub sweeper: Sweeper,
    /// The time and message.
    merge_error: Option<(i64, String)>,
    cleanup_error: Option<String>,
    erasure: Option<ErasurePass>,
}

impl Maintenance {
    /// Returns whether another merge should follow at once.
    pub(crate) async fn merge(
        &mut self,
        table: &mut Table<'_>,
        session: &mut Session,
        is_idle: bool,
    ) -> bool {
        let now_ms = table.host.now_ms();
        let backoff_ms = MERGE_BACKOFF_MS.min(table.settings.cleanup_interval_ms);
        self.merge_error
            .take_if(|(at_ms, _)| (now_ms - *at_ms).abs() >= backoff_ms);
        if !table.settings.is_maintained || self.merge_error.is_some() {
            return false;
        }
        try_merge(table, session, &mut self.erasure, is_idle)
            .await
            .unwrap_or_else(|error| {
                self.sweeper.expect_garbage();
                if error.kind != ErrorKind::Conflict {
                    self.merge_error = Some((
                        now_ms,
                        format!("cannot merge the files of table {}: {error}", table.name),
                    ));
                }
                false
            })
    }

    pub(crate) async fn clean(&mut self, table: &mut Table<'_>, session: &mut Session) {
        let error = self
            .try_clean(table, session)
            .await
            .err()
            .filter(|error| error.kind != ErrorKind::Conflict);
        self.cleanup_error = error.map(|error| {
            format!(
                "cannot delete the unused files of table {}: {error}",
                table.name
            )
        });
    }

    async fn try_clean(&mut self, table: &mut Table<'_>, session: &mut Session) -> Result<()> {
        if !table.allows_cleanup() {
            return Ok(());
        }
        // The sweep comes first, because it needs no free space.
        if self.sweeper.run(table).await? {
            return table.fence(session).await;
        }
        for _ in 0..MAX_EXPIRY_COMMITS {
            let commit = table.with_expiry(Vec::new(), 0);
            if commit.updates.is_empty() {
                break;
            }
            table.send(&commit).await?;
        }
        Ok(())
    }

    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        self.merge_error
            .iter()
            .map(|(_, message)| message)
            .chain(&self.cleanup_error)
            .cloned()
    }
}

async fn try_merge(
    table: &mut Table<'_>,
    session: &mut Session,
    erasure: &mut Option<ErasurePass>,
    is_idle: bool,
) -> Result<bool> {
    table.recover(session).await?;
    *erasure = ErasurePass::next(*erasure, table, &session.inventory);
    let policy = Policy {
        target_bytes: table.destination().file_bytes(),
        max_input_bytes: table.host.permit_bytes(),
        sequence_number: table.metadata().last_sequence_number,
        is_idle,
        erasure: *erasure,
    };
    let merges = plan(&session.inventory, &policy);
    if merges.is_empty() {
        return Ok(false);
    }
    let before = (
        session.inventory.files.len(),
        session.inventory.size_bytes(),
    );
    let (change, full_files) = merge::run(table, &session.inventory, &merges).await?;
    let mut progress = table.progress.clone();
    if let Some(pass) = erasure.filter(|pass| pass.ends_with(&session.inventory, &change)) {
        progress.erased_ms = Some(pass.started_ms);
    }
    // Such a merge is progress even if it adds files.
    let has_cleaned = (change.removed.iter())
        .filter_map(|path| session.inventory.files.get(path))
        .any(|file| file.is_shared() || file.deleted.count() > 0);
    table.commit(session, change, progress).await?;
    session.inventory.update(table).await?;
    let inventory = &mut session.inventory;
    for path in full_files {
        if let Some(file) = inventory.files.get_mut(path.as_str()) {
            file.is_full = true;
        }
    }
    let has_improved =
        has_cleaned || inventory.files.len() < before.0 || inventory.size_bytes() < before.1;
    Ok(has_improved && !plan(inventory, &policy).is_empty())
}
