//! Adds symbolic links to files to a test disk. A link is stored as a small file, so it has the same fate in a crash, and its calls can fail.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::storage::{
    DirEntry, File, FileSystem, Link, Lock, OpenMode, Space, Storage, read_exact_at,
};

const MAGIC: &str = "symbolic link to ";
const MAX_LINK_BYTES: u64 = 256;

/// Only names that contain `durable-` can be links, so that other calls reach the disk unchanged.
#[derive(Debug)]
pub struct LinkingStorage(pub Arc<dyn Storage>);

impl LinkingStorage {
    fn follow(&self, path: &Path) -> io::Result<PathBuf> {
        Ok(self.read_link(path)?.unwrap_or_else(|| path.to_owned()))
    }
}

impl Storage for LinkingStorage {
    fn read_link(&self, path: &Path) -> io::Result<Option<PathBuf>> {
        if !path.to_string_lossy().contains("durable-") || !self.0.exists(path) {
            return Ok(None);
        }
        let file = self.0.open(path, OpenMode::Read)?;
        let mut bytes = vec![0; file.len()?.min(MAX_LINK_BYTES) as usize];
        read_exact_at(&*file, &mut bytes, 0)?;
        let text = String::from_utf8_lossy(&bytes);
        Ok(text.strip_prefix(MAGIC).map(PathBuf::from))
    }

    fn create_link(&self, link: &Path, target: &Path) -> io::Result<()> {
        if self.0.exists(link) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let file = self.0.open(link, OpenMode::Create)?;
        let text = format!("{MAGIC}{}", target.display());
        file.write_at(&mut [IoSlice::new(text.as_bytes())], 0)?;
        file.sync_data()
    }

    fn links(&self, dir: &Path) -> io::Result<Vec<Link>> {
        let mut links = Vec::new();
        for DirEntry { name, .. } in self.0.list(dir)? {
            if let Some(target) = self.read_link(&dir.join(&name))? {
                let target = self.0.exists(&target).then_some(target);
                links.push(Link { name, target });
            }
        }
        Ok(links)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        self.0.open(&self.follow(path)?, mode)
    }

    fn exists(&self, path: &Path) -> bool {
        let followed = self.follow(path);
        self.0.exists(followed.as_deref().unwrap_or(path))
    }

    fn redo_failed_writes(&self, path: &Path, from: u64) -> io::Result<u64> {
        self.0.redo_failed_writes(&self.follow(path)?, from)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        self.0.list(dir)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.0.create_dir_all(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.0.remove_file(path)
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.0.remove_dir_all(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.sync_dir(dir)
    }

    fn file_system(&self, dir: &Path) -> io::Result<Arc<dyn FileSystem>> {
        self.0.file_system(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Lock>> {
        self.0.lock(path)
    }

    fn space(&self, dir: &Path) -> io::Result<Space> {
        self.0.space(dir)
    }
}
