//! `required.files`: names the journal files that may have the only copy of acknowledged records, so that startup notices their absence.
//!
//! A file is listed durably before its first write. The list also has each file's *mark*, a recent group that was durable. Marks are overwritten in
//! place without a sync, so they can lag, but never lead. The list is deleted once the logs' own files have everything.
//!
//! A journal on its own volume can be newer than a snapshot of its log directory. The list then also has the last generation that the journal may
//! write, which is raised durably between the release of a file and its reuse.
//!
//! The file has `DRF`, the format (1), the journal's first generation, for each file its size and mark, the last generation if any, and a CRC-32C.
//! It fits in one sector.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use bytes::{Buf, BufMut};

use super::checkpoint::{SmallFile, read_small_file};
use dohle_base::disk::storage::{File, OpenMode, Storage, write_atomically};

pub(super) const REQUIRED_FILES: &str = "required.files";
const MAGIC: &[u8] = b"DRF\x01";

/// A group of the journal. Groups are ordered as they were written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct GroupId {
    pub generation: u64,
    pub number: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Mark {
    pub group: GroupId,
    /// The start of the group in its file.
    pub position: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RequiredFiles {
    pub first_generation: u64,
    /// A later generation overwrites entries that the logs' own files may lack. `None` if the journal is in the log directory.
    pub last_generation: Option<u64>,
    /// The prepared size of each file. 0 if the file is not in use.
    pub bytes: [u64; 2],
    pub marks: [Option<Mark>; 2],
}

impl RequiredFiles {
    pub fn new(first_generation: u64) -> Self {
        Self {
            first_generation,
            last_generation: None,
            bytes: [0; 2],
            marks: [None; 2],
        }
    }

    /// Returns `None` if the list is missing or damaged.
    pub fn read(storage: &dyn Storage, dir: &Path) -> io::Result<Option<Self>> {
        let path = dir.join(REQUIRED_FILES);
        let list = match read_small_file(storage, &path)? {
            SmallFile::Missing => return Ok(None),
            SmallFile::Unreadable => None,
            SmallFile::Bytes(bytes) => Self::decode(&bytes),
        };
        if list.is_none() {
            dohle_base::warn!(file = %path.display(), "ignoring damaged list of the journal's files");
        }
        Ok(list)
    }

    pub fn write(&self, storage: &dyn Storage, dir: &Path) -> io::Result<()> {
        write_atomically(storage, &dir.join(REQUIRED_FILES), &self.encode())
    }

    /// Like `write`, but without a sync, and only if the list exists. Returns its file.
    pub fn overwrite(&self, storage: &dyn Storage, dir: &Path) -> io::Result<Arc<dyn File>> {
        let file = storage.open(&dir.join(REQUIRED_FILES), OpenMode::Write)?;
        file.write_at(&mut [IoSlice::new(&self.encode())], 0)?;
        Ok(file)
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        out.put_u64(self.first_generation);
        for (bytes, mark) in self.bytes.into_iter().zip(self.marks) {
            out.put_u64(bytes);
            out.put_u64(mark.map_or(0, |mark| mark.group.generation));
            out.put_u32(mark.map_or(0, |mark| mark.group.number));
            out.put_u64(mark.map_or(0, |mark| mark.position));
        }
        if let Some(generation) = self.last_generation {
            out.put_u64(generation);
        }
        out.put_u32(crc32c::crc32c(&out));
        out
    }

    fn decode(encoded: &[u8]) -> Option<Self> {
        let mut input = encoded.strip_prefix(MAGIC)?;
        let mut list = Self::new(input.try_get_u64().ok()?);
        for (bytes, mark) in list.bytes.iter_mut().zip(&mut list.marks) {
            *bytes = input.try_get_u64().ok()?;
            let group = GroupId {
                generation: input.try_get_u64().ok()?,
                number: input.try_get_u32().ok()?,
            };
            let position = input.try_get_u64().ok()?;
            *mark = (group.generation > 0).then_some(Mark { group, position });
        }
        // Without this field, only the four bytes of the CRC remain.
        list.last_generation = input.try_get_u64().ok();
        (list.encode() == encoded).then_some(list)
    }
}
