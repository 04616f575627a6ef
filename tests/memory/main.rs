//! Compares the allocator's total with the memory budget's accounts, to find memory that nothing has charged, and charges that exceed their memory.
//!
//! Both totals cover the whole process, so this is a separate binary whose tests take turns. To cover a new kind of state, add a workload.

#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod fixture;
mod limits;
mod requests;
mod workloads;

use std::ops::Range;

use dohle_base::memory::budget;
use fixture::{Fixture, eventually};

#[global_allocator]
static HEAP: peak_alloc::PeakAlloc = peak_alloc::PeakAlloc;

/// Covers buffers that grow to a fixed size.
const TOLERANCE_BYTES: isize = 200 << 10;
/// The buffers of startup and recovery.
const STARTUP_BYTES: isize = 8 << 20;

/// The allocated and the charged bytes.
fn totals() -> [isize; 2] {
    [HEAP.current_usage(), budget().snapshot().used_bytes].map(|bytes| bytes as isize)
}

/// `workload` creates one object for each number.
fn check(count: usize, name_bytes: usize, workload: fn(&Fixture, Range<usize>)) {
    // A task of the killed node can panic, and resolving its backtrace would allocate 50 MB.
    std::panic::set_hook(Box::new(|panic| eprintln!("{panic}")));
    let mut fixture = Fixture::start(&[]);
    fixture.name_bytes = name_bytes;
    // The first objects create internal topics, threads and buffers.
    workload(&fixture, 0..2);
    let before = totals();
    workload(&fixture, 2..count);
    let charged = eventually(|| {
        let now = totals();
        let [allocated, charged] = [0, 1].map(|at| now[at] - before[at]);
        let is_charged = allocated <= charged + charged.abs() / 4 + TOLERANCE_BYTES;
        // Charges include the allocator's overhead, which its count omits.
        match is_charged && charged <= allocated.max(0) * 3 / 2 + TOLERANCE_BYTES {
            true => Ok(charged),
            false => Err(format!(
                "{allocated} bytes were allocated, but {charged} were charged"
            )),
        }
    });
    fixture.cluster.kill(1).unwrap();
    HEAP.reset_peak_usage();
    fixture.restart();
    workload(&fixture, count..count + 1);
    let peak = HEAP.peak_usage() as isize - before[0];
    assert!(
        peak <= 2 * charged + STARTUP_BYTES,
        "loading {charged} bytes of state took {peak} bytes"
    );
}

macro_rules! checks {
    ($module:ident, $name_bytes:literal: $($workload:ident $count:literal,)*) => {
        mod $module {
            $(#[test]
            fn $workload() {
                super::check($count, $name_bytes, super::workloads::$workload);
            })*
        }
    };
}

// With short names, the estimates of the structures dominate.
checks! {
    charges_match_with_short_names_for, 20:
    transactional_ids 3000,
    offsets 500,
    offsets_with_metadata 300,
    single_offsets 1500,
    classic_members 300,
    consumer_members 300,
    share_partitions 40,
    tokens 1000,
    group_configs 1500,
    schemas 600,
}

// With long names, a few leaked copies exceed the tolerance.
checks! {
    charges_match_for, 4000:
    topics 100,
    deleted_idle_topics 10,
    deleted_written_topics 12,
    rejected_batches 100,
    producers 200,
    transactions 150,
    offsets 200,
    deleted_groups 200,
    classic_members 200,
    consumer_members 200,
    share_members 100,
    fetch_sessions 200,
    closed_connections 200,
    acls 50,
    users 50,
    quotas 50,
    tokens 200,
    group_configs 200,
    topic_configs 200,
    schemas 100,
}
