//! Child processes that do not outlive their test.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use rustix::process::{Pid, Signal, kill_process};

use crate::wait;

/// A child process that is killed when it is dropped.
pub struct Process(pub Child);

impl Process {
    /// Starts a process without input, and appends its output to `log`.
    pub fn start(command: &mut Command, log: &Path) -> Result<Self> {
        log_to(command, log)?;
        let child = command.spawn();
        Ok(Self(
            child.with_context(|| format!("cannot run {command:?}"))?,
        ))
    }

    /// Polls `is_ready`. Fails with the end of `log` if the process exits first.
    pub fn wait_until(
        &mut self,
        log: &Path,
        within: Duration,
        is_ready: &dyn Fn() -> bool,
    ) -> Result<()> {
        let ready = wait::until("the process is ready", within, || {
            if let Some(status) = self.0.try_wait()? {
                bail!("the process exited ({status}):\n{}", log_tail(log));
            }
            Ok(is_ready().then_some(()))
        });
        ready.with_context(|| format!("log: {}", log.display()))
    }

    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.0)
    }

    pub fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill_process(self.pid(), signal)?)
    }

    pub fn wait_for_exit(&mut self, within: Duration) -> Result<ExitStatus> {
        wait::until("the process exits", within, || Ok(self.0.try_wait()?))
    }

    /// Sends the signal unless the process has already exited, and waits for the exit.
    pub fn stop(&mut self, signal: Signal, within: Duration) -> Result<ExitStatus> {
        if self.0.try_wait()?.is_none() {
            self.signal(signal)?;
        }
        self.wait_for_exit(within)
    }
}

impl Deref for Process {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Closes the command's input, and appends its output to `log`.
pub fn log_to(command: &mut Command, log: &Path) -> io::Result<()> {
    let log = File::options().create(true).append(true).open(log)?;
    command.stdin(Stdio::null());
    command.stdout(log.try_clone()?).stderr(log);
    Ok(())
}

/// The last lines of a file.
pub fn log_tail(file: &Path) -> String {
    let text = fs::read_to_string(file).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(20)..].join("\n")
}

/// Runs the command, and returns its standard output followed by its standard error, whatever its exit code is.
pub fn printed(command: &mut Command) -> String {
    let output = command.output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

/// Runs the command with `input` as its standard input. The command need not read it.
pub fn output_with_input(command: &mut Command, input: &[u8]) -> Result<Output> {
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = command.stdin(Stdio::piped()).spawn();
    let mut child = child.with_context(|| format!("cannot run {command:?}"))?;
    let mut stdin = child.stdin.take().unwrap();
    std::thread::scope(|scope| {
        scope.spawn(move || stdin.write_all(input));
        Ok(child.wait_with_output()?)
    })
}

/// Whether the command has done its job. `dohle explain` exits with 3 if it has found a problem.
pub fn has_completed(command: &Command, status: ExitStatus) -> bool {
    let is_diagnosis = command.get_args().any(|word| word == "explain");
    status.success() || (is_diagnosis && status.code() == Some(3))
}

/// Runs the command, and returns its standard output. Fails if the command fails.
pub fn run(command: &mut Command) -> Result<String> {
    let output = command.output();
    let output = output.with_context(|| format!("cannot run {command:?}"))?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    if !has_completed(command, output.status) {
        let args: Vec<_> = command.get_args().collect();
        bail!(
            "{args:?}: {text}{}",
            String::from_utf8_lossy(&output.stderr)
        );
    }
    Ok(text)
}
