//! Transactional batches and markers, for tests.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "test code"
)]

use dohle_base::types::{Offset, ProducerEpoch, ProducerId, TimestampMs};
use dohle_protocol::compression::Compression;
use dohle_protocol::end_txn_marker::EndTxnMarker;
use dohle_protocol::record_batch::BatchBuilder;

/// One record of a transaction.
pub fn txn_batch(producer: i64, sequence: i32, timestamp: i64) -> Vec<u8> {
    let mut builder = BatchBuilder::new(Offset::ZERO, Compression::None)
        .producer(ProducerId(producer), ProducerEpoch(0), sequence)
        .transactional(true);
    builder.append(TimestampMs(timestamp), Some(b"k"), Some(b"v"), &[]);
    builder.build()
}

pub fn txn_marker(producer: i64, committed: bool, timestamp: i64) -> Vec<u8> {
    let marker = EndTxnMarker {
        committed,
        coordinator_epoch: 0,
    };
    marker.to_batch(
        ProducerId(producer),
        ProducerEpoch(0),
        TimestampMs(timestamp),
    )
}
