//! Reuses the buffers of large produce requests.
//!
//! An allocator either returns a large buffer to the kernel, which costs a page fault per page at the next request, or keeps it in the arena of
//! one thread, where the budget cannot see it. The pool serves all threads, and is charged to the budget as a cache.

use std::collections::VecDeque;
use std::sync::{Arc, LazyLock};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;

use crate::frame_queue::FrameLease;
use dohle_base::memory::{Cache, Lease, Purpose, budget};

/// Allocators reuse smaller buffers well, and larger ones are rare.
const POOLED_BYTES: std::ops::RangeInclusive<usize> = (64 << 10)..=(8 << 20);
const MAX_SPARE_BYTES: usize = 16 << 20;

static POOL: LazyLock<Arc<Pool>> = LazyLock::new(|| {
    let pool = Arc::new(Pool(Mutex::new(Spares {
        buffers: VecDeque::new(),
        lease: budget().charge(Purpose::SpareBuffers, 0),
    })));
    budget().register_cache(&pool);
    pool
});

struct Pool(Mutex<Spares>);

struct Spares {
    /// Oldest first.
    buffers: VecDeque<BytesMut>,
    lease: Lease,
}

impl Spares {
    fn remove(&mut self, at: usize) -> Option<BytesMut> {
        let buffer = self.buffers.remove(at)?;
        self.lease.resize(self.lease.bytes() - buffer.capacity());
        Some(buffer)
    }

    fn take(&mut self, capacity: usize) -> Option<BytesMut> {
        self.remove(
            self.buffers
                .iter()
                .rposition(|buffer| buffer.capacity() == capacity)?,
        )
    }

    fn add(&mut self, buffer: BytesMut) {
        loop {
            let total = self.lease.bytes() + buffer.capacity();
            if total <= MAX_SPARE_BYTES && self.lease.try_resize(total) {
                return self.buffers.push_back(buffer);
            }
            if self.remove(0).is_none() {
                return;
            }
        }
    }
}

impl Cache for Pool {
    fn shrink(&self, bytes: usize) {
        let mut spares = self.0.lock();
        let target = spares.lease.bytes().saturating_sub(bytes);
        while spares.lease.bytes() > target && spares.remove(0).is_some() {}
    }
}

/// The memory behind a buffer of this capacity. Pooled sizes are rounded up by at most a quarter.
pub(crate) fn allocated_bytes(capacity: usize) -> usize {
    match POOLED_BYTES.contains(&capacity) {
        true => capacity.next_multiple_of(capacity.next_power_of_two() / 8),
        false => capacity,
    }
}

/// An empty buffer with exactly this capacity.
pub(crate) fn take(capacity: usize) -> BytesMut {
    if !POOLED_BYTES.contains(&capacity) {
        return BytesMut::with_capacity(capacity);
    }
    let allocated = allocated_bytes(capacity);
    let spare = POOL.0.lock().take(allocated);
    let mut buffer = spare.unwrap_or_else(|| BytesMut::with_capacity(allocated));
    drop(buffer.split_off(capacity));
    buffer
}

/// The buffer returns to the pool, and the lease to the budget, when the last slice is dropped.
pub(crate) fn freeze(buffer: BytesMut, lease: FrameLease) -> Bytes {
    Bytes::from_owner(Pooled {
        buffer,
        _lease: lease,
    })
}

struct Pooled {
    buffer: BytesMut,
    _lease: FrameLease,
}

impl AsRef<[u8]> for Pooled {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

impl Drop for Pooled {
    fn drop(&mut self) {
        let allocated = allocated_bytes(self.buffer.capacity());
        self.buffer.clear();
        if POOLED_BYTES.contains(&allocated) && self.buffer.try_reclaim(allocated) {
            POOL.0.lock().add(std::mem::take(&mut self.buffer));
        }
    }
}
