//! The *run number*, which a log directory and its journal volume both store, so that startup recognizes an old snapshot of the log directory.
//!
//! The other log directories of a single node serve as such volumes for its first one, which has the metadata.
//!
//! The number grows at every start, and after a flush that has bypassed the journal: the journal cannot complete a snapshot from before either.
//!
//! Invariants:
//! * The log directory's number is durable before the volume's is written, so no crash leaves the volume ahead.
//! * The volume has one file for each id and path of a log directory. A copy that runs at another path therefore never stops the original.
//!
//! Both files have `DRN`, the format (1), the number and a CRC-32C. They fit in one sector.

use std::io::{self, IoSlice};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Buf, BufMut};
use parking_lot::Mutex;

use super::checkpoint::{SmallFile, read_small_file};
use super::journal_volume::VolumeError;
use super::log_manager::OpenError;
use dohle_base::disk::is_disk_full;
use dohle_base::disk::storage::{File, OpenMode, Storage, write_atomically};
use dohle_base::types::TopicId;

/// A run number, and the file that has it.
type RunFile = (u64, PathBuf);

const IN_LOG_DIR: &str = "journal.run";
const MAGIC: &[u8] = b"DRN\x01";

/// A log directory and the volume of its journal.
#[derive(Clone, Copy)]
pub(super) struct RunFiles<'a> {
    pub storage: &'a dyn Storage,
    pub dir: &'a Path,
    pub volume: &'a Path,
}

impl RunFiles<'_> {
    /// The end of the name of each file on the volume that was written for this path.
    fn suffix(self) -> String {
        let path = crc32c::crc32c(self.dir.as_os_str().as_bytes());
        format!("-{path:08x}.run")
    }

    fn on_volume(self, id: TopicId) -> PathBuf {
        self.volume.join(format!("dohle-{id}{}", self.suffix()))
    }

    /// The volume's intact files whose names begin and end like this, with their numbers.
    fn list(self, prefix: &str, suffix: &str) -> Result<Vec<(u64, PathBuf)>, OpenError> {
        let entries = match self.storage.list(self.volume) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            entries => entries.map_err(VolumeError::at(self.volume))?,
        };
        let mut found = Vec::new();
        for entry in entries {
            if entry.name.starts_with(prefix) && entry.name.ends_with(suffix) {
                let file = self.volume.join(&entry.name);
                let number = read(self.storage, &file).map_err(VolumeError::at(&file))?;
                found.extend(number.map(|number| (number, file)));
            }
        }
        Ok(found)
    }

    /// The log directory's number, which is `None` if its file is damaged, and the volume's number with its file. At a new path, the volume's is the
    /// highest of the directory's earlier paths.
    fn numbers(self, id: TopicId) -> Result<(Option<u64>, Option<RunFile>), OpenError> {
        let file = self.dir.join(IN_LOG_DIR);
        let own = read(self.storage, &file).map_err(OpenError::at(&file))?;
        let (listed, of_path) = (
            self.list(&format!("dohle-{id}-"), ".run")?,
            self.on_volume(id),
        );
        let listed = listed.into_iter();
        Ok((
            own,
            listed.max_by_key(|(number, file)| (*file == of_path, *number)),
        ))
    }

    /// The volume's file, if it has a later run than the log directory.
    pub fn later_run(self, id: TopicId) -> Result<Option<PathBuf>, OpenError> {
        Ok(match self.numbers(id)? {
            (Some(own), Some((number, file))) if number > own => Some(file),
            _ => None,
        })
    }

    /// A file of the volume that shows a run of any log directory at this path.
    pub fn any_run(self) -> Result<Option<PathBuf>, OpenError> {
        let found = self.list("dohle-", &self.suffix())?.pop();
        Ok(found.map(|(_, file)| file))
    }

    /// Stores a number above both stored ones. Returns `None` if a disk is full, which leaves this run without the protection.
    pub fn begin(self, id: TopicId) -> Result<Option<RunNumber>, OpenError> {
        let (own, of_volume) = self.numbers(id)?;
        let last = own.max(of_volume.map(|(number, _)| number));
        let number = last.unwrap_or(0).saturating_add(1);
        let create = |path: &Path| {
            let written = write_atomically(self.storage, path, &encode(number));
            match written.and_then(|()| self.storage.open(path, OpenMode::Write)) {
                Err(error) if is_disk_full(&error) => Ok(None),
                file => file.map(Some),
            }
        };
        let (own, other) = (self.dir.join(IN_LOG_DIR), self.on_volume(id));
        let Some(in_log_dir) = create(&own).map_err(OpenError::at(&own))? else {
            return Ok(None);
        };
        if !self.storage.exists(self.volume) {
            return Ok(None);
        }
        let on_volume = create(&other).map_err(VolumeError::at(&other))?;
        Ok(on_volume.map(|on_volume| RunNumber {
            in_log_dir,
            on_volume,
            number: Mutex::new(number),
            is_due: AtomicBool::new(false),
        }))
    }
}

/// The run number of a running broker.
#[derive(Debug)]
pub(super) struct RunNumber {
    in_log_dir: Arc<dyn File>,
    on_volume: Arc<dyn File>,
    /// Locked while the files are written.
    number: Mutex<u64>,
    is_due: AtomicBool,
}

impl RunNumber {
    /// Blocks on the log directory's disk, unless another thread is raising the number. That thread then raises it once more.
    pub fn raise(&self) -> io::Result<()> {
        self.is_due.store(true, Ordering::SeqCst);
        while self.is_due.load(Ordering::SeqCst)
            && let Some(mut number) = self.number.try_lock()
        {
            self.is_due.store(false, Ordering::SeqCst);
            *number = number.saturating_add(1);
            let bytes = encode(*number);
            self.in_log_dir.write_at(&mut [IoSlice::new(&bytes)], 0)?;
            self.in_log_dir.sync_data()?;
            // A sync would delay the journal, and a number that lags stops no start.
            self.on_volume.write_at(&mut [IoSlice::new(&bytes)], 0)?;
        }
        Ok(())
    }
}

fn encode(number: u64) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    out.put_u64(number);
    out.put_u32(crc32c::crc32c(&out));
    out
}

/// Returns 0 if the file is missing, and `None` if it is damaged.
fn read(storage: &dyn Storage, path: &Path) -> io::Result<Option<u64>> {
    Ok(match read_small_file(storage, path)? {
        SmallFile::Missing => Some(0),
        SmallFile::Unreadable => None,
        SmallFile::Bytes(bytes) => {
            let input = bytes.strip_prefix(MAGIC);
            let number = input.and_then(|mut input| input.try_get_u64().ok());
            number.filter(|number| encode(*number) == bytes)
        }
    })
}
