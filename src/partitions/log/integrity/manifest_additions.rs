//! The file that extends a long manifest, so that the cost of a segment roll does not grow with the log.
//!
//! Each record has `DSA`, the format (1), the CRC of the manifest that it extends, a 32-bit length, and a manifest of the log's last segments. Those
//! segments replace the listed ones from their first offset on. Reading stops at the first invalid record.
//!
//! The file never holds a removal. A reader that ignores it sees an older manifest that is still correct. Every rewrite of the manifest deletes
//! the file.

use std::io::{self, IoSlice};
use std::path::Path;

use bytes::{Buf, BufMut};

use super::manifest::Manifest;
use crate::directory::checkpoint::{SmallFile, read_small_file};
use dohle_base::disk::storage::{OpenMode, Storage};

pub(crate) const ADDITIONS: &str = "segments.manifest.additions";
const MAGIC: &[u8] = b"DSA\x01";
/// Rewriting a smaller manifest writes no more than an addition does.
const MIN_MANIFEST_BYTES: u64 = if cfg!(test) { 0 } else { 4096 };
/// The manifest is rewritten when the additions reach this multiple of its size.
const MAX_GROWTH: u64 = 4;

/// The additions to a manifest that this process has written.
#[derive(Debug, Clone, Copy)]
pub(super) struct Additions {
    manifest_crc: [u8; 4],
    manifest_bytes: u64,
    bytes: u64,
}

impl Additions {
    pub(super) fn to(manifest: &[u8]) -> Self {
        Self {
            manifest_crc: manifest.last_chunk().copied().unwrap_or_default(),
            manifest_bytes: manifest.len() as u64,
            bytes: 0,
        }
    }

    pub(super) fn has_room(&self) -> bool {
        (MIN_MANIFEST_BYTES..).contains(&self.manifest_bytes)
            && self.bytes < MAX_GROWTH * self.manifest_bytes
    }

    /// The record is durable on return. Fails with `NotFound` if another program has deleted or resized the file.
    pub(super) fn append(
        mut self,
        storage: &dyn Storage,
        dir: &Path,
        addition: &[u8],
    ) -> io::Result<Self> {
        let file = storage.open(&dir.join(ADDITIONS), OpenMode::Create)?;
        if file.len()? != self.bytes {
            return Err(io::ErrorKind::NotFound.into());
        }
        let mut record = [MAGIC, &self.manifest_crc].concat();
        record.put_u32(u32::try_from(addition.len()).map_err(io::Error::other)?);
        record.put_slice(addition);
        file.write_at(&mut [IoSlice::new(&record)], self.bytes)?;
        file.sync_data()?;
        if self.bytes == 0 {
            storage.sync_dir(dir)?;
        }
        self.bytes += record.len() as u64;
        Ok(self)
    }

    /// Extends the manifest with the records that belong to it.
    pub(super) fn apply(
        self,
        storage: &dyn Storage,
        dir: &Path,
        mut manifest: Manifest,
    ) -> io::Result<Manifest> {
        if self.has_room()
            && let SmallFile::Bytes(bytes) = read_small_file(storage, &dir.join(ADDITIONS))?
        {
            let mut input = bytes.as_slice();
            while let Some(addition) = self.next_record(&mut input)
                && let Some(first) = addition.segments.first()
            {
                let mut segments = manifest.segments;
                segments.truncate(
                    segments.partition_point(|entry| entry.base_offset() < first.base_offset()),
                );
                segments.extend(addition.segments);
                manifest = Manifest {
                    segments,
                    ..addition
                };
            }
        }
        Ok(manifest)
    }

    fn next_record(&self, input: &mut &[u8]) -> Option<Manifest> {
        *input = input
            .strip_prefix(MAGIC)?
            .strip_prefix(&self.manifest_crc)?;
        let len = input.try_get_u32().ok()? as usize;
        Manifest::decode(input.split_off(..len)?)
    }
}
