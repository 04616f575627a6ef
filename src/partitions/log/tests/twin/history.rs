//! Everything that producers have written to a log, and the batches that they write next.

use rand::RngExt;
use rand::rngs::StdRng;

use crate::PartitionLog;
use crate::integrity::verify::now;
use dohle_base::types::{
    AppendOrigin, LeaderEpoch, Offset, ProducerEpoch, ProducerId, TimestampMs,
};
use dohle_protocol::compression::Compression;
use dohle_protocol::end_txn_marker::EndTxnMarker;
use dohle_protocol::record_batch::{BatchBuilder, BatchHeader, stored_prefix};

/// Producers from this id on are transactional. Those with an even id use a new epoch for each transaction.
const FIRST_TRANSACTIONAL: i64 = 1000;

#[derive(Debug, Clone)]
pub struct Written {
    pub header: BatchHeader,
    pub bytes: Vec<u8>,
    /// The key of each record, and whether it has a value. Empty for a marker.
    pub records: Vec<(u8, bool)>,
    /// For a marker, whether it commits.
    pub commits: Option<bool>,
    pub appended_at: TimestampMs,
}

impl Written {
    pub fn origin(&self) -> AppendOrigin {
        match self.commits {
            None => AppendOrigin::Client,
            Some(_) => AppendOrigin::Marker {
                transaction_version: 2 - (self.header.producer_id.0 % 2) as i16,
            },
        }
    }
}

#[derive(Debug, Default)]
pub struct History {
    /// Includes the batches that were deleted or compacted, but not those that were truncated.
    pub batches: Vec<Written>,
    /// The batches after `end` whose append has failed. A restart may find some of them.
    pub attempted: Vec<Written>,
    pub start: Offset,
    pub end: Offset,
    pub high_watermark: Offset,
    pub epoch: i32,
    /// The cleaner may have removed batches below this offset.
    pub compacted_below: Offset,
    /// A snapshot may have lost all but the last batch of each producer below this offset.
    pub thinned_below: Offset,
    /// Set for a tiered log, which must remember the producers from this offset on.
    pub tiered_from: Option<Offset>,
    /// A log may have forgotten the producers that wrote last below this offset.
    pub expired_below: Offset,
    /// A log must have forgotten them.
    pub forgotten_below: Offset,
    /// Damaged batches below the log start were discarded. An open transaction may then seem to begin with its producer's previous one.
    pub may_lack_markers: bool,
    /// A snapshot may have lost its second file, which has the offsets of markers. The expiry marker then keeps their producers.
    pub may_lack_offsets: bool,
    pub has_clock_fallen: bool,
    /// Older producers rarely write again.
    pub generation: i64,
    /// Batches have several keys, and tombstones.
    pub has_tombstones: bool,
}

impl History {
    /// The batches of one producer, including the attempted ones.
    pub fn of(&self, producer: ProducerId) -> impl DoubleEndedIterator<Item = &Written> {
        let all = self.batches.iter().chain(&self.attempted);
        all.filter(move |batch| batch.header.producer_id == producer)
    }

    pub fn producers(&self) -> Vec<ProducerId> {
        let all = self.batches.iter().chain(&self.attempted);
        let mut ids: Vec<_> = all.map(|batch| batch.header.producer_id).collect();
        ids.retain(|id| id.0 >= 0);
        ids.sort_unstable();
        ids.dedup();
        ids
    }

    pub fn open_transactions(&self) -> Vec<ProducerId> {
        let mut ids = self.producers();
        ids.retain(|id| {
            let last = self.of(*id).next_back().unwrap();
            last.header.is_transactional() && last.commits.is_none()
        });
        ids
    }

    /// The marker that ends a batch's transaction.
    pub fn marker_after(&self, batch: &BatchHeader) -> Option<&Written> {
        self.batches.iter().find(|later| {
            later.commits.is_some()
                && later.header.producer_id == batch.producer_id
                && later.header.base_offset > batch.base_offset
        })
    }

    /// Whether a truncation keeps the markers on which the cleaner has acted. A coordinator would repeat such a marker, but this history would choose
    /// the outcome again.
    pub fn keeps_cleaned_outcomes(&self, end: Offset) -> bool {
        let cleaned = self.batches.iter().filter(|batch| {
            batch.commits.is_none() && batch.header.base_offset < self.compacted_below
        });
        cleaned
            .filter_map(|batch| self.marker_after(&batch.header))
            .all(|marker| marker.header.base_offset < end)
    }

    /// Every replica must recognize a retry of the batches from this offset on.
    pub fn remembered_from(&self) -> Offset {
        self.tiered_from
            .unwrap_or(self.start)
            .max(self.expired_below)
    }

    /// Gives a log that was just opened the state of its remote tier, which the metadata has.
    pub fn apply_tier(&self, log: &mut PartitionLog) {
        if self.tiered_from.is_some() {
            log.set_tiered(true);
            log.advance_log_start(self.start);
        }
    }

    /// Recovery continues from the snapshot after the damage, which may have lost its second file.
    pub fn on_power_failure_with_damage(&mut self) {
        (self.thinned_below, self.may_lack_offsets) = (self.end, true);
    }

    /// Drops or confirms batches, until the history ends like the log.
    pub fn end_at(&mut self, end: Offset) {
        let is_below = |batch: &Written| batch.header.next_offset() <= end;
        let confirmed = self.attempted.extract_if(.., |batch| is_below(batch));
        self.batches.extend(confirmed);
        if end < self.end {
            self.batches.retain(is_below);
            // The snapshot at the log start has only the batches that were among a producer's last five before the truncation.
            self.thinned_below = self.thinned_below.max(self.start);
            self.attempted.clear();
            self.epoch += 1;
        }
        self.end = end;
        for offset in [
            &mut self.start,
            &mut self.high_watermark,
            &mut self.compacted_below,
            &mut self.expired_below,
            &mut self.forgotten_below,
        ] {
            *offset = end.min(*offset);
        }
    }

    /// The history of a log that starts empty at `offset`.
    pub fn restarted_at(&self, offset: Offset) -> Self {
        Self {
            start: offset,
            end: offset,
            high_watermark: offset,
            epoch: self.epoch + 1,
            has_clock_fallen: self.has_clock_fallen,
            generation: self.generation,
            has_tombstones: self.has_tombstones,
            ..Self::default()
        }
    }

    /// Adds a batch with records to `attempted`.
    pub fn attempt_records(&mut self, random: &mut StdRng) {
        let number = match random.random_ratio(1, 8) {
            true => random.random_range(0..=self.generation),
            false => self.generation + random.random_range(0..2),
        };
        let mut builder = BatchBuilder::new(Offset::ZERO, Compression::None);
        if !random.random_ratio(1, 8) {
            let is_transactional = random.random_bool(0.6);
            let id = ProducerId(number + i64::from(is_transactional) * FIRST_TRANSACTIONAL);
            let (epoch, sequence) = self.next_sequence(id);
            builder = builder
                .producer(id, epoch, sequence)
                .transactional(is_transactional);
        }
        let (mut key, mut records) = (random.random_range(0..6), Vec::new());
        // Idleness must not depend on the timestamps of records.
        let timestamp = [TimestampMs(1), now()][random.random_range(0..2)];
        for _ in 0..random.random_range(1..4) {
            let value = vec![key; random.random_range(0..100)];
            let mut value = Some(&value[..]);
            if self.has_tombstones {
                // Some keys are rare, so that no later record hides a wrong value.
                key = [random.random_range(0..4), random.random_range(4..24)]
                    [random.random_range(0..2)];
                value = value.filter(|_| random.random_bool(0.65));
            }
            builder.append(timestamp, Some(&[key]), value, &[]);
            records.push((key, value.is_some()));
        }
        self.attempt(builder.build(), records, None);
    }

    /// Adds a marker to `attempted`. Returns false if no transaction is open.
    pub fn attempt_marker(&mut self, random: &mut StdRng, committed: bool) -> bool {
        let open = self.open_transactions();
        if open.is_empty() {
            return false;
        }
        let id = open[random.random_range(0..open.len())];
        let epoch = self.of(id).next_back().unwrap().header.producer_epoch;
        let epoch = ProducerEpoch(epoch.0 + i16::from(id.0 % 2 == 0));
        let marker = EndTxnMarker {
            committed,
            coordinator_epoch: 0,
        };
        self.attempt(
            marker.to_batch(id, epoch, now()),
            Vec::new(),
            Some(committed),
        );
        true
    }

    pub fn next_sequence(&self, id: ProducerId) -> (ProducerEpoch, i32) {
        let Some(last) = self.of(id).next_back() else {
            return (ProducerEpoch(0), 0);
        };
        let epoch = last.header.producer_epoch;
        let data = self.of(id).rfind(|batch| batch.commits.is_none());
        match data.filter(|data| data.header.producer_epoch == epoch) {
            None => (epoch, 0),
            Some(data) => (epoch, data.header.last_sequence() + 1),
        }
    }

    fn attempt(&mut self, mut bytes: Vec<u8>, records: Vec<(u8, bool)>, commits: Option<bool>) {
        let last = self.attempted.last();
        let base = last.map_or(self.end, |last| last.header.next_offset());
        let prefix = stored_prefix(&bytes, base, LeaderEpoch(self.epoch));
        bytes[..prefix.len()].copy_from_slice(&prefix);
        self.attempted.push(Written {
            header: BatchHeader::parse(&bytes).unwrap(),
            bytes,
            records,
            commits,
            appended_at: now(),
        });
    }
}
