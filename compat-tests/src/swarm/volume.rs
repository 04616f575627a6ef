//! A real file system on a loop device, which can lose power or fail writes. Requires root.
//!
//! The image is a sparse file in a pool of memory, like a thinly provisioned volume. A power cut loses whatever was only in the page cache. A disk's
//! own write cache is not modeled: everything that the file system has sent to the device survives.

use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::{process, wait};
use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate, major, minor, statvfs, syncfs};

use crate::{paths, prepare};

pub const BYTES: u64 = 768 << 20;
/// Room for the image and a copy.
const IMAGES_PER_POOL: u64 = 3;

#[derive(Debug)]
pub struct FileSystem {
    name: &'static str,
    mkfs_flags: &'static str,
    mount_options: &'static str,
}

const EXT4_FLAGS: &str = "-F -b 4096 -m 0 -i 8192";
static FILE_SYSTEMS: [FileSystem; 4] = [
    FileSystem {
        name: "ext4",
        mkfs_flags: EXT4_FLAGS,
        mount_options: "noinit_itable",
    },
    FileSystem {
        name: "xfs",
        mkfs_flags: "-f",
        mount_options: "defaults",
    },
    FileSystem {
        name: "ext4",
        mkfs_flags: EXT4_FLAGS,
        mount_options: "noinit_itable,data=writeback,noauto_da_alloc,commit=60",
    },
    FileSystem {
        name: "btrfs",
        mkfs_flags: "-f -m single",
        mount_options: "commit=120",
    },
];

/// The file systems that this machine can create and mount, or the reason why there are none.
pub fn file_systems() -> &'static Result<Vec<&'static FileSystem>, String> {
    static USABLE: OnceLock<Result<Vec<&FileSystem>, String>> = OnceLock::new();
    USABLE.get_or_init(|| {
        if !rustix::process::geteuid().is_root() || !prepare::installed("xfs_io") {
            return Err("loop devices need root and xfsprogs".to_owned());
        }
        let mut usable = Vec::new();
        for kind in &FILE_SYSTEMS {
            let dir = paths::work_dir().join(paths::unique("volume"));
            match Volume::new(&dir.join("mount"), kind, BYTES).map(drop) {
                Ok(()) => usable.push(kind),
                Err(error) => eprintln!("not testing on {}: {error:#}", kind.name),
            }
            let _ = fs::remove_dir_all(dir);
        }
        match usable.is_empty() {
            true => Err("no loop device can be mounted".to_owned()),
            false => Ok(usable),
        }
    })
}

fn run(line: &str, paths: &[&Path]) -> Result<String> {
    let mut words = line.split(' ');
    process::run(
        Command::new(words.next().unwrap_or_default())
            .args(words)
            .args(paths),
    )
}

pub struct Volume {
    pub kind: &'static FileSystem,
    mount: PathBuf,
    pool: PathBuf,
    image: PathBuf,
    bytes: u64,
}

impl Volume {
    pub fn new(mount: &Path, kind: &'static FileSystem, bytes: u64) -> Result<Self> {
        let pool = mount.with_extension("pool");
        fs::create_dir_all(mount)?;
        fs::create_dir_all(&pool)?;
        run(
            &format!("mount -t tmpfs -o size={} pool", IMAGES_PER_POOL * bytes),
            &[&pool],
        )?;
        let volume = Self {
            kind,
            mount: mount.to_owned(),
            image: pool.join("image"),
            pool,
            bytes,
        };
        File::create(&volume.image)?.set_len(bytes)?;
        run(
            &format!("mkfs.{} -q {}", kind.name, kind.mkfs_flags),
            &[&volume.image],
        )?;
        volume.mount()?;
        Ok(volume)
    }

    fn mount(&self) -> Result<()> {
        let FileSystem {
            name,
            mount_options,
            ..
        } = self.kind;
        run(
            &format!("mount -t {name} -o loop,{mount_options}"),
            &[&self.image, &self.mount],
        )
        .map(drop)
    }

    /// Empties the page cache, as a reboot does. No process may have a file open.
    pub fn remount(&self) -> Result<()> {
        wait::until("the volume is unmounted", wait::SOON, || {
            Ok(run("umount", &[&self.mount]).ok())
        })?;
        // A mount namespace that another test has created since the mount keeps the file system alive, and `mount` would reuse it with its cache.
        // Removing the mount point detaches it in all namespaces.
        fs::remove_dir(&self.mount)?;
        fs::create_dir(&self.mount)?;
        wait::soon("the loop device is released", || {
            Ok(self.device()?.is_empty())
        })?;
        if self.image_at_cut().exists() {
            fs::rename(self.image_at_cut(), &self.image)?;
        }
        self.mount()
    }

    /// The path of the image's loop device. Empty if there is none.
    fn device(&self) -> Result<String> {
        Ok(run("losetup -n -O NAME -j", &[&self.image])?
            .trim()
            .to_owned())
    }

    fn image_at_cut(&self) -> PathBuf {
        self.image.with_extension("cut")
    }

    /// Keeps all unflushed data from reaching the image. The broker must be paused, because `fdatasync` can succeed without writing anything after a
    /// shutdown. Kill the broker next, and then call `remount`.
    pub fn cut_power(&self) -> Result<()> {
        if self.kind.name == "btrfs" {
            return self.copy_idle_image();
        }
        // The check and the shutdown use the same descriptor, so the shutdown cannot affect any other file system.
        let root = File::open(&self.mount)?;
        let device = root.metadata()?.dev();
        let backing = format!(
            "/sys/dev/block/{}:{}/loop/backing_file",
            major(device),
            minor(device)
        );
        ensure!(
            Path::new(fs::read_to_string(backing)?.trim_end()) == self.image.canonicalize()?,
            "{} is not on its loop device",
            self.mount.display()
        );
        process::run(
            Command::new("xfs_io")
                .args(["-x", "-r", "-c", "shutdown", "/dev/stdin"])
                .stdin(root),
        )
        .map(drop)
    }

    /// Most kernels cannot shut btrfs down.
    fn copy_idle_image(&self) -> Result<()> {
        wait::soon("the device is idle during a copy", || {
            let before = self.wait_until_idle()?;
            run("cp --sparse=always", &[&self.image, &self.image_at_cut()])?;
            Ok(self.wait_until_idle()? == before)
        })
    }

    /// Returns the device's counters once no request is in flight.
    fn wait_until_idle(&self) -> Result<String> {
        const IN_FLIGHT: usize = 8;
        let counters = self.device()?.replace("/dev/", "/sys/block/") + "/stat";
        wait::until("the device is idle", wait::SOON, || {
            let counters = fs::read_to_string(&counters)?;
            Ok((counters.split_whitespace().nth(IN_FLIGHT) == Some("0")).then_some(counters))
        })
    }

    pub fn sync(&self) -> Result<()> {
        Ok(syncfs(File::open(&self.mount)?)?)
    }

    /// Allocates all blocks except the free ones, so that a full pool fails new data but not the file system's own journal.
    pub fn provision(&self) -> Result<()> {
        fallocate(
            File::options().write(true).open(&self.image)?,
            FallocateFlags::empty(),
            0,
            self.bytes,
        )?;
        self.sync()?;
        run("fstrim", &[&self.mount]).map(drop)
    }

    /// While the pool is full, writes to new blocks fail, although the file system has free space.
    pub fn set_pool_full(&self, is_full: bool) -> Result<()> {
        // The limit is rejected if the image has grown in the meantime.
        wait::until("the pool is resized", wait::SOON, || {
            let pool = statvfs(&self.pool)?;
            let used = (pool.f_blocks - pool.f_bfree) * pool.f_frsize;
            let size = if is_full {
                used
            } else {
                IMAGES_PER_POOL * self.bytes
            };
            Ok(run(&format!("mount -o remount,size={size}"), &[&self.pool]).ok())
        })
        .map(drop)
    }

    /// Writes dirty pages as the kernel's background writeback does. Unlike a flush, this leaves an error for the broker to see.
    pub fn write_back(&self, files: &[PathBuf]) -> Result<()> {
        // A file may have been deleted, or an earlier error may have shut the file system down.
        for file in files.iter().flat_map(File::open) {
            fadvise(file, 0, None, Advice::DontNeed)?;
        }
        self.wait_until_idle().map(drop)
    }

    /// A file system shuts down or becomes read-only if it cannot write its own metadata.
    pub fn check_writable(&self) -> Result<()> {
        Ok(tempfile::tempfile_in(&self.mount)?.sync_all()?)
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        let _ = run("umount --lazy", &[&self.mount, &self.pool]);
    }
}

/// The control for all power cuts: unflushed data is really lost, even while another mount namespace has a copy of the mount.
pub fn check_power_cuts() -> Result<()> {
    const DATA: [u8; 1 << 13] = [1; _];
    for kind in file_systems().iter().flatten() {
        let dir = tempfile::tempdir_in(paths::work_dir())?;
        let volume = Volume::new(&dir.path().join("mount"), kind, BYTES)?;
        let mut namespace = Command::new("unshare")
            .args(["--mount", "sh", "-c", "echo; read _"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        namespace
            .stdout
            .take()
            .context("no pipe")?
            .read_exact(&mut [0])?;
        let flushed = volume.mount.join("flushed");
        fs::write(&flushed, DATA)?;
        volume.sync()?;
        // Another program's `sync` can flush the file before the cut.
        let loses_cache = wait::soon("a power cut loses unflushed data", || {
            let cached = volume.mount.join(paths::unique("cached"));
            fs::write(&cached, DATA)?;
            volume.cut_power()?;
            volume.remount()?;
            ensure!(fs::read(&flushed)? == DATA, "flushed data is lost");
            Ok(fs::read(&cached).unwrap_or_default() != DATA)
        });
        namespace.wait()?;
        loses_cache.context(kind.name)?;
    }
    Ok(())
}
