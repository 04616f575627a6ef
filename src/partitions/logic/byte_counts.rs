//! Counts the bytes that a leader has appended, flushed and made readable, for fetches that wait for a minimum size.
//!
//! Flushes of one log may overlap and complete in any order. A byte must not be counted before it is readable, or it would not wake a waiting fetch
//! when it becomes readable.

use std::collections::VecDeque;

use dohle_base::types::Offset;

/// The totals cover only the records that this process has appended as the leader.
#[derive(Debug, Default)]
pub struct ByteCounts {
    appended: u64,
    /// For each flush in progress: the log end offset and the total bytes appended when it began.
    in_flight: VecDeque<(Offset, u64)>,
    flushed: u64,
    readable: u64,
}

impl ByteCounts {
    pub fn appended(&self) -> u64 {
        self.appended
    }

    pub fn readable(&self) -> u64 {
        self.readable
    }

    pub fn on_append(&mut self, bytes: u64) {
        self.appended += bytes;
    }

    /// Records the start of a flush up to `end`.
    pub fn on_flush_begun(&mut self, end: Offset) {
        // Drop the entries at or above `end`. They exist if the log was truncated, or has not grown since the previous flush.
        self.in_flight.retain(|(earlier, _)| *earlier < end);
        self.in_flight.push_back((end, self.appended));
    }

    pub fn flushed_below(&mut self, durable: Offset) -> u64 {
        while let Some((_, bytes)) = self.in_flight.pop_front_if(|(end, _)| *end <= durable) {
            self.flushed = bytes;
        }
        self.flushed
    }

    /// Raises the total below the high watermark, and returns the increase.
    pub fn on_readable(&mut self, total: u64) -> u64 {
        let increase = total.saturating_sub(self.readable);
        self.readable += increase;
        increase
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_count_when_their_own_flush_has_ended() {
        let mut bytes = ByteCounts::default();
        for (end, appended) in [(2, 20), (5, 30), (5, 0), (9, 40)] {
            bytes.on_append(appended);
            bytes.on_flush_begun(Offset(end));
        }
        let flushed = [0, 2, 2].map(|at| bytes.flushed_below(Offset(at)));
        assert_eq!(flushed, [0, 20, 20]);
        // Truncated to 6, then appended to again.
        bytes.on_append(10);
        bytes.on_flush_begun(Offset(7));
        let flushed = [5, 7, 9].map(|at| bytes.flushed_below(Offset(at)));
        assert_eq!(flushed, [50, 100, 100]);
        assert!(bytes.in_flight.is_empty());
    }
}
