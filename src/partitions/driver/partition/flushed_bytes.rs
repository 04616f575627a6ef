//! Counts a partition's flushed bytes, for fetches that wait for a minimum size. Does no I/O.
//!
//! Flushes of one log may overlap and complete in any order. A byte must not be counted before it is readable, or it would not wake a waiting fetch
//! when it becomes readable.

use std::collections::VecDeque;

use dohle_base::types::Offset;

#[derive(Debug, Default)]
pub(super) struct FlushedBytes {
    /// For each flush in progress: the log end offset and the total bytes appended when it began.
    in_flight: VecDeque<(Offset, u64)>,
    done: u64,
}

impl FlushedBytes {
    pub(super) fn begin(&mut self, end: Offset, appended_bytes: u64) {
        // Drop the entries at or above `end`. They exist if the log was truncated, or has not grown since the previous flush.
        self.in_flight.retain(|(earlier, _)| *earlier < end);
        self.in_flight.push_back((end, appended_bytes));
    }

    pub(super) fn below(&mut self, durable: Offset) -> u64 {
        while let Some((_, bytes)) = self.in_flight.pop_front_if(|(end, _)| *end <= durable) {
            self.done = bytes;
        }
        self.done
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_count_when_their_own_flush_has_ended() {
        let mut bytes = FlushedBytes::default();
        for (end, appended) in [(2, 20), (5, 50), (5, 50), (9, 90)] {
            bytes.begin(Offset(end), appended);
        }
        assert_eq!([0, 2, 2].map(|at| bytes.below(Offset(at))), [0, 20, 20]);
        // Truncated to 6, then appended to again.
        bytes.begin(Offset(7), 100);
        assert_eq!([5, 7, 9].map(|at| bytes.below(Offset(at))), [50, 100, 100]);
        assert!(bytes.in_flight.is_empty());
    }
}
