//! Appends to a file past the page cache, whose allocation of pages costs more than everything else in a large write.
//!
//! Only whole pages are written directly. The partial pages at both ends go through the page cache, so the file never has padding, and no page is
//! written both ways. A reader therefore cannot cache a page while the disk replaces it.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;

use super::block_buffer::{BlockBuffer, HUGE_PAGE_BYTES};
use super::storage::{File, PROBE_STEP_BYTES};
use crate::memory::{Budget, Cache, Lease, Purpose, budget};

/// A smaller write saves too little for its three disk operations. `is_cached` could also miss the gap that it leaves in the page cache.
pub const MIN_BYTES: u64 = PROBE_STEP_BYTES;
const BUFFER_BYTES: usize = HUGE_PAGE_BYTES;
const MAX_BUFFERS: usize = 32;
/// The buffers take at most this fraction of the budget.
const BUDGET_DIVISOR: usize = 32;

static BUFFERS: LazyLock<Arc<Buffers>> = LazyLock::new(|| {
    let buffers = Arc::default();
    budget().register_cache(&buffers);
    buffers
});

#[derive(Debug, Default)]
struct Buffers(Mutex<Pool>);

#[derive(Debug, Default)]
struct Pool {
    spare: Vec<(BlockBuffer, Lease)>,
    in_use: usize,
}

impl Buffers {
    /// Returns `None` if too many are in use. Waiting for one would let a stuck disk stop the others.
    fn with<T>(&self, budget: &Budget, work: impl FnOnce(&mut BlockBuffer) -> T) -> Option<T> {
        let limit = MAX_BUFFERS.min(budget.limit_bytes() / BUDGET_DIVISOR / BUFFER_BYTES);
        let mut pool = self.0.lock();
        let mut entry = match pool.spare.pop() {
            Some(entry) => entry,
            None if pool.in_use >= limit => return None,
            None => (
                BlockBuffer::default(),
                budget.try_acquire(Purpose::Storage, BUFFER_BYTES)?,
            ),
        };
        pool.in_use += 1;
        drop(pool);
        let result = work(&mut entry.0);
        let mut pool = self.0.lock();
        pool.in_use -= 1;
        pool.spare.push(entry);
        Some(result)
    }
}

impl Cache for Buffers {
    fn shrink(&self, _bytes: usize) {
        self.0.lock().spare.clear();
    }
}

/// The sizes that apply to direct writes. Tests use smaller ones.
#[derive(Debug, Clone, Copy)]
pub struct DirectWrites {
    pub page_bytes: u64,
    pub min_bytes: u64,
}

impl Default for DirectWrites {
    fn default() -> Self {
        Self {
            page_bytes: rustix::param::page_size() as u64,
            min_bytes: MIN_BYTES,
        }
    }
}

impl DirectWrites {
    /// The part of a write that `append` writes directly, or `None` if it is too small.
    pub fn whole_pages(self, write: Range<u64>) -> Option<Range<u64>> {
        let page = self.page_bytes;
        let pages = write.start.next_multiple_of(page)..write.end / page * page;
        (pages.end >= pages.start + self.min_bytes).then_some(pages)
    }

    /// Like `File::write_at`, at the end of the file. Blocks until the disk has the whole pages, but does not sync.
    pub fn append(
        self,
        file: &dyn File,
        slices: &mut [IoSlice<'_>],
        position: u64,
    ) -> io::Result<()> {
        let end = position + slices.iter().map(|slice| slice.len() as u64).sum::<u64>();
        let written = self.whole_pages(position..end).and_then(|pages| {
            BUFFERS.with(budget(), |buffer| {
                write_pieces(file, slices, position..end, pages, buffer)
            })
        });
        written.unwrap_or_else(|| file.write_at(slices, position))
    }
}

/// Writes in order, so that the file has no gap after an error.
fn write_pieces(
    file: &dyn File,
    mut slices: &mut [IoSlice<'_>],
    Range { start: mut at, end }: Range<u64>,
    pages: Range<u64>,
    buffer: &mut BlockBuffer,
) -> io::Result<()> {
    while at < end {
        let is_direct = pages.contains(&at);
        let until = match is_direct {
            true => pages.end.min(at + BUFFER_BYTES as u64),
            false if at < pages.start => pages.start,
            false => end,
        };
        let len = (until - at) as usize;
        buffer.clear_for(BUFFER_BYTES);
        for slice in slices.iter() {
            let missing = len - buffer.len();
            buffer.extend(slice.get(..missing).unwrap_or(slice));
            if buffer.len() == len {
                break;
            }
        }
        IoSlice::advance_slices(&mut slices, len);
        match is_direct {
            true => file.write_direct_at(buffer.get_mut(0), at)?,
            false => file.write_at(&mut [IoSlice::new(buffer.get_mut(0))], at)?,
        }
        at = until;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::disk::storage::{OpenMode, RealStorage, Storage, is_cached};

    fn pattern(range: Range<usize>) -> Vec<u8> {
        let period: Vec<u8> = (0..251).map(|n| ((range.start + n) % 251) as u8).collect();
        let mut bytes = period.repeat(range.len() / 251 + 1);
        bytes.truncate(range.len());
        bytes
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn the_file_has_exactly_the_appended_bytes(
            appends in prop::collection::vec(prop::collection::vec(
                prop_oneof![0..9000usize, Just(4096), Just(128 << 10), 100_000..1_500_000usize], 1..4), 1..4)
        ) {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("f");
            let (file, mut len) = (RealStorage.open(&path, OpenMode::Create).unwrap(), 0);
            for sizes in appends {
                let position = len as u64;
                let parts: Vec<_> = sizes.iter().map(|size| { len += size; pattern(len - size..len) }).collect();
                let mut slices: Vec<_> = parts.iter().map(|part| IoSlice::new(part)).collect();
                DirectWrites::default().append(&*file, &mut slices, position).unwrap();
                // The read also caches the last page, which the next append continues.
                assert!(std::fs::read(&path).unwrap() == pattern(0..len));
            }
        }
    }

    #[test]
    fn the_probes_find_the_smallest_direct_write() {
        let dir = tempfile::tempdir().unwrap();
        let page = rustix::param::page_size() as u64;
        let len = MIN_BYTES + page + 10;
        let written = |name: u32| {
            let path = dir.path().join(name.to_string());
            let file = RealStorage.open(&path, OpenMode::Create).unwrap();
            for range in [0..10, 10..len as usize] {
                let (position, bytes) = (range.start as u64, pattern(range));
                DirectWrites::default()
                    .append(&*file, &mut [IoSlice::new(&bytes)], position)
                    .unwrap();
            }
            file
        };
        // A probe starts a read, so the first one must be inside the gap. If the thread is preempted, that read fills the gap before the probe returns.
        let finds_gap = (1..100).any(|name| !is_cached(&*written(name), page, len - page));
        assert_eq!(finds_gap, written(0).has_direct_writes());
    }

    #[test]
    fn a_small_budget_limits_the_buffers() {
        let (buffers, budget) = (Buffers::default(), Budget::new(64 << 20));
        let nested = buffers.with(&budget, |_| buffers.with(&budget, |_| ()));
        assert_eq!(nested, Some(None));
        assert_eq!(budget.usage(Purpose::Storage).used_bytes, BUFFER_BYTES);
        buffers.shrink(1);
        assert_eq!(budget.usage(Purpose::Storage).used_bytes, 0);
        assert_eq!(buffers.with(&Budget::new(32 << 20), |_| ()), None);
    }
}
