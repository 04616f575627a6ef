//! The file in which a replica of a compacted log notes when it was last complete. It lies in the partition directory, so an old copy has an old stamp.
//!
//! The file has `DST`, the format (1), the topic id, three numbers that replication defines, and a CRC-32C. It is overwritten in place and never synced,
//! because an older or missing stamp only claims less.

use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::{Buf, BufMut};

use super::partition_log::PartitionLog;
use crate::directory::checkpoint::{SmallFile, read_small_file};
use dohle_base::disk::storage::{OpenMode, Storage};
use dohle_base::types::TopicId;

pub(crate) const SYNC_STAMP: &str = "sync-stamp";
const MAGIC: &[u8] = b"DST\x01";

/// Can be used without the log's lock.
#[derive(Debug)]
pub struct SyncStampFile {
    storage: Arc<dyn Storage>,
    path: PathBuf,
    topic_id: TopicId,
}

impl PartitionLog {
    pub fn sync_stamp_file(&self) -> SyncStampFile {
        SyncStampFile {
            storage: Arc::clone(&self.storage),
            path: self.dir.join(SYNC_STAMP),
            topic_id: self.topic_id(),
        }
    }
}

impl SyncStampFile {
    pub fn write(&self, fields: [i64; 3]) -> io::Result<()> {
        let file = self.storage.open(&self.path, OpenMode::Create)?;
        file.write_at(&mut [IoSlice::new(&self.encode(fields))], 0)
    }

    /// Returns `None` if the file is missing or damaged.
    pub fn read(&self) -> io::Result<Option<[i64; 3]>> {
        let SmallFile::Bytes(bytes) = read_small_file(&*self.storage, &self.path)? else {
            return Ok(None);
        };
        let start = MAGIC.len() + size_of::<u128>();
        let mut input = bytes.get(start..).unwrap_or_default();
        let fields = [(); 3].map(|()| input.try_get_i64().unwrap_or_default());
        Ok((self.encode(fields) == bytes).then_some(fields))
    }

    fn encode(&self, fields: [i64; 3]) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.put_u128(self.topic_id.0.as_u128());
        fields.into_iter().for_each(|field| bytes.put_i64(field));
        bytes.put_u32(crc32c::crc32c(&bytes));
        bytes
    }
}
