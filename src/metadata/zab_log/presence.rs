//! Checks that the files of an open log are still the ones that a restart would read.
//!
//! Writes to a deleted file succeed. Without these checks, a node would acknowledge changes that it loses at its next start.

use std::io;
use std::path::Path;

use crate::{ZabLog, ZabLogError};
use dohle_base::disk::identity::is_displaced;
use dohle_base::disk::storage::{OpenMode, Storage, read_exact_at};

fn displaced(path: &Path) -> ZabLogError {
    let reason = "the metadata file was deleted or replaced while the node was running. Start the node again: it fetches the metadata from \
               the other voters, or reports the next step";
    ZabLogError::io(path, io::Error::other(reason))
}

impl ZabLog {
    /// Fails if the file that is being written was deleted or replaced, alone or with its directory. Cheap enough for every write.
    pub fn check_open_file(&self) -> Result<(), ZabLogError> {
        match self.open.as_ref().zip(self.segments.back()) {
            Some((open, info)) if is_displaced(open.writer.file(), &info.path) => {
                Err(displaced(&info.path))
            }
            Some(_) => Ok(()),
            None => self
                .displaced_extent()
                .map_or(Ok(()), |path| Err(displaced(&path))),
        }
    }

    /// Also fails if another file that a restart needs is missing, or if the last write was overwritten in place.
    pub fn check_files(&self) -> Result<(), ZabLogError> {
        self.check_open_file()?;
        let snapshot = self.snapshots.back().copied();
        let segments = self
            .segments
            .iter()
            .filter(|segment| Some(segment.last) > snapshot);
        let segments = segments.map(|segment| segment.path.clone());
        let mut needed = segments.chain(snapshot.map(|zxid| self.snapshot_path(zxid)));
        if let Some(missing) = needed.find(|path| !self.storage.exists(path)) {
            return Err(displaced(&missing));
        }
        let last_batch = self.open.as_ref().and_then(|open| open.last_batch);
        let Some(((position, written), info)) = last_batch.zip(self.segments.back()) else {
            return Ok(());
        };
        let mut found = written;
        let file = self.storage.inner.open(&info.path, OpenMode::Read);
        match file.and_then(|file| read_exact_at(&*file, &mut found, position)) {
            Ok(()) if found != written => Err(displaced(&info.path)),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(displaced(&info.path))
            }
            // Other errors, such as too many open files, prove nothing about the file.
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::Arc;

    use super::*;
    use dohle_base::disk::storage::RealStorage;
    use dohle_base::types::Zxid;
    use dohle_zab::{Proposal, Write};

    #[test]
    fn deleted_and_replaced_files_are_noticed() {
        type Damage = fn(&Path, &Path, &[u8]) -> io::Result<()>;
        let damages: [Damage; 5] = [
            |dir, _, _| fs::remove_dir_all(dir),
            |dir, _, _| fs::rename(dir, dir.with_extension("old")),
            |_, segment, _| fs::remove_file(segment),
            |_, segment, older| fs::remove_file(segment).and_then(|()| fs::write(segment, older)),
            |_, segment, older| fs::write(segment, older),
        ];
        for (number, damage) in damages.into_iter().enumerate() {
            let temp = tempfile::tempdir().unwrap();
            let dir = temp.path().join("zab");
            let segment = dir.join("log.0000000100000001");
            let mut log = ZabLog::open(Arc::new(RealStorage), &dir, 7).unwrap().log;
            let append = |counter| {
                [Write::Append(vec![Proposal::data(
                    Zxid::new(1, counter),
                    "x",
                )])]
            };
            log.persist(&append(1)).unwrap();
            let older = fs::read(&segment).unwrap();
            log.persist(&append(2)).unwrap();
            log.check_files().unwrap();
            damage(&dir, &segment, &older).unwrap();
            assert!(log.check_files().is_err(), "{number}");
        }
    }
}
