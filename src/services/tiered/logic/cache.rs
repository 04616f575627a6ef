//! Decides which downloaded chunks stay in the cache.
//!
//! A chunk that a consumer has not read to its end is protected for a while. When such chunks fill the cache, further downloads wait instead of
//! evicting them, so a consumer of many partitions still downloads each byte once. Read-ahead may use only half of the cache.
//!
//! The cache uses only disk space that producers are not about to need, and shrinks when that space does. If no disk has such space, the cache holds
//! a few chunks in memory.

use std::collections::BTreeMap;

use dohle_base::state_machine::Tick;

/// How long a partly read chunk is protected from eviction by a download that a consumer is waiting for.
const PROTECTED_FROM_FETCH_MS: i64 = 5_000;
const PROTECTED_FROM_READ_AHEAD_MS: i64 = 60_000;

/// The cache's size when no disk has room for it.
pub const MEMORY_BYTES: u64 = 32 << 20;
/// The space left free for producers. It is more than they write between two checks of the free space.
const HEADROOM_BYTES: u64 = 64 << 20;

/// How much more the cache may use of a disk with this free space and this minimum. A negative result is the amount to release.
pub fn room(free_bytes: u64, min_free_bytes: u64) -> i64 {
    // Producers that were rejected resume one eighth above the minimum.
    let reserved = min_free_bytes.saturating_add(min_free_bytes / 8 + HEADROOM_BYTES);
    let signed = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
    signed(free_bytes) - signed(reserved)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Demand {
    Fetch,
    ReadAhead,
}

#[derive(Debug)]
struct Entry {
    bytes: u64,
    used_at: Tick,
    is_loading: bool,
    is_finished: bool,
}

#[derive(Debug)]
pub struct CachePolicy<K> {
    max_capacity: u64,
    capacity: u64,
    entries: BTreeMap<K, Entry>,
}

impl<K: Ord + Copy> CachePolicy<K> {
    pub fn new(capacity: u64) -> Self {
        Self {
            max_capacity: capacity,
            capacity,
            entries: BTreeMap::new(),
        }
    }

    pub fn bytes(&self) -> u64 {
        self.entries.values().map(|entry| entry.bytes).sum()
    }

    /// Limits the cache to the disk space that is available to it, including the space that it uses now. The next admission evicts the excess.
    pub fn set_disk_space(&mut self, bytes: u64) {
        self.capacity = bytes.max(MEMORY_BYTES).min(self.max_capacity);
    }

    /// Removes chunks until they add up to `bytes`, and returns them. Fully read chunks are removed first, but no chunk is protected. `size` is the
    /// space that removing a chunk would free, or `None` if the chunk is stored elsewhere.
    pub fn release(&mut self, mut bytes: u64, size: impl Fn(&K) -> Option<u64>) -> Vec<K> {
        let mut candidates: Vec<_> = self
            .entries
            .iter()
            .filter(|(_, entry)| !entry.is_loading)
            .collect();
        candidates.sort_by_key(|(_, entry)| (!entry.is_finished, entry.used_at));
        let sizes = candidates
            .into_iter()
            .filter_map(|(key, _)| Some((*key, size(key)?)));
        let released = sizes.take_while(|(_, size)| {
            let is_needed = bytes > 0;
            bytes = bytes.saturating_sub(*size);
            is_needed
        });
        let released: Vec<K> = released.map(|(key, _)| key).collect();
        released.iter().for_each(|key| self.remove(*key));
        released
    }

    /// Reserves space for a download, and returns the chunks to evict. `None` if there is no space now. An empty cache admits a chunk of any size.
    pub fn admit(&mut self, key: K, bytes: u64, demand: Demand, now: Tick) -> Option<Vec<K>> {
        let (protected_ms, limit) = match demand {
            Demand::Fetch => (PROTECTED_FROM_FETCH_MS, self.capacity),
            Demand::ReadAhead => (PROTECTED_FROM_READ_AHEAD_MS, self.capacity / 2),
        };
        let (protected, mut evictable): (Vec<_>, Vec<_>) =
            self.entries.iter().partition(|(_, entry)| {
                entry.is_loading || !entry.is_finished && now < entry.used_at.plus_ms(protected_ms)
            });
        let protected_bytes: u64 = protected.iter().map(|(_, entry)| entry.bytes).sum();
        if protected_bytes + bytes > limit && !protected.is_empty() {
            return None;
        }
        evictable.sort_by_key(|(_, entry)| (!entry.is_finished, entry.used_at));
        let mut excess = (self.bytes() + bytes).saturating_sub(self.capacity);
        let evicted = evictable.into_iter().take_while(|(_, entry)| {
            let is_needed = excess > 0;
            excess = excess.saturating_sub(entry.bytes);
            is_needed
        });
        let evicted: Vec<K> = evicted.map(|(key, _)| *key).collect();
        evicted.iter().for_each(|key| self.remove(*key));
        let entry = Entry {
            bytes,
            used_at: now,
            is_loading: true,
            is_finished: false,
        };
        self.entries.insert(key, entry);
        Some(evicted)
    }

    /// `bytes` replaces the size that was reserved.
    pub fn on_loaded(&mut self, key: K, bytes: u64, now: Tick) {
        if let Some(entry) = self.entries.get_mut(&key) {
            (entry.bytes, entry.used_at, entry.is_loading) = (bytes, now, false);
        }
    }

    pub fn on_read(&mut self, key: K, is_finished: bool, now: Tick) {
        if let Some(entry) = self.entries.get_mut(&key) {
            (entry.used_at, entry.is_finished) = (now, is_finished);
        }
    }

    pub fn remove(&mut self, key: K) {
        self.entries.remove(&key);
    }

    /// Removes the chunks that have not been used for `idle_ms`, and returns them.
    pub fn expire(&mut self, idle_ms: i64, now: Tick) -> Vec<K> {
        let is_idle =
            |_: &K, entry: &mut Entry| !entry.is_loading && now >= entry.used_at.plus_ms(idle_ms);
        self.entries
            .extract_if(.., is_idle)
            .map(|(key, _)| key)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full() -> CachePolicy<u8> {
        let mut cache = CachePolicy::new(40);
        for key in 0..4 {
            assert_eq!(
                cache.admit(key, 10, Demand::Fetch, Tick(0)),
                Some(Vec::new())
            );
            cache.on_loaded(key, 10, Tick(u64::from(key)));
        }
        cache
    }

    #[test]
    fn a_download_waits_until_a_chunk_is_finished_or_abandoned() {
        let mut cache = full();
        assert_eq!(cache.admit(4, 10, Demand::Fetch, Tick(100)), None);
        cache.on_read(2, true, Tick(100));
        assert_eq!(cache.admit(4, 10, Demand::Fetch, Tick(100)), Some(vec![2]));
        assert_eq!(
            cache.admit(5, 10, Demand::Fetch, Tick(6_000)),
            Some(vec![0])
        );
        assert_eq!(cache.bytes(), 40);
    }

    #[test]
    fn read_ahead_leaves_half_of_the_cache_to_fetches() {
        let mut cache = full();
        (0..3).for_each(|key| cache.on_read(key, true, Tick(100)));
        assert_eq!(
            cache.admit(4, 10, Demand::ReadAhead, Tick(100)),
            Some(vec![0])
        );
        assert_eq!(cache.admit(5, 10, Demand::ReadAhead, Tick(100)), None);
        assert_eq!(cache.admit(5, 10, Demand::Fetch, Tick(100)), Some(vec![1]));
    }

    #[test]
    fn space_is_released_from_one_disk_and_finished_chunks_go_first() {
        let mut cache = full();
        cache.on_read(3, true, Tick(100));
        let on_disk = |key: &u8| (*key > 0).then_some(10);
        assert_eq!(cache.release(0, on_disk), [0_u8; 0]);
        assert_eq!(cache.release(11, on_disk), [3, 1]);
        assert_eq!(cache.release(u64::MAX, on_disk), [2]);
        assert_eq!(cache.bytes(), 10);
    }

    #[test]
    fn the_capacity_follows_the_free_space_but_never_stops_a_reader() {
        const MIB: u64 = 1 << 20;
        for (free, min_free, chunks) in [(5000, 80, 256), (254, 80, 25), (160, 80, 8), (0, 80, 8)] {
            let mut cache = CachePolicy::new(1024 * MIB);
            cache.set_disk_space(room(free * MIB, min_free * MIB).max(0).unsigned_abs());
            let admit = |key: &u32| cache.admit(*key, 4 * MIB, Demand::Fetch, Tick(0)).is_some();
            assert_eq!((0..).take_while(admit).count(), chunks, "{free} MiB free");
        }
    }

    #[test]
    fn idle_chunks_expire_but_downloads_do_not() {
        let mut cache = full();
        cache.on_read(0, true, Tick(100));
        cache.admit(4, 10, Demand::Fetch, Tick(100));
        assert_eq!(cache.expire(1000, Tick(9_000)), [1, 2, 3]);
    }
}
