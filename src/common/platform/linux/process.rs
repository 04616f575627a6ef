//! This process's limits and resource usage, and handles to other processes, on Linux.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::fd::{OwnedFd, RawFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{
    Pid, PidfdFlags, PidfdGetfdFlags, Resource, Rlimit, Signal, getpid, getrlimit, pidfd_getfd,
    pidfd_open, pidfd_send_signal, setrlimit,
};

use crate::{ProcessUsage, portable};

/// Whether the system's allocator is glibc's, which reads `MALLOC_ARENA_MAX`.
pub const HAS_MALLOC_ARENAS: bool = true;

/// The limit on open files (`ulimit -n`). `None` means unlimited.
pub fn open_file_limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Raises the limit on open files to its maximum.
pub fn raise_open_file_limit() -> io::Result<()> {
    let files = getrlimit(Resource::Nofile);
    if files.current != files.maximum {
        let current = files.maximum;
        setrlimit(Resource::Nofile, Rlimit { current, ..files })?;
    }
    Ok(())
}

/// Sets the nice value of the calling thread only.
pub fn set_thread_niceness(niceness: i32) -> io::Result<()> {
    Ok(rustix::process::setpriority_process(None, niceness)?)
}

/// Duplicates a descriptor that another thread owns, and may have closed. Needs `pidfd_getfd`, which some sandboxes forbid.
pub fn duplicate_descriptor(descriptor: RawFd) -> io::Result<OwnedFd> {
    let process = pidfd_open(getpid(), PidfdFlags::empty())?;
    Ok(pidfd_getfd(process, descriptor, PidfdGetfdFlags::empty())?)
}

/// Whether SIGHUP is ignored, as under `nohup`. True if that is unknown.
pub fn ignores_hangups() -> bool {
    let ignored = status_field("SigIgn:").and_then(|mask| u64::from_str_radix(&mask, 16).ok());
    // SIGHUP is the lowest bit.
    ignored.is_none_or(|mask| mask & 1 == 1)
}

pub fn resident_bytes() -> Option<u64> {
    let kibibytes: u64 = status_field("VmRSS:")?.parse().ok()?;
    Some(kibibytes << 10)
}

fn status_field(name: &str) -> Option<String> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let value = status.lines().find_map(|line| line.strip_prefix(name))?;
    value.split_whitespace().next().map(str::to_owned)
}

/// This process's I/O counters in the format of proc_pid_io(5). Empty if they cannot be read.
pub fn io_counters() -> String {
    fs::read_to_string("/proc/self/io").unwrap_or_default()
}

pub fn process_usage() -> ProcessUsage {
    ProcessUsage {
        open_files: fs::read_dir("/proc/self/fd").ok().map(Iterator::count),
        ..read_stat().unwrap_or_default()
    }
}

fn read_stat() -> Option<ProcessUsage> {
    let ticks = rustix::param::clock_ticks_per_second() as f64;
    let page = rustix::param::page_size() as f64;
    let text = fs::read_to_string("/proc/self/stat").ok()?;
    // The process name can contain any character, so count the fields from the end of the name.
    let (_, rest) = text.rsplit_once(')')?;
    let fields: Vec<f64> = rest
        .split_whitespace()
        .map(|field| field.parse().unwrap_or(0.0))
        .collect();
    let (user, system, started) = (fields.get(11)?, fields.get(12)?, fields.get(19)?);
    Some(ProcessUsage {
        cpu_seconds: Some((user + system) / ticks),
        virtual_bytes: Some(*fields.get(20)?),
        resident_bytes: Some(fields.get(21)? * page),
        start_seconds: boot_time().map(|boot| boot + started / ticks),
        open_files: None,
    })
}

fn boot_time() -> Option<f64> {
    let text = fs::read_to_string("/proc/stat").ok()?;
    text.lines()
        .find_map(|line| line.strip_prefix("btime "))?
        .trim()
        .parse()
        .ok()
}

/// A handle to a process that stays correct even if its pid is reused.
#[derive(Debug, Clone)]
pub struct Process {
    pub pid: Pid,
    handle: Handle,
}

#[derive(Debug, Clone)]
enum Handle {
    Descriptor(Arc<OwnedFd>),
    /// Linux before 5.3 and some sandboxes have no pidfd.
    Portable(portable::Process),
}

impl Process {
    pub fn open(pid: Pid) -> Option<Self> {
        Self::from_descriptor(pid, pidfd_open(pid, PidfdFlags::empty()))
    }

    fn from_descriptor(pid: Pid, opened: Result<OwnedFd, Errno>) -> Option<Self> {
        let handle = match opened {
            Ok(descriptor) => Handle::Descriptor(Arc::new(descriptor)),
            Err(Errno::NOSYS | Errno::PERM | Errno::NODEV) => {
                Handle::Portable(portable::Process::open(pid)?)
            }
            Err(_) => return None,
        };
        Some(Self { pid, handle })
    }

    /// False for a zombie, which has no command line. If the pid has been reused, the result describes a process that `signal` cannot reach.
    pub fn has_argument(&self, argument: &OsStr) -> bool {
        fs::read(format!("/proc/{}/cmdline", self.pid)).is_ok_and(|line| {
            let mut words = line.split(|byte| *byte == 0);
            words.any(|word| word == argument.as_encoded_bytes())
        })
    }

    /// Succeeds if the process has exited.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        let descriptor = match &self.handle {
            Handle::Descriptor(descriptor) => descriptor,
            Handle::Portable(process) => return process.signal(signal),
        };
        match pidfd_send_signal(descriptor, signal) {
            Err(Errno::SRCH) => Ok(()),
            sent => Ok(sent?),
        }
    }

    /// Returns whether the process has exited and closed its files within `timeout`.
    pub fn wait_for_exit(&self, timeout: Duration) -> io::Result<bool> {
        let descriptor = match &self.handle {
            Handle::Descriptor(descriptor) => descriptor,
            Handle::Portable(process) => return process.wait_for_exit(timeout),
        };
        let until = Instant::now() + timeout;
        loop {
            let remaining = until.saturating_duration_since(Instant::now());
            let remaining = Timespec::try_from(remaining).map_err(io::Error::other)?;
            let mut exited = [PollFd::new(descriptor, PollFlags::IN)];
            match poll(&mut exited, Some(&remaining)) {
                Err(Errno::INTR) => {}
                ready => return Ok(ready? > 0),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_found_and_killed_without_pidfd() {
        let mut child = std::process::Command::new("sleep")
            .arg("60")
            .spawn()
            .unwrap();
        let pid = Pid::from_child(&child);
        assert!(Process::from_descriptor(pid, Err(Errno::SRCH)).is_none());
        let process = Process::from_descriptor(pid, Err(Errno::NOSYS)).unwrap();
        assert!(!process.wait_for_exit(Duration::ZERO).unwrap());
        process.signal(Signal::KILL).unwrap();
        assert!(process.wait_for_exit(Duration::from_secs(30)).unwrap());
        child.wait().unwrap();
    }
}
