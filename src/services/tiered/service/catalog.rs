//! A memory cache of segment lists and segment tables. These objects are immutable, so an entry can be stale only if it is a newer root that was
//! loaded in place of a deleted one.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use futures_util::TryFutureExt as _;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::memory;
use crate::store::Store;
use dohle_base::memory::Lease;
use dohle_base::state_machine::Tick;
use dohle_base::types::Offset;
use dohle_host::monotonic_clock;
use dohle_tiered_logic::list::{self, Root, Segment};
use dohle_tiered_logic::table::SegmentTable;
use dohle_tiered_logic::{ErrorKind, ObjectId, TierError, TierHead, succession};

const MAX_CAPACITY_BYTES: usize = 16 << 20;
/// The minimum size that is charged for an entry.
const MIN_ENTRY_BYTES: usize = 2 << 10;
/// An entry is not evicted for this long after its use, so a fetch finds what was downloaded for it.
const PROTECTED_MS: i64 = 1_000;

#[derive(Debug, Clone)]
enum Object {
    Root(Arc<Root>),
    Page(Arc<Vec<Segment>>),
    Table(Arc<SegmentTable>),
}

type Cell = Arc<OnceCell<Object>>;

#[derive(Debug)]
struct Entry {
    cell: Cell,
    lease: Lease,
    used_at: Tick,
}

#[derive(Debug, Default)]
struct Entries {
    by_id: HashMap<ObjectId, Entry>,
    bytes: usize,
    /// Replaced roots, oldest first, each with the time at which its replacement was published.
    replaced: VecDeque<(Tick, ObjectId)>,
}

#[derive(Debug, Default)]
pub(crate) struct Catalog(Mutex<Entries>);

impl Entries {
    fn remove(&mut self, id: ObjectId) {
        self.bytes -= self
            .by_id
            .remove(&id)
            .map_or(0, |entry| entry.lease.bytes());
    }

    /// Every upload publishes a new root, so the replaced ones would fill the cache. Each stays only briefly, for fetches that still use the previous
    /// head.
    fn on_replaced(&mut self, root: ObjectId, now: Tick) {
        while let Some((_, id)) = self
            .replaced
            .pop_front_if(|(at, _)| at.plus_ms(PROTECTED_MS) <= now)
        {
            self.remove(id);
        }
        self.replaced.push_back((now, root));
    }

    /// Evicts down to three quarters of the limit, because each eviction has to sort all entries.
    fn evict_if_above(&mut self, limit: usize, now: Tick) {
        if self.bytes <= limit {
            return;
        }
        let idle = self
            .by_id
            .iter()
            .filter(|(_, entry)| entry.used_at.plus_ms(PROTECTED_MS) <= now);
        let mut idle: Vec<(Tick, ObjectId)> =
            idle.map(|(id, entry)| (entry.used_at, *id)).collect();
        idle.sort_unstable_by(|a, b| b.cmp(a));
        while self.bytes > limit / 4 * 3
            && let Some((_, id)) = idle.pop()
        {
            self.remove(id);
        }
    }
}

fn capacity_bytes() -> usize {
    MAX_CAPACITY_BYTES.min(memory::cache_bytes())
}

impl Catalog {
    /// Keeps part of the capacity, so that fetches still find their lists after a slow download.
    pub(crate) fn shrink(&self, bytes: usize) {
        let mut entries = self.0.lock();
        let limit = entries
            .bytes
            .saturating_sub(bytes)
            .max(capacity_bytes() / 4);
        entries.evict_if_above(limit, monotonic_clock());
    }

    fn cell(&self, id: ObjectId, bytes: usize) -> Cell {
        let (mut entries, now) = (self.0.lock(), monotonic_clock());
        if let Some(entry) = entries.by_id.get_mut(&id) {
            entry.used_at = now;
            return Arc::clone(&entry.cell);
        }
        entries.evict_if_above(capacity_bytes(), now);
        let (cell, bytes) = (Cell::default(), bytes.max(MIN_ENTRY_BYTES));
        entries.bytes += bytes;
        entries.by_id.insert(
            id,
            Entry {
                cell: Arc::clone(&cell),
                lease: memory::charge(bytes),
                used_at: now,
            },
        );
        cell
    }

    /// Drops the cached root after a failed read. The bucket's owner may have replaced the list, and deleted objects that it names.
    pub(crate) fn forget_root(&self, head: &TierHead) {
        if let Some(list) = head.list {
            self.0.lock().remove(list.id);
        }
    }

    /// Shares a root that the partition's leader already has. `previous` is the last root that this leader shared.
    pub(crate) fn insert_root(&self, id: ObjectId, root: &Arc<Root>, previous: Option<ObjectId>) {
        if let Some(previous) = previous.filter(|previous| *previous != id) {
            self.0.lock().on_replaced(previous, monotonic_clock());
        }
        let bytes = size_of_val(root.pages.as_slice()) + size_of_val(root.tail.as_slice());
        // The cell may be filled already, with the same content.
        let _ = self.cell(id, bytes).set(Object::Root(Arc::clone(root)));
    }
}

/// A replaced list is deleted, so a missing list does not indicate damage.
fn maybe_replaced(error: TierError) -> TierError {
    match error.kind {
        ErrorKind::Missing => TierError::new(
            ErrorKind::Store,
            format!("{error} (this is temporary if the list was just replaced)"),
        ),
        _ => error,
    }
}

fn not_cached() -> TierError {
    TierError::new(ErrorKind::Local, "the object is not cached")
}

/// Access to one partition's lists and tables.
#[derive(Clone, Copy)]
pub(crate) struct Lookup<'a> {
    pub(crate) catalog: &'a Catalog,
    pub(crate) store: &'a Store,
    pub(crate) head: &'a TierHead,
    /// If false, no method waits: a cache miss is an error.
    pub(crate) may_download: bool,
}

impl Lookup<'_> {
    async fn get<T>(
        &self,
        id: ObjectId,
        bytes: usize,
        download: impl Future<Output = Result<T, TierError>>,
        variant: fn(Arc<T>) -> Object,
    ) -> Result<Object, TierError> {
        let cell = self.catalog.cell(id, bytes);
        let download = || async { download.await.map(|value| variant(Arc::new(value))) };
        let found = match self.may_download {
            true => Some(cell.get_or_try_init(download).await?),
            false => cell.get(),
        };
        found.cloned().ok_or_else(not_cached)
    }

    pub(crate) async fn root(&self) -> Result<Arc<Root>, TierError> {
        let Some(list) = self.head.live_list() else {
            return Ok(Arc::default());
        };
        let (segments, page) = (list.segments as usize, list::PAGE_SEGMENTS);
        let bytes = (segments.min(page) + 2 * segments / page) * size_of::<Segment>();
        let download = succession::load_root_or_newer(self.store, self.head, list.id);
        let download = download.map_err(maybe_replaced);
        match self.get(list.id, bytes, download, Object::Root).await? {
            Object::Root(root) => Ok(root),
            _ => Err(not_cached()),
        }
    }

    /// The first `limit` segments that end after `offset`, or fewer if their page ends.
    pub(crate) async fn segments_after(
        &self,
        offset: Offset,
        limit: usize,
    ) -> Result<Vec<Segment>, TierError> {
        let first = |all: &[Segment]| {
            list::segments_after(all, offset)
                .iter()
                .take(limit)
                .copied()
                .collect()
        };
        let root = self.root().await?;
        let Some(page) = root.page_at(offset) else {
            return Ok(first(&root.tail));
        };
        let bytes = page.segments as usize * size_of::<Segment>();
        let download =
            list::load_page(self.store, &self.head.directory, page.id).map_err(maybe_replaced);
        match self.get(page.id, bytes, download, Object::Page).await? {
            Object::Page(segments) => Ok(first(&segments)),
            _ => Err(not_cached()),
        }
    }

    pub(crate) async fn table(&self, segment: &Segment) -> Result<Arc<SegmentTable>, TierError> {
        let download = self.store.get_table(&self.head.directory, segment);
        let (id, bytes) = (segment.id, 2 * segment.table_bytes as usize);
        match self.get(id, bytes, download, Object::Table).await? {
            Object::Table(table) => Ok(table),
            _ => Err(not_cached()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_root_is_evicted_after_a_grace_period() {
        let id = |revision| ObjectId {
            revision,
            random: 0,
        };
        let (catalog, root) = (Catalog::default(), Arc::default());
        catalog.insert_root(id(1), &root, None);
        catalog.insert_root(id(2), &root, Some(id(1)));
        catalog.insert_root(id(3), &root, Some(id(2)));
        // A round that published nothing.
        catalog.insert_root(id(3), &root, Some(id(3)));
        let mut entries = catalog.0.lock();
        assert!(entries.by_id.contains_key(&id(2)));

        entries.on_replaced(id(9), monotonic_clock().plus_ms(PROTECTED_MS));
        assert_eq!(Vec::from_iter(entries.by_id.keys().copied()), [id(3)]);
        assert_eq!(entries.bytes, MIN_ENTRY_BYTES);
    }
}
