//! Simulates a power failure. A file system on a loop device is shut down without flushing its journal, so unsynced data is lost when
//! it is mounted again. Requires root. Run under `unshare -m …` to keep the mount private.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

/// `FS_IOC_SHUTDOWN` with `FS_SHUTDOWN_FLAGS_NOLOGFLUSH`.
const CUT: &str = "import fcntl,os,struct,sys; fcntl.ioctl(os.open(sys.argv[1],os.O_RDONLY),0x8004587D,struct.pack('I',2))";

pub struct Disk {
    dir: PathBuf,
    image: PathBuf,
    mount: PathBuf,
    mounted: bool,
}

fn run(program: &str, args: &[&str]) -> Result<()> {
    let output = Command::new(program)
        .args(args)
        .output()
        .with_context(|| program.to_owned())?;
    ensure!(
        output.status.success(),
        "{program} {args:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

fn text(path: &Path) -> Result<&str> {
    path.to_str().context("a path that is not text")
}

impl Disk {
    /// A new file system of `kind` (`ext4`, `xfs`) on an image in `dir`.
    pub fn new(dir: &Path, kind: &str, bytes: u64) -> Result<Self> {
        let (image, mount) = (dir.join("disk.image"), dir.join("disk"));
        std::fs::create_dir_all(&mount)?;
        std::fs::File::create(&image)?.set_len(bytes)?;
        run(&format!("mkfs.{kind}"), &["-q", text(&image)?])?;
        let mut disk = Self {
            dir: dir.to_owned(),
            image,
            mount,
            mounted: false,
        };
        disk.mount()?;
        Ok(disk)
    }

    pub fn path(&self) -> &Path {
        &self.mount
    }

    fn mount(&mut self) -> Result<()> {
        run(
            "mount",
            &["-o", "loop", text(&self.image)?, text(&self.mount)?],
        )?;
        self.mounted = true;
        Ok(())
    }

    /// Discards all unsynced data. No process may have a file open, because after a shutdown of ext4 or xfs, `fdatasync` sometimes succeeds
    /// without writing anything.
    pub fn lose_power(&mut self) -> Result<()> {
        run("python3", &["-c", CUT, text(&self.mount)?])?;
        run("umount", &[text(&self.mount)?])?;
        self.mounted = false;
        self.mount()
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if self.mounted {
            let _ = Command::new("umount").arg(&self.mount).status();
        }
        crate::run_dirs::discard(&self.dir);
    }
}
