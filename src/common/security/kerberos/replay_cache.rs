//! Remembers each authenticator for as long as it would pass the clock check, so that a captured one cannot be used again.
//!
//! The cache never evicts a live entry: when it is full, logins fail until entries expire. One client principal can fill only a quarter
//! of it.

use std::collections::BTreeMap;

use super::{Cause, ReplayEntry};

type Fingerprint = [u8; 16];

/// Expired entries that are at most this far apart share a period.
const MAX_GAP_SECONDS: i64 = 60;
const MAX_PERIODS: usize = 1000;

pub struct ReplayCache {
    capacity: usize,
    /// The client of each authenticator, ordered by the authenticator's time.
    entries: BTreeMap<(i64, Fingerprint), Fingerprint>,
    entries_per_client: BTreeMap<Fingerprint, usize>,
    /// The first and last second of disjoint periods that cover all expired entries. If the clock is set back, authenticators from these
    /// periods may be replays.
    expired: BTreeMap<i64, i64>,
}

impl ReplayCache {
    pub const fn new(capacity: usize) -> Self {
        Self {
            capacity,
            entries: BTreeMap::new(),
            entries_per_client: BTreeMap::new(),
            expired: BTreeMap::new(),
        }
    }

    pub fn insert(&mut self, used: &ReplayEntry) -> Result<(), Cause> {
        self.expire(used.oldest_valid);
        let key = (used.created, used.authenticator);
        if self.entries.contains_key(&key) {
            return Err(Cause::Replay);
        }
        let period = self.expired.range(..=used.created).next_back();
        if period.is_some_and(|(_, last)| used.created <= *last) {
            return Err(Cause::ClockSetBack);
        }
        let count = self
            .entries_per_client
            .get(&used.client)
            .copied()
            .unwrap_or(0);
        if self.entries.len() >= self.capacity || count >= self.capacity / 4 {
            return Err(Cause::ReplayCacheFull);
        }
        self.entries.insert(key, used.client);
        self.entries_per_client.insert(used.client, count + 1);
        Ok(())
    }

    fn note_expired(&mut self, created: i64) {
        if let Some((_, last)) = self.expired.range_mut(..=created).next_back()
            && created.saturating_sub(*last) <= MAX_GAP_SECONDS
        {
            *last = created.max(*last);
            return;
        }
        self.expired.insert(created, created);
        // Merge the two oldest periods.
        if self.expired.len() > MAX_PERIODS
            && let Some((first, _)) = self.expired.pop_first()
            && let Some((_, last)) = self.expired.pop_first()
        {
            self.expired.insert(first, last);
        }
    }

    fn expire(&mut self, oldest_valid: i64) {
        // Limits the time that one login spends removing expired entries after a burst.
        const MAX_EXPIRED_PER_CALL: usize = 1000;
        for _ in 0..MAX_EXPIRED_PER_CALL {
            let Some(oldest) = self
                .entries
                .first_entry()
                .filter(|entry| entry.key().0 < oldest_valid)
            else {
                return;
            };
            let ((created, _), client) = oldest.remove_entry();
            self.note_expired(created);
            if let Some(count @ 2..) = self.entries_per_client.remove(&client) {
                self.entries_per_client.insert(client, count - 1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn insert(
        cache: &mut ReplayCache,
        client: u8,
        id: u8,
        created: i64,
        now: i64,
    ) -> Result<(), Cause> {
        cache.insert(&ReplayEntry {
            authenticator: [id; 16],
            client: [client; 16],
            created,
            oldest_valid: now - 300,
        })
    }

    #[test]
    fn a_full_cache_rejects_logins_until_entries_expire() {
        let mut cache = ReplayCache::new(4);
        assert_eq!(insert(&mut cache, 0, 0, 0, 0), Ok(()));
        assert_eq!(insert(&mut cache, 0, 9, 0, 0), Err(Cause::ReplayCacheFull));
        for client in 1..4 {
            assert_eq!(insert(&mut cache, client, client, 0, 0), Ok(()));
        }
        assert_eq!(
            insert(&mut cache, 4, 4, 300, 300),
            Err(Cause::ReplayCacheFull)
        );
        assert_eq!(insert(&mut cache, 0, 0, 0, 300), Err(Cause::Replay));
        assert_eq!(insert(&mut cache, 0, 4, 301, 301), Ok(()));
        assert_eq!(
            (cache.entries.len(), cache.entries_per_client.len()),
            (1, 1)
        );
    }

    #[test]
    fn setting_the_clock_back_allows_no_replay() {
        let mut cache = ReplayCache::new(100);
        assert_eq!(insert(&mut cache, 0, 0, 0, 0), Ok(()));
        assert_eq!(insert(&mut cache, 0, 1, 400, 400), Ok(()));
        assert_eq!(insert(&mut cache, 0, 0, 0, 10), Err(Cause::ClockSetBack));
        assert_eq!(insert(&mut cache, 0, 2, 10, 10), Ok(()));
    }

    #[test]
    fn a_corrected_clock_rejects_only_periods_with_expired_entries() {
        let mut cache = ReplayCache::new(100);
        for now in [0, 7200, 7230, 7800, 610, 4200] {
            assert_eq!(insert(&mut cache, 0, 0, now, now), Ok(()), "{now}");
        }
        for now in [7200, 7230] {
            assert_eq!(insert(&mut cache, 0, 0, now, now), Err(Cause::ClockSetBack));
        }
        assert_eq!(insert(&mut cache, 0, 0, 7231, 7231), Ok(()));
        for now in (10_000..2_000_000).step_by(1000) {
            assert_eq!(insert(&mut cache, 0, 0, now, now), Ok(()));
        }
        assert_eq!(cache.expired.len(), MAX_PERIODS);
        assert_eq!(insert(&mut cache, 0, 0, 610, 610), Err(Cause::ClockSetBack));
    }
}
