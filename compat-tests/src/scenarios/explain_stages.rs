//! Tests how `dohle explain` attributes slow produce requests to flushes, appends or earlier responses. Each case freezes a file system
//! for one second.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::process::run;

use super::explain::Asker;
use crate::broker::Broker;
use crate::{paths, spoken};

/// An ext4 image stored on another ext4 file system. Freezing the inner one blocks writes. Freezing the outer one blocks only flushes.
pub(super) struct Disk(PathBuf);

impl Disk {
    pub(super) fn new() -> Result<Self> {
        let disk = Self(paths::work_dir().join("run").join(paths::unique("disk")));
        for (below, at, megabytes) in [
            (disk.0.clone(), disk.outer(), 256),
            (disk.outer(), disk.inner(), 128),
        ] {
            fs::create_dir_all(&at)?;
            let image = below.join("image");
            File::create(&image)?.set_len(megabytes << 20)?;
            run(Command::new("mkfs.ext4").arg("-q").arg(&image))?;
            run(Command::new("mount").args(["-o", "loop"]).args([image, at]))?;
        }
        Ok(disk)
    }

    fn outer(&self) -> PathBuf {
        self.0.join("outer")
    }

    fn inner(&self) -> PathBuf {
        self.0.join("inner")
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        for at in [self.inner(), self.outer()] {
            let _ = Command::new("umount").arg("-l").arg(at).output();
        }
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// A separate process unfreezes the file system, even if this one dies.
fn while_frozen(at: &Path, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let script = r#"fsfreeze --freeze "$0" && echo && sleep 1 && fsfreeze --unfreeze "$0""#;
    let mut command = Command::new("sh");
    command.args(["-c", script]).arg(at).stdout(Stdio::piped());
    let mut freezer = command.spawn()?;
    let mut said = freezer.stdout.take().context("no output")?;
    let frozen = std::io::Read::read_exact(&mut said, &mut [0]);
    let worked = frozen.map_err(Into::into).and_then(|()| work());
    ensure!(freezer.wait()?.success(), "fsfreeze {}", at.display());
    worked
}

/// Runs two producers. Each pipelines one request per entry in `acks`.
fn produce(address: &str, acks: &[i16]) -> Result<()> {
    let one = || -> Result<()> {
        let mut line = spoken::line(address)?;
        for acks in acks {
            line.send("Produce", 9, &spoken::produce("t", *acks, &["v".into()]))?;
        }
        acks.iter().try_for_each(|_| {
            let response = line.receive()?;
            ensure!(spoken::is_fine(&response), "{response}");
            Ok(())
        })
    };
    thread::scope(|scope| {
        let other = scope.spawn(one);
        one().and(other.join().unwrap())
    })
}

pub(super) fn causes() -> Result<()> {
    let disk = Disk::new()?;
    let causes: [(PathBuf, &[i16], &str); 3] = [
        (disk.outer(), &[-1], "waiting for disk flushes"),
        (disk.inner(), &[1], "appending them to the log"),
        (disk.outer(), &[-1, 1, 1, 1], "behind earlier responses"),
    ];
    // Use a new broker for each case, because the statistics cover the last twenty seconds.
    for (number, (frozen, acks, cause)) in causes.into_iter().enumerate() {
        let data = disk.inner().join(number.to_string());
        let broker = Broker::start(&[
            &format!("log.dirs={}", data.display()),
            "log.dirs.min.free.bytes=1048576",
            "log.durable.journal.bytes=0",
        ])?;
        let address = broker.address.clone();
        spoken::create(&address, "t", &[1], &[])?;
        spoken::write(&address, "t", -1, &["first".into()])?;
        let slow = || while_frozen(&frozen, || produce(&broker.address, acks));
        let cause = format!("produce requests take…{cause}");
        Asker { address }.hears_after(slow, "broker 1", &cause)?;
    }
    Ok(())
}
