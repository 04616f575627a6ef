//! Files that contain secrets. They are created with owner-only permissions, and files that an earlier release left readable by others are
//! fixed when they are next accessed.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

const OWNERS: u32 = 0o700;
const OTHERS: u32 = 0o077;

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
}
