//! The shutdown summary: one file with the state of a directory's logs, which a clean shutdown writes and the next startup consumes.
//!
//! The file is a sequence of frames, each with a 32-bit length, a CRC-32C and a body. A body has `DSS`, the format (1), the number of the last
//! checkpoint, the file system's time, and a list of logs. Each log is its directory name and its entry (`startup::log_summary`), both with a length.
//!
//! Startup uses an entry only if all of these hold, and otherwise opens the log from its files:
//!
//! * The directory has the clean shutdown marker and the same last checkpoint. Every broker that runs in between changes one of them.
//! * The log's directory has the expected file names and sizes.
//! * No file's change time is later than the summary. This reveals offline tools, restored backups and edits.
//!
//! Damage that changes neither a size nor a time is found by the checksums in the entry, when the data is read or scrubbed.

use std::io::{self, IoSlice};
use std::sync::Arc;

use bytes::{Buf, BufMut};
use parking_lot::Mutex;

use super::checkpoints::{LoadedCheckpoints, LogIncarnation};
use super::{FoundLog, Opening, ReplicaStore};
use crate::directory::checkpoint::parse_directory_name;
use crate::integrity::manifest::{get_option, put_option};
use crate::partition::partition_log::{PartitionLog, remove_files};
use crate::startup::log_summary::get_owner;
use crate::startup::recovery::OpenLog;
use dohle_base::disk::storage::{File, OpenMode, read_exact_at};
use dohle_base::parallel;
use dohle_base::types::TimestampMs;

pub(crate) const SUMMARY: &str = "shutdown.summary";
const MAGIC: &[u8] = b"DSS\x01";
const FRAME_HEADER_BYTES: u64 = 8;
/// A frame ends with the first log that exceeds this size. Only one frame is in memory at a time.
const FRAME_BYTES: usize = if cfg!(test) { 400 } else { 1 << 20 };

/// A summary that is being written.
#[derive(Debug)]
pub struct SummaryWriter {
    file: Arc<dyn File>,
    position: u64,
    /// The start of every frame's body.
    prefix: Vec<u8>,
    logs: Vec<u8>,
}

impl SummaryWriter {
    /// Adds a log that was closed cleanly.
    pub fn add(&mut self, log: &PartitionLog) -> io::Result<()> {
        if !log.can_be_summarized() {
            return Ok(());
        }
        let mut entry = Vec::with_capacity(512);
        log.summarize(&mut entry);
        for field in [log.topic_partition().to_string().as_bytes(), &entry] {
            self.logs
                .put_u32(u32::try_from(field.len()).map_err(io::Error::other)?);
            self.logs.put_slice(field);
        }
        if self.logs.len() >= FRAME_BYTES {
            self.write_frame()?;
        }
        Ok(())
    }

    fn write_frame(&mut self) -> io::Result<()> {
        let len = u32::try_from(self.prefix.len() + self.logs.len()).map_err(io::Error::other)?;
        let crc = crc32c::crc32c_append(crc32c::crc32c(&self.prefix), &self.logs);
        let header = [len, crc].map(u32::to_be_bytes);
        self.file.write_at(
            &mut [header.as_flattened(), &self.prefix, &self.logs].map(IoSlice::new),
            self.position,
        )?;
        self.position += FRAME_HEADER_BYTES + u64::from(len);
        self.logs.clear();
        Ok(())
    }

    pub fn finish(mut self) -> io::Result<()> {
        self.write_frame()?;
        self.file.sync_data()
    }
}

/// Returns `None` at the end of the file, and for a damaged frame.
fn read_frame(file: &dyn File, position: &mut u64) -> Option<Vec<u8>> {
    let mut header = [[0; 4]; 2];
    read_exact_at(file, header.as_flattened_mut(), *position).ok()?;
    let ([len, crc], start) = (
        header.map(u32::from_be_bytes),
        *position + FRAME_HEADER_BYTES,
    );
    *position = start + u64::from(len);
    let mut body = (*position <= file.len().ok()?).then(|| vec![0; len as usize])?;
    read_exact_at(file, &mut body, start).ok()?;
    (crc32c::crc32c(&body) == crc).then_some(body)
}

fn get_field<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = input.try_get_u32().ok()? as usize;
    input.split_off(..len)
}

impl ReplicaStore {
    /// Call this after the logs are closed and the checkpoints are written. Startup uses the complete frames of an unfinished summary.
    pub fn begin_summary(&self) -> io::Result<SummaryWriter> {
        self.remove_summary()?;
        let file = self
            .storage
            .open(&self.path().join(SUMMARY), OpenMode::Create)?;
        let mut prefix = MAGIC.to_vec();
        prefix.put_u64(self.written.lock().last_number);
        put_option(&mut prefix, &file.modified()?, |out, time| {
            out.put_i64(time.0)
        });
        Ok(SummaryWriter {
            file,
            position: 0,
            prefix,
            logs: Vec::new(),
        })
    }

    pub(super) fn remove_summary(&self) -> io::Result<()> {
        remove_files(&*self.storage, &[self.path().join(SUMMARY)])
    }

    /// The logs that the summary still describes. Errors are left to the code that opens the remaining logs.
    pub(super) fn summarized_logs(
        &self,
        found: &LoadedCheckpoints,
        opening: &Opening<'_>,
    ) -> Vec<FoundLog> {
        let Ok(file) = self
            .storage
            .open(&self.path().join(SUMMARY), OpenMode::Read)
        else {
            return Vec::new();
        };
        let (confirmed, mut position) = (Mutex::new(Vec::new()), 0);
        while let Some(frame) = read_frame(&*file, &mut position)
            && let Some(mut input) = frame.strip_prefix(MAGIC)
            && input.try_get_u64() == Ok(found.last_number())
            && let Some(written) = get_option(&mut input, |input| {
                input.try_get_i64().ok().map(TimestampMs)
            })
        {
            let entries =
                std::iter::from_fn(|| Some((get_field(&mut input)?, get_field(&mut input)?)));
            let logs: Vec<FoundLog> = entries
                .filter_map(|(name, entry)| self.restore(name, entry, found, opening))
                .collect();
            parallel::for_each(logs, opening.threads, |mut restored| {
                if restored.log.confirm_summary(written).unwrap_or(false) {
                    opening.progress.expect(1, 0);
                    opening.progress.log_opened();
                    confirmed.lock().push(restored);
                }
            });
        }
        confirmed.into_inner()
    }

    fn restore(
        &self,
        name: &[u8],
        mut entry: &[u8],
        found: &LoadedCheckpoints,
        opening: &Opening<'_>,
    ) -> Option<FoundLog> {
        let name = str::from_utf8(name).ok()?;
        let (topic_partition, owner) = (parse_directory_name(name)?, get_owner(&mut entry)?);
        self.count.resume_from(owner.after_checkpoint);
        let checkpointed = found.of(&topic_partition, owner.after_checkpoint);
        let open = OpenLog {
            config: (opening.config_of)(&topic_partition.topic),
            topic_partition,
            topic_id: owner.topic_id,
            recovery_point: checkpointed.recovery_point,
            log_start: checkpointed.log_start,
            clean: true,
            has_journal: true,
            was_compacted: checkpointed.cleaned.is_some(),
            cleaned_below: checkpointed.cleaned.unwrap_or_default(),
        };
        let mut log = PartitionLog::from_summary(
            Arc::clone(&self.storage),
            self.path().join(name).into(),
            open,
            &mut entry,
        )?;
        log.incarnation = LogIncarnation::since(owner.after_checkpoint, &self.count);
        log.set_cleaner_checkpoint(checkpointed.cleaned);
        Some(FoundLog {
            log,
            is_future: false,
            high_watermark: checkpointed.high_watermark,
        })
    }
}

#[cfg(test)]
mod tests;
