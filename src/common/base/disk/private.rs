//! Permissions of the files that dohle creates.
//!
//! Files with secrets are for their owner only, and existing ones are restricted when they are next accessed. New files and directories with records
//! are closed to other users. Their group's access follows the umask, so that an operator can admit a backup agent or a query engine.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

const OWNERS: u32 = 0o700;
const OTHERS: u32 = 0o077;
const OWNER_AND_GROUP: u32 = 0o770;

/// Open options for a file that may hold records.
pub fn data_options() -> OpenOptions {
    let mut options = File::options();
    options.mode(OWNER_AND_GROUP & 0o666);
    options
}

/// Like `fs::create_dir`, for a directory that may hold records.
pub fn create_data_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().mode(OWNER_AND_GROUP).create(dir)
}

/// Like `fs::create_dir_all`, for a directory that may hold records. Its parents get default permissions, and an existing directory keeps its own.
pub fn create_data_dir_all(dir: &Path) -> io::Result<()> {
    // `mkdir` cannot create a path that ends with `.`.
    let dir = dir.components().as_path();
    let created = match (create_data_dir(dir), dir.parent()) {
        (Err(error), Some(parent)) if error.kind() == io::ErrorKind::NotFound => {
            fs::create_dir_all(parent).and_then(|()| create_data_dir(dir))
        }
        (created, _) => created,
    };
    match created {
        Err(_) if dir.as_os_str().is_empty() || dir.is_dir() => Ok(()),
        created => created,
    }
}

/// Open options that make a newly created file readable only by its owner.
pub fn options() -> OpenOptions {
    let mut options = File::options();
    options.mode(OWNERS & 0o666);
    options
}

/// Creates a private directory, and its parents with default permissions. An existing directory and its files are made private.
pub fn create_dir(dir: &Path) -> io::Result<()> {
    if let Some(above) = dir.parent() {
        fs::create_dir_all(above)?;
    }
    match DirBuilder::new().mode(OWNERS).create(dir) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        made => return made,
    }
    close(dir)?;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            close(&entry.path())?;
        }
    }
    Ok(())
}

/// Removes all permissions except the owner's. Logs a failure, for example on a file system without owners.
fn close(path: &Path) -> io::Result<()> {
    let mode = fs::metadata(path)?.permissions().mode();
    if mode & OTHERS == 0 {
        return Ok(());
    }
    match fs::set_permissions(path, Permissions::from_mode(mode & !OTHERS)) {
        Ok(()) => {
            crate::info!(path = %path.display(), "restricted the permissions of a file with secrets that other users could read")
        }
        Err(error) => {
            crate::warn!(path = %path.display(), %error, "cannot restrict the permissions of a file with secrets; other users may be \
             able to read it");
        }
    }
    Ok(())
}

/// Replaces the file instead of overwriting it, so that a process that has the old file open cannot read the new contents.
pub fn write(path: &Path, text: &[u8]) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".tmp");
    match fs::remove_file(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = options().write(true).create_new(true).open(&temporary)?;
    file.write_all(text)?;
    fs::rename(&temporary, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_and_existing_files_are_private_to_the_owner() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("above/secrets");
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        create_dir(&dir).unwrap();
        assert_eq!(mode(&dir), 0o700);
        assert_ne!(
            mode(&temp.path().join("above")),
            0o700,
            "others may pass there"
        );
        let new = dir.join("new");
        write(&new, b"hush").unwrap();
        assert_eq!(mode(&new), 0o600);
        // The permissions that an earlier release used.
        let (old, inner) = (dir.join("old"), dir.join("inner"));
        fs::write(&old, "hush").unwrap();
        fs::create_dir(&inner).unwrap();
        for (path, mode) in [(&old, 0o644), (&inner, 0o755), (&dir, 0o755)] {
            fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
        }
        create_dir(&dir).unwrap();
        assert_eq!((mode(&dir), mode(&old)), (0o700, 0o600));
        fs::set_permissions(&new, Permissions::from_mode(0o666)).unwrap();
        write(&new, b"h").unwrap();
        assert_eq!(
            (mode(&new), fs::read(&new).unwrap()),
            (0o600, b"h".to_vec())
        );
    }

    #[test]
    fn new_data_is_closed_to_other_users_and_existing_directories_are_unchanged() {
        use crate::disk::storage::{OpenMode, RealStorage, Storage as _};
        let temp = tempfile::tempdir().unwrap();
        let of_others = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o007;
        let dir = temp.path().join("above/data");
        RealStorage.create_dir_all(&dir).unwrap();
        let file = dir.join("journal");
        RealStorage.open(&file, OpenMode::Create).unwrap();
        assert_eq!((of_others(&dir), of_others(&file)), (0, 0));
        fs::set_permissions(&dir, Permissions::from_mode(0o755)).unwrap();
        create_data_dir_all(&dir).unwrap();
        assert_eq!(of_others(&dir), 0o005);
        assert!(create_data_dir_all(&file).is_err());
    }
}
