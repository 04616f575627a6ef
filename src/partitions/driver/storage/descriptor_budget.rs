//! Divides the process's file descriptor limit (`ulimit -n`) among its users, because a process without a free descriptor cannot write to
//! any partition.
//!
//! Segment files can be closed and reopened, so they work with any share, whereas a connection stays open. Clients may therefore use up to
//! three quarters of the limit, and the share for segments shrinks as clients use more. One eighth is reserved for everything else.

use std::io;
use std::sync::LazyLock;
use std::time::Instant;

use dohle_base::disk::is_process_limit;
use dohle_base::disk::open_files::process_limit;
use dohle_host::log_limit::LogLimit;

/// Whether the error is a process resource limit. If so, logs a rate-limited warning rather than one per partition.
pub(crate) fn warn_if_limit(error: &io::Error) -> bool {
    static LINES: LazyLock<LogLimit> = LazyLock::new(LogLimit::seldom);
    let is_limit = is_process_limit(error);
    if is_limit && let Some(unlogged) = LINES.admit(Instant::now()) {
        dohle_base::warn!(%error, files = process_limit(), unlogged, "partitions are blocked by a process resource limit; check ulimit -n");
    }
    is_limit
}

/// Owned by the code that accepts client connections.
#[derive(Debug, Clone, Copy)]
pub struct FileShares {
    /// The process's limit on open files.
    pub limit: usize,
    segments: usize,
}

impl FileShares {
    /// A `limit` of `None` means unlimited. If `log.max.open.files` is 0, segments get half of the limit.
    pub fn new(limit: Option<u64>, max_segments: i32) -> Self {
        let limit = limit.and_then(|limit| usize::try_from(limit).ok());
        let limit = limit.unwrap_or(usize::MAX);
        let set = usize::try_from(max_segments).ok().filter(|set| *set > 0);
        Self {
            limit,
            segments: set.unwrap_or(limit / 2),
        }
    }

    pub fn connections(self) -> usize {
        self.limit - self.limit / 4
    }

    /// The descriptors available to segments while this many connections are open.
    pub fn segments_beside(self, connections: usize) -> usize {
        let left = (self.limit - self.limit / 8).saturating_sub(connections);
        self.segments.min(left).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_leave_something_for_the_partitions() {
        let table = [
            (Some(1024), 0, 0, 512),
            (Some(1024), 0, 384, 512),
            (Some(1024), 0, 600, 296),
            (Some(1024), 0, 768, 128),
            (Some(1024), 0, 2000, 1),
            (Some(1024), 100, 600, 100),
            (Some(1024), 5000, 0, 896),
            (None, 0, 1 << 20, usize::MAX / 2),
        ];
        for (limit, option, connections, segments) in table {
            let shares = FileShares::new(limit, option);
            let given = shares.segments_beside(connections);
            assert_eq!(given, segments, "{limit:?} {option} {connections}");
        }
        assert_eq!(FileShares::new(Some(1024), 0).connections(), 768);
    }
}
