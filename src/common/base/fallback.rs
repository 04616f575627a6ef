//! Calls that some kernels, file systems and sandboxes cannot serve, each with its fallback. `common/platform/README.md` lists them.
//!
//! The first use of a fallback in a process is logged. The call is still tried every time, because the next file may be on another file system.

use std::fmt::Display;
use std::fs::File;
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::io::Errno;

/// A call that may be unavailable, and its replacement.
pub(crate) struct Fallback {
    call: &'static str,
    replacement: &'static str,
    is_logged: AtomicBool,
}

static CACHED_READ: Fallback = Fallback::new("RWF_NOWAIT", "reads that may wait for the disk");
static SEND_FILE: Fallback = Fallback::new("sendfile", "records are copied through memory");
static SYNC_FILE_SYSTEM: Fallback = Fallback::new("syncfs", "each file is flushed separately");
static PREALLOCATION: Fallback = Fallback::new("preallocation", "files grow with each write");
static ACK_TIMEOUT: Fallback = Fallback::new("TCP_USER_TIMEOUT", "TCP keepalive");
static SYNC_DIR: Fallback = Fallback::new(
    "fsync of a directory",
    "none; a power failure may undo the creation, renaming or deletion of a file",
);
pub(crate) static DIRECT_IO: Fallback = Fallback::new("direct I/O", "the page cache");
pub(crate) static FREE_SPACE: Fallback =
    Fallback::new("statvfs", "none; free disk space is not monitored");

impl Fallback {
    const fn new(call: &'static str, replacement: &'static str) -> Self {
        Self {
            call,
            replacement,
            is_logged: AtomicBool::new(false),
        }
    }

    /// Returns whether this was the first use.
    pub(crate) fn log_once(&self, cause: &dyn Display) -> bool {
        // The load keeps the cache line shared between the cores that use the fallback.
        let is_first = !self.is_logged.load(Ordering::Relaxed)
            && !self.is_logged.swap(true, Ordering::Relaxed);
        if is_first {
            crate::warn!(call = self.call, %cause, fallback = self.replacement, "system call is not supported here");
        }
        is_first
    }

    /// Returns `result`, or the result of `replacement` if the call has failed with one of the errors in `unsupported`.
    #[inline]
    fn or_else<T>(
        &self,
        result: io::Result<T>,
        unsupported: &[Errno],
        replacement: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        match result {
            Err(error)
                if Errno::from_io_error(&error).is_some_and(|code| unsupported.contains(&code)) =>
            {
                // If the replacement fails too, the fault is in the arguments or the file.
                replacement().inspect(|_| _ = self.log_once(&error))
            }
            result => result,
        }
    }
}

/// The errors of a call that the kernel or the file system lacks.
const UNSUPPORTED: &[Errno] = &[Errno::NOSYS, Errno::OPNOTSUPP, Errno::INVAL];
/// Also the error of a seccomp filter. A flush must not use this list, because it can return that error for a failed write.
const UNSUPPORTED_OR_FILTERED: &[Errno] =
    &[Errno::NOSYS, Errno::OPNOTSUPP, Errno::INVAL, Errno::PERM];

/// Repeats a call that a signal has interrupted, which is possible on network and FUSE file systems.
pub(crate) fn uninterrupted<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match call() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

/// Implements `File::read_cached_at`. `read` is `dohle_platform::read_cached_at`. Returns 0 only at the end of the file.
#[inline]
pub(crate) fn read_cached_at(
    read: impl Fn(&File, &mut [u8], u64) -> io::Result<usize>,
    file: &File,
    buf: &mut [u8],
    position: u64,
) -> io::Result<usize> {
    let cached = uninterrupted(|| read(file, buf, position));
    let mut blocking = || uninterrupted(|| file.read_at(buf, position));
    match cached {
        // Linux 5.9 and 5.10 return 0 at the page that triggers read-ahead; see BUGS in preadv2(2). That page is cached.
        Ok(0) => blocking().inspect(|len| {
            if *len > 0 {
                CACHED_READ.log_once(&"the call returned 0 before the end of the file");
            }
        }),
        cached => CACHED_READ.or_else(cached, UNSUPPORTED_OR_FILTERED, blocking),
    }
}

/// Like `dohle_platform::send_file`, but copies the bytes if the kernel cannot send them from this file to this socket.
#[inline]
pub fn send_file(
    socket: BorrowedFd<'_>,
    file: BorrowedFd<'_>,
    position: &mut u64,
    len: usize,
) -> io::Result<usize> {
    let sent = uninterrupted(|| dohle_platform::send_file(socket, file, position, len));
    SEND_FILE.or_else(sent, UNSUPPORTED_OR_FILTERED, || {
        uninterrupted(|| dohle_platform::send_file_by_copying(socket, file, position, len))
    })
}

/// Completes `dohle_platform::sync_file_system`, whose result is `synced`.
pub(crate) fn after_sync_file_system(
    synced: io::Result<()>,
    dir: &File,
    path: &Path,
) -> io::Result<()> {
    SYNC_FILE_SYSTEM.or_else(synced, UNSUPPORTED, || {
        dohle_platform::sync_each_file(dir, path)
    })
}

/// Completes the flush of a directory. Some network and shared file systems have no such operation.
pub(crate) fn after_sync_dir(synced: io::Result<()>) -> io::Result<()> {
    SYNC_DIR.or_else(synced, UNSUPPORTED, || Ok(()))
}

/// Completes `dohle_platform::preallocate`.
pub(crate) fn after_preallocation(allocated: io::Result<()>) -> io::Result<()> {
    PREALLOCATION.or_else(allocated, UNSUPPORTED_OR_FILTERED, || Ok(()))
}

/// Like `dohle_platform::set_ack_timeout`, but succeeds in a sandbox that lacks the option. The caller must also enable keepalive probes.
pub fn set_ack_timeout(socket: BorrowedFd<'_>, timeout: Duration) -> io::Result<()> {
    let set = dohle_platform::set_ack_timeout(socket, timeout);
    ACK_TIMEOUT.or_else(set, &[Errno::NOPROTOOPT, Errno::OPNOTSUPP], || Ok(()))
}

#[cfg(test)]
mod tests;
