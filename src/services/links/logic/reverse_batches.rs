//! Divides the records that a reverse link copies into rounds and batches.
//!
//! A fetch is limited in compressed bytes, so its records can be thousands of times larger when decompressed. A round is the subset of those records
//! that is held in memory and produced together; the rest is fetched again.

const MAX_ROUND_BYTES: usize = 8 << 20;
const MIN_ROUND_BYTES: usize = 64 << 10;
/// Half of Kafka's default `max.message.bytes`.
const MAX_BATCH_BYTES: usize = 512 << 10;
/// Each batch of a partition costs one round trip.
const MAX_BATCHES_PER_PARTITION: usize = 32;
/// A record of this size fits the topic's size limit with any codec.
const SMALL_RECORD_BYTES: usize = 4 << 10;
const SUCCESSES_BEFORE_GROWTH: u32 = 100;
const UNCOMPRESSED: u8 = 0;

/// The uncompressed size of a round. It shrinks after a failure, because a broker closes the connection without a response when a
/// request exceeds its `socket.request.max.bytes`.
#[derive(Debug)]
pub struct RoundSize {
    bytes: usize,
    successes: u32,
}

impl Default for RoundSize {
    fn default() -> Self {
        Self {
            bytes: MAX_ROUND_BYTES,
            successes: 0,
        }
    }
}

impl RoundSize {
    pub fn on_failure(&mut self) {
        (self.bytes, self.successes) = ((self.bytes / 4).max(MIN_ROUND_BYTES), 0);
    }

    pub fn on_success(&mut self) {
        self.successes += 1;
        if self.successes == SUCCESSES_BEFORE_GROWTH {
            (self.bytes, self.successes) = ((self.bytes * 2).min(MAX_ROUND_BYTES), 0);
        }
    }

    /// Starts a round for a fetch that returned records for `partitions` partitions.
    pub fn round(&self, partitions: usize) -> Round {
        Round {
            remaining_bytes: self.bytes,
            remaining_partitions: partitions,
            share_bytes: 0,
            batches: 0,
            batch: None,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placement {
    Append,
    /// The record starts a batch with the codec that it was stored with.
    NewBatch,
    /// This record and the later ones of its partition wait for the next round.
    Defer,
}

/// One round. It exceeds its size by at most one record.
#[derive(Debug)]
pub struct Round {
    remaining_bytes: usize,
    remaining_partitions: usize,
    /// The current partition's remaining part of the round.
    share_bytes: usize,
    batches: usize,
    /// The size and codec of the open batch.
    batch: Option<(usize, u8)>,
}

impl Round {
    /// Must precede the records of each partition.
    pub fn next_partition(&mut self) {
        let partitions = self.remaining_partitions.max(1);
        self.share_bytes = self.remaining_bytes.div_ceil(partitions);
        self.remaining_partitions = partitions - 1;
        (self.batches, self.batch) = (0, None);
    }

    /// Places a record of `bytes` uncompressed bytes. `codec` is the compression id of its stored batch.
    pub fn place(&mut self, bytes: usize, codec: u8) -> Placement {
        let is_first = self.batches == 0;
        if self.share_bytes == 0 || (bytes > self.share_bytes && !is_first) {
            return Placement::Defer;
        }
        // A large record may fit the topic's size limit only with its original codec.
        let joins = |open| open == codec || (open != UNCOMPRESSED && bytes <= SMALL_RECORD_BYTES);
        let placement = match &mut self.batch {
            Some((size, open)) if *size + bytes <= MAX_BATCH_BYTES && joins(*open) => {
                *size += bytes;
                Placement::Append
            }
            _ if self.batches == MAX_BATCHES_PER_PARTITION => return Placement::Defer,
            batch => {
                *batch = Some((bytes, codec));
                self.batches += 1;
                Placement::NewBatch
            }
        };
        self.share_bytes = self.share_bytes.saturating_sub(bytes);
        self.remaining_bytes = self.remaining_bytes.saturating_sub(bytes);
        placement
    }
}

#[cfg(test)]
mod tests {
    use super::Placement::{Append, Defer, NewBatch};
    use super::*;

    const ZSTD: u8 = 4;

    /// How many records of this size each partition gets into a round.
    fn counts(size: &RoundSize, partitions: usize, bytes: usize) -> Vec<usize> {
        let mut round = size.round(partitions);
        let fill = |_| {
            round.next_partition();
            let placed = std::iter::repeat_with(|| round.place(bytes, ZSTD));
            placed.take_while(|placement| *placement != Defer).count()
        };
        (0..partitions).map(fill).collect()
    }

    #[test]
    fn a_batch_ends_at_its_size_or_where_the_codec_matters() {
        let mut round = RoundSize::default().round(1);
        round.next_partition();
        let table = [
            (10, UNCOMPRESSED, NewBatch),
            (10, ZSTD, NewBatch),
            (10, UNCOMPRESSED, Append),
            (400 << 10, ZSTD, Append),
            (400 << 10, ZSTD, NewBatch),
            (10 << 10, UNCOMPRESSED, NewBatch),
            (100 << 20, ZSTD, Defer),
        ];
        for (bytes, codec, expected) in table {
            assert_eq!(round.place(bytes, codec), expected, "{bytes} {codec}");
        }
    }

    #[test]
    fn partitions_share_a_round_and_an_oversized_record_goes_alone() {
        let size = RoundSize::default();
        assert_eq!(counts(&size, 4, 1 << 10), [2048; 4]);
        assert_eq!(counts(&size, 3, 100 << 20), [1, 0, 0]);
    }

    #[test]
    fn rounds_shrink_after_a_failure_and_grow_back() {
        let mut size = RoundSize::default();
        (0..10).for_each(|_| size.on_failure());
        assert_eq!(counts(&size, 1, 1 << 10), [64]);
        (0..1000).for_each(|_| size.on_success());
        assert_eq!(counts(&size, 1, 1 << 10), [8192]);
    }
}
