//! `meta.properties.copy`: a checksummed copy of a log directory's identity, used at startup to restore a damaged original.
//!
//! Kafka's tools read and write only `meta.properties`. A complete original that differs from the copy in more than
//! one byte is therefore assumed to be an intentional change, and replaces the copy.

use std::io;
use std::path::{Path, PathBuf};

use super::log_manager::{LogManager, OpenError};
use dohle_base::disk::log_dir::META_PROPERTIES;
use dohle_base::disk::log_dir_storage::{confirming_damage, is_shortage};
use dohle_base::disk::storage::{OpenMode, Storage, read_exact_at, write_atomically};
use dohle_base::types::NodeId;

pub(super) const COPY: &str = "meta.properties.copy";
/// The name under which the most recent damaged original is kept.
const DAMAGED: &str = "meta.properties.damaged";
const CHECKSUM_PREFIX: &str = "#crc32c=";
const KEYS: [&str; 4] = ["cluster.id=", "directory.id=", "node.id=", "version="];
const MAX_BYTES: u64 = 64 << 10;

impl LogManager {
    /// Restores each damaged or missing `meta.properties` of this node, before `claim`. Returns the restored files. `plain` is the storage without
    /// I/O error monitoring, on which a read error does not take the directory offline.
    pub fn restore_identities(
        &self,
        plain: &dyn Storage,
        node: NodeId,
    ) -> Result<Vec<PathBuf>, OpenError> {
        let mut restored = Vec::new();
        for dir in self.dirs().iter().filter(|dir| dir.is_online()) {
            let path = dir.path().join(META_PROPERTIES);
            let own = format!("node.id={node}");
            let copy =
                read_copy(plain, dir.path()).filter(|copy| copy.lines().any(|line| line == own));
            let Some(copy) = copy.filter(|copy| is_damaged(read(plain, &path), copy)) else {
                continue;
            };
            if plain.exists(&path) {
                let kept = dir.path().join(DAMAGED);
                // Remove an earlier damaged original, which may be a file or even a directory. If one remains, the rename reports it.
                let _ = plain.remove_dir_all(&kept);
                let _ = plain.remove_file(&kept);
                plain.rename(&path, &kept).map_err(OpenError::at(&path))?;
            }
            write_atomically(plain, &path, copy.as_bytes()).map_err(OpenError::at(&path))?;
            restored.push(path);
        }
        Ok(restored)
    }

    /// Brings the copies up to date, after `claim`.
    pub fn copy_identities(&self, plain: &dyn Storage) {
        for dir in self.dirs().iter().filter(|dir| dir.is_online()) {
            let original = read(plain, &dir.path().join(META_PROPERTIES)).ok();
            let Some(text) = original.and_then(|bytes| String::from_utf8(bytes).ok()) else {
                continue;
            };
            let path = dir.path().join(COPY);
            if read_copy(plain, dir.path()).as_ref() != Some(&text)
                && let Err(error) = write_atomically(plain, &path, with_checksum(&text).as_bytes())
            {
                dohle_base::warn!(file = %path.display(), %error, "cannot write the copy of meta.properties");
            }
        }
    }
}

fn with_checksum(text: &str) -> String {
    format!(
        "{text}{CHECKSUM_PREFIX}{:08x}\n",
        crc32c::crc32c(text.as_bytes())
    )
}

fn read(storage: &dyn Storage, path: &Path) -> io::Result<Vec<u8>> {
    confirming_damage(|| {
        let file = storage.open(path, OpenMode::Read)?;
        let mut bytes = vec![0; file.len()?.min(MAX_BYTES) as usize];
        read_exact_at(&*file, &mut bytes, 0)?;
        Ok(bytes)
    })
}

/// The original's text, if the copy is intact.
fn read_copy(storage: &dyn Storage, dir: &Path) -> Option<String> {
    let copy = String::from_utf8(read(storage, &dir.join(COPY)).ok()?).ok()?;
    let (text, _) = copy.rsplit_once(CHECKSUM_PREFIX)?;
    (with_checksum(text) == copy).then(|| text.to_owned())
}

fn is_damaged(original: io::Result<Vec<u8>>, copy: &str) -> bool {
    let bytes = match original {
        Ok(bytes) => bytes,
        Err(error) => {
            return error.kind() != io::ErrorKind::PermissionDenied && !is_shortage(&error);
        }
    };
    if bytes == copy.as_bytes() {
        return false;
    }
    let different = bytes.iter().zip(copy.bytes()).filter(|(a, b)| **a != *b);
    let is_flipped = bytes.len() == copy.len() && different.count() == 1;
    let Ok(text) = std::str::from_utf8(&bytes) else {
        return true;
    };
    let has = |text: &str, key| text.lines().any(|line| line.starts_with(key));
    let lacks_key = KEYS
        .into_iter()
        .any(|key| has(copy, key) && !has(text, key));
    is_flipped || lacks_key || copy.starts_with(text) || text.contains('\0')
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use dohle_base::disk::memory::MemStorage;

    #[test]
    fn a_damaged_identity_is_restored_and_a_changed_one_is_kept() {
        let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
        let logs = LogManager::open(Arc::clone(&storage), vec!["/a".into()]).unwrap();
        let id = logs.claim(NodeId(1), Some("cluster")).unwrap()[0];
        logs.copy_identities(&*storage);
        let path = Path::new("/a").join(META_PROPERTIES);
        let intact = read(&*storage, &path).unwrap();
        let restored = |node| {
            logs.restore_identities(&*storage, NodeId(node))
                .unwrap()
                .len()
        };
        assert_eq!(restored(1), 0);
        for position in 0..intact.len() {
            let mut flipped = intact.clone();
            flipped[position] ^= 1 << (position % 8);
            for damaged in [&flipped[..], &intact[..position]] {
                write_atomically(&*storage, &path, damaged).unwrap();
                assert_eq!(restored(1), 1, "{position}");
                assert_eq!(read(&*storage, &path).unwrap(), intact);
            }
        }
        storage.remove_file(&path).unwrap();
        assert_eq!((restored(2), restored(1)), (0, 1), "only its own node");

        let other = dohle_base::types::TopicId(uuid::Uuid::from_u128(5)).to_string();
        let changed = String::from_utf8(intact)
            .unwrap()
            .replace(&id.to_string(), &other);
        write_atomically(&*storage, &path, changed.as_bytes()).unwrap();
        assert_eq!(restored(1), 0);
    }
}
