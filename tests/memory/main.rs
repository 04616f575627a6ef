//! Compares the allocator's total with the memory budget's accounts, to find memory that nothing has charged.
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
fn check(count: usize, workload: fn(&Fixture, Range<usize>)) {
    let mut fixture = Fixture::start(&[]);
    // The first objects create internal topics, threads and buffers.
    workload(&fixture, 0..2);
    let before = totals();
    workload(&fixture, 2..count);
    let charged = eventually(|| {
        let now = totals();
        let [allocated, charged] = [0, 1].map(|at| now[at] - before[at]);
        match allocated <= charged + charged.abs() / 4 + TOLERANCE_BYTES {
            true => Ok(charged),
            false => Err(format!(
                "{allocated} bytes were allocated, but only {charged} were charged"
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
    ($($workload:ident $count:literal,)*) => {
        mod memory_is_charged_for {
            $(#[test]
            fn $workload() {
                super::check($count, super::workloads::$workload);
            })*
        }
    };
}

checks! {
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
    topic_configs 50,
    schemas 100,
}
