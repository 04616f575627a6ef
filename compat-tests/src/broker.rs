//! The broker under test: a `dohle` process started by the test, or an existing broker (`DOHLE_COMPAT_TARGET=host:port`).

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::kafka::responds;
use dohle_testkit::ports::free_port;
use dohle_testkit::process::{self, Process};
use dohle_testkit::{http, wait};
use rustix::process::{Pid, Signal, kill_process};

use crate::{binary, paths, run_dirs, seen};

const HTTP_TIMEOUT: Duration = Duration::from_secs(20);

/// The address of an already running broker, such as Apache Kafka, against which the scenarios themselves are validated.
pub fn external() -> Option<String> {
    std::env::var("DOHLE_COMPAT_TARGET")
        .ok()
        .filter(|target| !target.is_empty())
}

pub struct Broker {
    /// `host:port` for clients.
    pub address: String,
    http: Option<String>,
    dir: PathBuf,
    options: Vec<String>,
    /// The address of an additional listener with TLS and authentication.
    secured: Option<String>,
    /// The directory of the cgroup in which the broker starts.
    pub cgroup: Option<PathBuf>,
    child: Option<Process>,
}

impl Broker {
    /// Returns the external broker if there is one. Otherwise starts a broker with default options.
    pub fn shared() -> Result<Self> {
        match external() {
            Some(address) => Ok(Self {
                address,
                http: None,
                dir: PathBuf::new(),
                options: Vec::new(),
                secured: None,
                cgroup: None,
                child: None,
            }),
            None => Self::start(&[]),
        }
    }

    /// Starts `dohle` on free ports in a new directory, with further `key=value` options.
    pub fn start(options: &[&str]) -> Result<Self> {
        Self::start_with(options, None)
    }

    /// Starts the broker without waiting until it responds.
    pub fn spawned(options: &[&str]) -> Result<Self> {
        let mut broker = Self::made(options, None)?;
        broker.spawn()?;
        Ok(broker)
    }

    /// Adds an option, which takes effect at the next start.
    pub fn set(&mut self, option: &str) {
        self.options.push(option.to_owned());
    }

    /// Creates a broker with its ports and its directory, without starting it.
    pub fn unstarted(options: &[&str]) -> Result<Self> {
        Self::made(options, None)
    }

    fn start_with(options: &[&str], secured: Option<String>) -> Result<Self> {
        let mut broker = Self::made(options, secured)?;
        broker.launch()?;
        Ok(broker)
    }

    fn made(options: &[&str], secured: Option<String>) -> Result<Self> {
        let dir = paths::work_dir().join("run").join(paths::unique("broker"));
        fs::create_dir_all(&dir)?;
        Ok(Self {
            address: format!("127.0.0.1:{}", free_port()?),
            http: Some(format!("127.0.0.1:{}", free_port()?)),
            dir,
            options: options.iter().map(|&option| option.to_owned()).collect(),
            secured,
            cgroup: None,
            child: None,
        })
    }

    /// Like `start`, with a second listener that uses SASL_SSL. Also returns that listener's address.
    pub fn start_secured(options: &[&str]) -> Result<(Self, String)> {
        let secured = format!("127.0.0.1:{}", free_port()?);
        let broker = Self::start_with(options, Some(secured.clone()))?;
        Ok((broker, secured))
    }

    /// Starts the stopped broker with the same ports and data.
    pub fn launch(&mut self) -> Result<()> {
        self.spawn()?;
        let log = self.log();
        let child = self.child.as_mut().context("the broker is not ours")?;
        child.wait_until(&log, wait::SOON, &|| responds(&self.address))
    }

    /// Starts the broker without waiting until it responds.
    pub fn spawn(&mut self) -> Result<()> {
        ensure!(self.child.is_none(), "the broker runs already");
        let mut command = Command::new(binary::dohle()?);
        if let Some(cgroup) = &self.cgroup {
            command = Command::new("sh");
            command.args(["-c", r#"echo $$ > "$0/cgroup.procs" && exec "$@""#]);
            command.arg(cgroup).arg(binary::dohle()?);
        }
        command.current_dir(&self.dir).env("RUST_BACKTRACE", "1");
        for option in self.base_options().iter().chain(&self.options) {
            command.arg("--set").arg(option);
        }
        self.child = Some(Process::start(&mut command, &self.log())?);
        Ok(())
    }

    fn base_options(&self) -> Vec<String> {
        let mut listeners = format!("listeners=PLAINTEXT://{}", self.address);
        if let Some(secured) = &self.secured {
            listeners += &format!(",SASL_SSL://{secured}");
        }
        let mut options = vec![
            listeners,
            format!("log.dirs={}", self.data_dir().display()),
            // A longer wait for more members would add seconds to every group scenario without testing anything.
            "group.initial.rebalance.delay.ms=200".to_owned(),
        ];
        options.extend(seen::options());
        options.extend(self.http.as_ref().map(|http| format!("http.listen={http}")));
        options
    }

    /// Builds a `dohle` command with this node's options.
    pub fn prepared_command(&self, words: &[&str]) -> Result<Command> {
        let mut command = Command::new(binary::dohle()?);
        command
            .current_dir(&self.dir)
            .args(words)
            .stdin(Stdio::null());
        for option in self.base_options().iter().chain(&self.options) {
            command.arg("--set").arg(option);
        }
        Ok(command)
    }

    /// Runs a `dohle` command with this node's options, and returns its output. Fails if the command fails.
    pub fn command(&self, words: &[&str]) -> Result<String> {
        process::run(&mut self.prepared_command(words)?)
    }

    /// Like `command`, for a command that connects to this node as a Kafka client.
    pub fn client_command(&self, words: &[&str]) -> Result<String> {
        let mut command = Command::new(binary::dohle()?);
        command.current_dir(&self.dir).args(words);
        process::run(command.arg("--bootstrap-server").arg(&self.address))
    }

    pub fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    pub fn log(&self) -> PathBuf {
        self.dir.join("broker.log")
    }

    /// The broker's exit status, or `None` if it is still running.
    pub fn exited(&mut self) -> Result<Option<ExitStatus>> {
        Ok(self
            .child
            .as_mut()
            .context("the broker is not ours")?
            .try_wait()?)
    }

    pub fn is_up(&mut self) -> Result<bool> {
        Ok(self.exited()?.is_none() && responds(&self.address))
    }

    pub fn pid(&self) -> Result<Pid> {
        Ok(self.child.as_ref().context("the broker is not ours")?.pid())
    }

    pub fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill_process(self.pid()?, signal)?)
    }

    pub fn has_ended(&mut self) -> Result<bool> {
        Ok(self.exited()?.is_some())
    }

    /// Like `end`, but also succeeds if the broker has already exited.
    pub fn end_anyhow(&mut self, signal: Signal) -> Result<()> {
        let mut child = self.child.take().context("the broker is not ours")?;
        child.stop(signal, wait::SOON).map(drop)
    }

    /// Sends `signal` to the broker, and waits until it exits.
    pub fn end(&mut self, signal: Signal) -> Result<ExitStatus> {
        self.signal(signal)?;
        let status = wait::until("the broker ends", wait::SOON, || self.exited())?;
        self.child = None;
        Ok(status)
    }

    /// Saves the broker's metrics and its threads' kernel stacks next to its log, to help diagnose a broker that does not respond.
    pub fn keep_state(&self) {
        let mut text = self.http_get("/metrics").unwrap_or_default();
        if let Ok(pid) = self.pid()
            && let Ok(tasks) = fs::read_dir(format!("/proc/{}/task", pid.as_raw_nonzero()))
        {
            for task in tasks.flatten() {
                for what in ["comm", "wchan", "stack"] {
                    let said = fs::read_to_string(task.path().join(what)).unwrap_or_default();
                    text += &format!("{} {what}: {said}\n", task.path().display());
                }
            }
        }
        let _ = fs::write(self.dir.join("state.txt"), text);
    }

    /// The resident memory, in bytes.
    pub fn resident_bytes(&self) -> Result<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid()?.as_raw_nonzero()))?;
        let line = status
            .lines()
            .find_map(|line| line.strip_prefix("VmRSS:"))
            .context("no VmRSS")?;
        let kib: u64 = line.trim().trim_end_matches(" kB").trim().parse()?;
        Ok(kib * 1024)
    }

    pub fn http_address(&self) -> Result<&str> {
        self.http.as_deref().context("the broker is not ours")
    }

    /// Waits until the segment files contain all records.
    pub fn wait_for_segment_files(&self) -> Result<()> {
        wait::for_segment_files(|path| self.http_get(path))
    }

    /// The body of a GET from the HTTP port.
    pub fn http_get(&self, path: &str) -> Result<String> {
        let login = http::metrics_login(&self.data_dir(), path);
        http::get_with(self.http_address()?, path, &login, HTTP_TIMEOUT)
    }

    /// Sends a GET request with additional header lines, and returns the status and the body.
    pub fn http_ask(&self, path: &str, headers: &str) -> Result<(u16, String)> {
        let request = format!("GET {path}");
        http::call(self.http_address()?, &request, headers, "", HTTP_TIMEOUT)
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.child = None;
        // Ignore errors. If the broker has no log, the test has already failed.
        let _ = seen::add(&self.log());
        if self.dir.starts_with(paths::work_dir()) {
            run_dirs::discard(&self.dir);
        }
    }
}

/// Runs `dohle` with these arguments, and waits until it exits.
pub fn run_dohle(dir: &Path, args: &[String]) -> Result<std::process::Output> {
    Command::new(binary::dohle()?)
        .current_dir(dir)
        .args(args)
        .stdin(Stdio::null())
        .output()
        .context("dohle")
}
