//! One dohle process with its directory, its configuration file and its ports.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dohle_testkit::process::{Process, has_completed, log_tail};
use dohle_testkit::wait;
use rustix::process::Signal;
use serde_json::json;

use super::model::Violation;
use super::volume::Volume;
use crate::memory_load::cgroup::Cgroup;

/// The first port of each kind. A node's port is this number plus its slot.
#[derive(Clone, Copy)]
pub enum Port {
    Client = 19100,
    Http = 19200,
    Ensemble = 19300,
    EnsembleProxy = 19400,
    Replication = 19500,
    ReplicationProxy = 19600,
}

impl Port {
    pub fn at(self, host: Ipv4Addr, slot: u16) -> SocketAddr {
        (host, self as u16 + slot).into()
    }
}

/// The result of a `dohle` command.
pub struct Output {
    pub succeeded: bool,
    pub text: String,
}

impl Output {
    pub fn required(self) -> Result<String> {
        ensure!(self.succeeded, Violation::new("command failed", self.text));
        Ok(self.text)
    }
}

pub struct Node {
    pub dir: PathBuf,
    pub binary: PathBuf,
    options: BTreeMap<String, String>,
    /// Declared before the volume and the cgroup, so that it is killed before they are removed.
    process: Option<Process>,
    /// Whether the current process has a reason to exit by itself, such as a failed write.
    pub may_exit: bool,
    pub volume: Option<Volume>,
    pub cgroup: Option<Cgroup>,
}

impl Node {
    pub fn new(dir: PathBuf, binary: PathBuf) -> Result<Self> {
        fs::create_dir_all(dir.join("disks"))?;
        Ok(Self {
            dir,
            binary,
            options: BTreeMap::new(),
            process: None,
            may_exit: false,
            volume: None,
            cgroup: None,
        })
    }

    /// The parent of the log directories.
    pub fn disks(&self) -> PathBuf {
        self.dir.join("disks")
    }

    pub fn log(&self) -> PathBuf {
        self.dir.join("dohle.log")
    }

    pub fn configure(&mut self, options: BTreeMap<String, String>) -> Result<()> {
        self.options = options;
        self.write_options()
    }

    fn write_options(&self) -> Result<()> {
        let lines = self
            .options
            .iter()
            .map(|(name, value)| format!("{} = {}\n", json!(name), json!(value)));
        Ok(fs::write(
            self.dir.join("dohle.toml"),
            lines.collect::<String>(),
        )?)
    }

    /// Returns the process id without waiting for the node.
    pub fn start(&mut self, command: impl FnOnce(&Path) -> Command) -> Result<u32> {
        ensure!(
            self.process.is_none(),
            "{} is already running",
            self.dir.display()
        );
        self.write_options()?;
        self.may_exit = false;
        let mut command = command(&self.binary);
        command.arg("dohle.toml").current_dir(&self.dir);
        let process = Process::start(&mut command, &self.log())?;
        if let Some(cgroup) = &self.cgroup {
            // This fails if the process has already exited, which `check` reports.
            let _ = cgroup.add(process.id());
        }
        Ok(self.process.insert(process).id())
    }

    pub fn process_id(&self) -> Option<u32> {
        self.process.as_ref().map(|process| process.id())
    }

    pub fn signal(&self, signal: Signal) -> Result<()> {
        let Some(process) = &self.process else {
            return Ok(());
        };
        process.signal(signal)?;
        // Each thread keeps running until it has received the signal.
        wait::soon("all threads are paused", || {
            let threads = fs::read_dir(format!("/proc/{}/task", process.id()))
                .into_iter()
                .flatten()
                .flatten();
            let mut states =
                threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
            Ok(signal != Signal::STOP
                || states.all(|state| state.contains(") T ") || state.contains(") Z ")))
        })
    }

    /// Sends SIGTERM or SIGKILL, and waits for the exit.
    pub fn stop(&mut self, signal: Signal) -> Result<()> {
        self.check()?;
        self.signal(signal)?;
        if let Some(process) = &mut self.process {
            let status = process.wait_for_exit(wait::SOON)?;
            // A node cannot close the logs of a disk that the run has removed.
            let has_failed_disk = status.code() == Some(1)
                && log_tail(&self.log()).contains("is offline, so its logs were not closed");
            ensure!(
                self.may_exit || has_failed_disk || status.code().is_none_or(|code| code == 0),
                Violation::new("clean shutdown failed", log_tail(&self.log()))
            );
        }
        self.process = None;
        Ok(())
    }

    /// Fails if the process has exited by itself.
    pub fn check(&mut self) -> Result<()> {
        match self
            .process
            .as_mut()
            .map(|process| process.try_wait())
            .transpose()?
            .flatten()
        {
            Some(_) if self.may_exit => {
                self.process = None;
                Ok(())
            }
            Some(status) => Err(Violation::new(
                "node exited",
                format!(
                    "{} ({status}):\n{}",
                    self.dir.display(),
                    log_tail(&self.log())
                ),
            )
            .into()),
            None => Ok(()),
        }
    }

    pub fn wipe(&self) -> Result<()> {
        for entry in fs::read_dir(self.disks())? {
            fs::remove_dir_all(entry?.path())?;
        }
        self.sync_disks()
    }

    /// Makes the test's own changes to the files survive a power cut.
    pub fn sync_disks(&self) -> Result<()> {
        self.volume.as_ref().map_or(Ok(()), Volume::sync)
    }
}

/// Runs a command line whose arguments contain no spaces, and appends it and its output to `commands.log` in `dir`.
pub fn run(binary: &Path, dir: &Path, line: &str, within: Duration) -> Result<Output> {
    let (file, started) = (tempfile::NamedTempFile::new_in(dir)?, Instant::now());
    let mut command = Command::new(binary);
    command.args(line.split_whitespace()).current_dir(dir);
    let status = Process::start(&mut command, file.path())?.wait_for_exit(within);
    let printed = String::from_utf8_lossy(&fs::read(file.path())?).into_owned();
    let text = format!("$ dohle {line}\n{printed}");
    let mut log = File::options()
        .create(true)
        .append(true)
        .open(dir.join("commands.log"))?;
    writeln!(log, "{text}({:.1?})", started.elapsed())?;
    Ok(Output {
        succeeded: status.is_ok_and(|status| has_completed(&command, status)),
        text,
    })
}

/// All files below a directory.
pub fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    let mut files: Vec<_> = entries
        .flat_map(|path| {
            if path.is_dir() {
                files(&path)
            } else {
                vec![path]
            }
        })
        .collect();
    files.sort();
    files
}

pub fn copy_dir(from: &Path, to: &Path) -> Result<()> {
    let status = Command::new("cp").arg("-aT").args([from, to]).status()?;
    ensure!(status.success(), "failed to copy {}", from.display());
    Ok(())
}
