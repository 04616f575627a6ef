//! Creates a journal's two files in the background, when the load first needs them.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use dohle_base::disk::{is_disk_full, is_shortage};
use dohle_log::{Journal, Urgency};

/// A journal is created for a single active partition after this many small flushes.
pub(super) const LONE_FLUSHES: u32 = 64;
/// How full the active journal file is when preparation of the other file starts, and when it becomes urgent.
const PREPARE_AT_PERCENT: u64 = 10;
const HURRY_AT_PERCENT: u64 = 50;

const DESCRIPTOR_RETRY: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 5 });
/// Long, because each attempt takes space from the logs for a moment.
const FULL_DISK_RETRY: Duration = Duration::from_secs(300);

/// The state of one of a journal's two files.
#[derive(Debug, Default)]
enum JournalFile {
    #[default]
    Missing,
    Preparing(JoinHandle<std::io::Result<()>>, Arc<Urgency>),
    Ready,
    /// Descriptors or space were short. The preparation is repeated at this time.
    Postponed(Instant),
    /// The file cannot be created, and the journal is no longer used.
    Failed,
}

#[derive(Debug, Default)]
pub(super) struct JournalFiles {
    files: [JournalFile; 2],
    /// The flushes of a single partition since startup.
    lone_flushes: u32,
}

impl JournalFiles {
    /// Whether the active file exists, for a group with this many logs. Until it does, logs flush their own files.
    pub fn has_active(&mut self, journal: &Journal, logs: usize) -> bool {
        let (active, filled) = (journal.active(), journal.filled_percent());
        let is_needed = logs > 1 || journal.has_own_volume();
        if is_needed || self.lone_flushes >= LONE_FLUSHES {
            self.prepare(journal, active, is_needed);
        } else {
            self.lone_flushes += 1;
        }
        if filled >= PREPARE_AT_PERCENT {
            self.prepare(journal, 1 - active, filled >= HURRY_AT_PERCENT);
        }
        self.is_ready(active, false)
    }

    /// Returns false if the other file cannot be created or, without `wait`, is not ready yet.
    pub fn has_other(&mut self, journal: &Journal, wait: bool) -> bool {
        let other = 1 - journal.active();
        self.prepare(journal, other, true);
        self.is_ready(other, wait)
    }

    #[cfg(any(test, feature = "test-hooks"))]
    pub fn prepare_now(&mut self, journal: &Journal) -> std::io::Result<()> {
        for (index, file) in self.files.iter_mut().enumerate() {
            journal.preparation(index, true)()?;
            *file = JournalFile::Ready;
        }
        Ok(())
    }

    /// Starts creating a missing file on a background thread. `hurry` means that the file is needed now.
    fn prepare(&mut self, journal: &Journal, index: usize, hurry: bool) {
        let Some(file) = self.files.get_mut(index) else {
            return;
        };
        if matches!(file, JournalFile::Postponed(due) if *due <= Instant::now()) {
            *file = JournalFile::Missing;
        }
        if let JournalFile::Missing = file {
            let urgency = Arc::new(Urgency::default());
            let preparation = journal.preparation_with(index, Arc::clone(&urgency));
            let thread = std::thread::Builder::new().name("journal-prepare".into());
            // If the thread cannot be spawned, the next call retries.
            if let Ok(handle) = thread.spawn(preparation) {
                *file = JournalFile::Preparing(handle, urgency);
            }
        }
        if hurry && let JournalFile::Preparing(_, urgency) = file {
            urgency.hurry();
        }
    }

    /// Whether the file is ready for writes. With `wait`, blocks until a preparation in progress ends.
    pub fn is_ready(&mut self, index: usize, wait: bool) -> bool {
        let Some(file) = self.files.get_mut(index) else {
            return false;
        };
        if let JournalFile::Preparing(handle, _) = file
            && (wait || handle.is_finished())
            && let JournalFile::Preparing(handle, _) = std::mem::replace(file, JournalFile::Failed)
        {
            match handle.join() {
                Ok(Ok(())) => *file = JournalFile::Ready,
                Ok(Err(error)) => {
                    dohle_base::warn!(%error, "failed to create the journal; flushing each log separately");
                    if is_shortage(&error) {
                        let delay = if is_disk_full(&error) {
                            FULL_DISK_RETRY
                        } else {
                            DESCRIPTOR_RETRY
                        };
                        *file = JournalFile::Postponed(Instant::now() + delay);
                    }
                }
                Err(_) => dohle_base::error!("journal creation panicked"),
            }
        }
        matches!(file, JournalFile::Ready)
    }
}

impl Drop for JournalFiles {
    fn drop(&mut self) {
        for file in std::mem::take(&mut self.files) {
            if let JournalFile::Preparing(handle, urgency) = file {
                urgency.give_up();
                // The result is irrelevant, because nothing was written to that file.
                let _ = handle.join();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::disk::fault::{EMFILE, FaultStorage, Op};
    use dohle_base::disk::memory::MemStorage;
    use dohle_base::disk::storage::Storage;

    #[test]
    fn journal_is_created_after_a_shortage_of_descriptors() {
        let disk = FaultStorage::new(Arc::new(MemStorage::default()));
        disk.create_dir_all("/a".as_ref()).unwrap();
        disk.fail_times("/a", Op::Open, EMFILE, 1);
        let journal = Journal::new(Arc::new(disk), "/a".into(), 4096);
        let mut files = JournalFiles::default();
        assert!(!files.has_other(&journal, true));
        assert!(files.has_other(&journal, true));
    }
}
