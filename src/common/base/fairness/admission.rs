//! Decides which holder may add state that cannot be evicted. Pure; `testing/sim/fairness.rs` tests it.
//!
//! Below the limit, every request is admitted. Above it, growth comes from a reserve, and each account may use only a multiple of the part that is still
//! free. Wider accounts have larger multiples, so an application stops at the narrowest account that covers it, and leaves room for all others.
//!
//! Loaded and replicated state does not use the reserve, so small holders are also admitted after a failover.

use std::collections::{BTreeMap, VecDeque};

use super::holder::{CLIENT_ID, Holder, LargeHolder, largest};
use super::random_ids::RandomIds;
use crate::types::TimestampMs;

/// The memory of a holder and its accounts.
const HOLDER_BYTES: usize = 512;
/// A large holder's new id is admitted only if the client still retries after this time. By default, sarama's producer stops retrying after 300 ms.
const DELAY_MS: u64 = 250;
const MAX_DELAYED: usize = 8192;
const MAX_HALVINGS: usize = 4;
/// At the limit, ids count as random once this many have the same mask.
const MIN_RANDOM_IDS: usize = 16;

/// The size above which only the reserve is available. The reserve is the rest of the share.
pub fn limit_of(share_bytes: usize) -> usize {
    share_bytes / 4 * 3
}

/// The inverse of `limit_of`.
pub fn share_for(limit_bytes: u64) -> usize {
    usize::try_from(limit_bytes / 3 * 4).unwrap_or(usize::MAX)
}

/// The memory that one kind of state uses, and its share of the budget.
#[derive(Debug, Clone, Copy)]
pub struct Level {
    pub used_bytes: usize,
    pub share_bytes: usize,
}

impl Level {
    pub fn limit_bytes(self) -> usize {
        limit_of(self.share_bytes)
    }

    pub fn is_full(self) -> bool {
        self.used_bytes >= self.limit_bytes()
    }

    /// The number of holders from which new ones are merged.
    fn max_holders(self) -> usize {
        (self.limit_bytes() / 64 / HOLDER_BYTES).max(64)
    }

    fn reserve_bytes(self) -> usize {
        self.share_bytes / 4
    }
}

/// The state that a request would add.
#[derive(Debug, Clone, Copy)]
pub struct Demand {
    pub bytes: usize,
    /// The fingerprint of the id that the request would create. `None` if an existing entry would grow.
    pub new_id: Option<u64>,
}

/// Why a holder's state has grown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    Requested,
    /// The state was admitted earlier, or by another broker.
    Loaded,
}

#[derive(Debug, Default)]
pub struct Admission {
    /// The bytes of each holder that has any.
    holders: BTreeMap<u64, (Holder, usize)>,
    held_bytes: usize,
    random_ids: RandomIds,
    /// Each account's growth since the limit was reached.
    reserved: BTreeMap<u64, usize>,
    reserved_bytes: usize,
    /// The size of the reserve, including `reserved_bytes`.
    reserve_bytes: usize,
    /// When each delayed id was first requested.
    delayed: BTreeMap<u64, TimestampMs>,
    delay_order: VecDeque<u64>,
}

impl Admission {
    /// Includes `own_bytes`.
    pub fn used_bytes(&self) -> usize {
        self.held_bytes + self.own_bytes()
    }

    pub(super) fn own_bytes(&self) -> usize {
        self.holders.len() * HOLDER_BYTES
    }

    fn bytes_of(&self, holder: &Holder) -> usize {
        self.holders.get(&holder.key()).map_or(0, |held| held.1)
    }

    fn reserved_by(&self, account: u64) -> usize {
        self.reserved.get(&account).copied().unwrap_or(0)
    }

    pub(super) fn is_large(&self, holder: &Holder, level: Level) -> bool {
        self.bytes_of(holder) > level.limit_bytes() / 32
    }

    pub fn admits(
        &mut self,
        holder: &Holder,
        demand: Demand,
        level: Level,
        now: TimestampMs,
    ) -> bool {
        if !level.is_full() {
            return true;
        }
        self.size_reserve(level);
        let holder = &self.mask_random_ids(holder, level);
        if !self.has_reserve(holder, demand) {
            return false;
        }
        // A delay slows a leak, but still admits an application whose four fields equal those of the leaking one.
        match demand.new_id.filter(|_| self.is_large(holder, level)) {
            Some(id) => {
                level.used_bytes < level.limit_bytes() + level.reserve_bytes() / 8
                    && self.has_waited(id, now)
            }
            None => true,
        }
    }

    /// Every restart renews the reserve, so it shrinks as the loaded state exceeds the limit. It never shrinks while much of it is in use, even if the limit falls, because
    /// that would reject small holders.
    fn size_reserve(&mut self, level: Level) {
        let reserve = level.reserve_bytes().max(1);
        let excess = level
            .used_bytes
            .saturating_sub(level.limit_bytes() + self.reserved_bytes);
        let wanted = reserve >> (2 * excess / reserve).min(MAX_HALVINGS);
        if wanted > self.reserve_bytes || self.reserved_bytes < wanted / 8 {
            self.reserve_bytes = wanted;
        }
    }

    fn mask_random_ids(&self, holder: &Holder, level: Level) -> Holder {
        let min_matches = match level.is_full() {
            true => MIN_RANDOM_IDS,
            false => level.max_holders() / 4,
        };
        self.random_ids
            .masked(holder, min_matches)
            .unwrap_or_else(|| holder.clone())
    }

    fn has_reserve(&self, holder: &Holder, demand: Demand) -> bool {
        let (reserve, bytes) = (self.reserve_bytes, demand.bytes);
        let free = reserve.saturating_sub(self.reserved_bytes + bytes);
        let is_small = |held: usize| held + bytes < reserve / 64;
        let factor = match demand.new_id {
            // A leak without any stable field looks like many new applications, so existing entries have priority.
            None if is_small(self.reserved_by(holder.key())) => 4,
            // Several leaks can fill an account that they share with a new application.
            _ if is_small(self.bytes_of(holder)) => 2,
            _ => 1,
        };
        holder
            .accounts()
            .into_iter()
            .enumerate()
            .all(|(index, account)| {
                let allowed = match index.count_ones() {
                    0 => free.saturating_mul(8 * factor),
                    1 => free * 2 * factor,
                    2 => free / 2 * factor,
                    _ => free / 4,
                };
                self.reserved_by(account) + bytes <= allowed
            })
    }

    fn has_waited(&mut self, id: u64, now: TimestampMs) -> bool {
        if let Some(since) = self.delayed.get(&id) {
            return since.0.abs_diff(now.0) >= DELAY_MS;
        }
        if self.delay_order.len() == MAX_DELAYED
            && let Some(oldest) = self.delay_order.pop_front()
        {
            self.delayed.remove(&oldest);
        }
        self.delayed.insert(id, now);
        self.delay_order.push_back(id);
        false
    }

    /// The holder to charge for a new entry. Once the holders themselves take much memory, new ones are merged, unless the reserve pays for them.
    pub fn resolve(&self, holder: &Holder, change: Change, level: Level) -> Holder {
        let known = |holder: &Holder| Some(self.holders.get(&holder.key())?.0.clone());
        known(holder).unwrap_or_else(|| {
            let holder = self.mask_random_ids(holder, level);
            let merged = match self.holders.len() / level.max_holders() {
                _ if change == Change::Requested && level.is_full() => holder,
                _ if self.bytes_of(&holder) > 0 => holder,
                0 => holder,
                1 => holder.widened(CLIENT_ID),
                _ => holder.widened(0),
            };
            known(&merged).unwrap_or(merged)
        })
    }

    /// Records that one of the holder's entries has changed its size.
    pub fn resize(
        &mut self,
        holder: &Holder,
        (from, to): (usize, usize),
        change: Change,
        level: Level,
    ) {
        let (before, bytes) = (self.used_bytes(), self.bytes_of(holder) + to - from);
        self.held_bytes = self.held_bytes + to - from;
        if bytes > 0 {
            let held = self.holders.entry(holder.key()).or_insert_with(|| {
                self.random_ids.count(holder, 1);
                (holder.clone(), 0)
            });
            held.1 = bytes;
        } else if let Some((removed, _)) = self.holders.remove(&holder.key()) {
            self.random_ids.count(&removed, -1);
        }
        if !level.is_full() {
            self.reserved.clear();
            self.reserved_bytes = 0;
            self.reserve_bytes = level.reserve_bytes();
        } else if to < from || change == Change::Requested {
            let old = self.reserved_by(holder.key());
            let new = (old + self.used_bytes()).saturating_sub(before);
            self.reserved_bytes = self.reserved_bytes + new - old;
            for account in holder.accounts() {
                match (self.reserved_by(account) + new).saturating_sub(old) {
                    0 => self.reserved.remove(&account),
                    bytes => self.reserved.insert(account, bytes),
                };
            }
        }
    }

    /// Returns a function, so that the caller can release its lock before the holders are compared.
    pub fn largest(&self) -> impl FnOnce() -> Vec<LargeHolder> + use<> {
        let holders = self.holders.values().cloned().collect();
        move || largest(holders)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_retries_at_intervals_of_100_ms_outlast_the_delay() {
        let mut admission = Admission::default();
        let admitted = [0, 100, 200, 300].map(|ms| admission.has_waited(1, TimestampMs(ms)));
        assert_eq!(admitted, [false, false, false, true]);
    }
}
