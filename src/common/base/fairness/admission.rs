//! Decides which holder may add stored state. Pure; `testing/sim/fairness.rs` tests it.
//!
//! Below the limit, every request is admitted. Above it, a large holder gets no new entries, and other growth comes from a reserve. Each account may use
//! a multiple of the part that is still free. Wider accounts have larger multiples, so an application stops at the narrowest account that covers it, and
//! leaves room for all others. A holder that regains memory which it has released is exempt from both rules. Others may have taken that memory, so such
//! growth has a second reserve of the same size.
//!
//! Loaded and replicated state does not use the reserve, so small holders are also admitted after a failover.

use std::collections::BTreeMap;

use super::holder::{CLIENT_ID, Holder, LargeHolder, largest};
use super::random_ids::RandomIds;
use crate::memory::Purpose;

/// The memory of a holder and its accounts.
const HOLDER_BYTES: usize = 512;
const MAX_HALVINGS: usize = 3;
/// At the limit, ids count as random once this many have the same mask.
const MIN_RANDOM_IDS: usize = 16;

/// The size of a node's pool of stored state, and the part that is in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Level {
    pub used_bytes: usize,
    pub size_bytes: usize,
}

impl Level {
    fn reserve_bytes(self) -> usize {
        self.size_bytes / 8
    }

    /// Above this, only the reserve is available.
    pub fn limit_bytes(self) -> usize {
        self.size_bytes - self.reserve_bytes()
    }

    pub fn is_full(self) -> bool {
        self.used_bytes >= self.limit_bytes()
    }

    /// The idle state that should expire early. That starts shortly before the limit, so that no request is rejected in the meantime.
    pub fn excess_bytes(self) -> usize {
        let margin = self.reserve_bytes() / 4;
        let excess = (self.used_bytes + margin).checked_sub(self.limit_bytes());
        excess.map_or(0, |excess| excess + margin)
    }

    /// The size that a kind of state may reach if it counts as one holder, and now has `own_bytes`. No loaded state can lock it out.
    pub fn limit_for(self, own_bytes: usize) -> usize {
        let others = self.used_bytes.saturating_sub(own_bytes);
        let with_reserve = self.size_bytes.saturating_sub(others).min(others / 2);
        let alone = self.limit_bytes().saturating_sub(others);
        alone.max(with_reserve).max(self.reserve_bytes() / 4)
    }

    /// The number of holders from which new ones are merged.
    fn max_holders(self) -> usize {
        (self.limit_bytes() / 64 / HOLDER_BYTES).max(64)
    }
}

/// The state that a request would add.
#[derive(Debug, Clone, Copy)]
pub struct Demand {
    pub bytes: usize,
    /// False if an existing entry would grow.
    pub is_new: bool,
}

/// Why a holder's state has changed its size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    Requested,
    /// The broker has loaded, replicated, unloaded or expired the state.
    Loaded,
}

#[derive(Debug)]
struct Held {
    holder: Holder,
    purpose: Purpose,
    bytes: usize,
    /// The bytes that the holder has released, and not used again.
    credit: usize,
}

#[derive(Debug, Default)]
pub struct Admission {
    /// Each holder that has any state.
    holders: BTreeMap<u64, Held>,
    held_bytes: usize,
    random_ids: RandomIds,
    /// Each account's growth since the limit was reached.
    reserved: BTreeMap<u64, usize>,
    /// The sum over all holders.
    growth: usize,
    /// The credit that was used since then, less the credit that was earned.
    regained: isize,
    reserve_bytes: usize,
}

impl Admission {
    /// Includes `own_bytes`.
    pub fn used_bytes(&self) -> usize {
        self.held_bytes + self.own_bytes()
    }

    pub(super) fn own_bytes(&self) -> usize {
        self.holders.len() * HOLDER_BYTES
    }

    pub(super) fn bytes_of(&self, holder: &Holder) -> usize {
        self.holders.get(&holder.key()).map_or(0, |held| held.bytes)
    }

    /// The size to which a holder's bytes are compared. After a failover, holdings that count once per replica can exceed the level.
    fn total_bytes(&self, level: Level) -> usize {
        level.used_bytes.max(self.held_bytes).max(1)
    }

    fn reserved_by(&self, account: u64) -> usize {
        self.reserved.get(&account).copied().unwrap_or(0)
    }

    /// New entries may use only half of the second reserve, so that running applications always find room there.
    fn is_regained(&self, holder: &Holder, Demand { bytes, is_new }: Demand, level: Level) -> bool {
        let credit = self
            .holders
            .get(&holder.key())
            .map_or(0, |held| held.credit);
        let allowed = level.reserve_bytes() >> u32::from(is_new);
        bytes <= credit && bytes.saturating_add_signed(self.regained) <= allowed
    }

    pub fn admits(&mut self, holder: &Holder, demand: Demand, level: Level) -> bool {
        if !level.is_full() {
            return true;
        }
        self.size_reserve(level);
        let holder = &self.mask_random_ids(holder, level);
        // A holder with less than a third has less than half as much as all others together.
        let is_large = self.bytes_of(holder) >= self.total_bytes(level) / 3;
        self.is_regained(holder, demand, level)
            || !(is_large && demand.is_new) && self.has_reserve(holder, demand)
    }

    /// Every restart renews the reserve, so it shrinks as the loaded state exceeds the limit. It never shrinks while much of it is in use, even if the limit falls, because
    /// that would reject small holders.
    fn size_reserve(&mut self, level: Level) {
        let reserve = level.reserve_bytes().max(1);
        let requested = self.growth + self.regained.max(0).unsigned_abs();
        let excess = level
            .used_bytes
            .saturating_sub(level.limit_bytes() + requested);
        let wanted = reserve >> (2 * excess / reserve).min(MAX_HALVINGS);
        if wanted > self.reserve_bytes || self.growth < wanted / 8 {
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

    fn has_reserve(&self, holder: &Holder, Demand { bytes, is_new }: Demand) -> bool {
        let free = self.reserve_bytes.saturating_sub(self.growth + bytes);
        let is_small = |held: usize| held + bytes < self.reserve_bytes / 32;
        // A leak without any stable field looks like many new applications, so existing entries have priority. So do small holders, because several leaks
        // can fill an account that they share with a new application.
        let priority = match !is_new && is_small(self.reserved_by(holder.key())) {
            true => 2,
            false => u32::from(is_small(self.bytes_of(holder))),
        };
        (0_u8..).zip(holder.accounts()).all(|(fields, account)| {
            let doublings = (3 - fields.count_ones()) + priority;
            self.reserved_by(account) + bytes <= free << doublings
        })
    }

    /// Charges a new entry, and returns its holder. Once the holders themselves take much memory, new ones are merged, unless the reserve pays for them.
    pub fn add(
        &mut self,
        holder: &Holder,
        (purpose, bytes): (Purpose, usize),
        change: Change,
        level: Level,
    ) -> Holder {
        let is_known = |holder: &Holder| self.holders.contains_key(&holder.key());
        let holder = match is_known(holder) {
            true => holder.clone(),
            false => self.mask_random_ids(holder, level),
        };
        let holder = match self.holders.len() / level.max_holders() {
            _ if is_known(&holder) || change == Change::Requested && level.is_full() => holder,
            0 => holder,
            1 => holder.widened(CLIENT_ID),
            _ => holder.widened(0),
        };
        let before = self.used_bytes();
        let held = self.holders.entry(holder.key()).or_insert_with(|| {
            self.random_ids.count(&holder, 1);
            Held {
                holder,
                purpose,
                bytes: 0,
                credit: 0,
            }
        });
        let holder = held.holder.clone();
        self.grow(&holder, (bytes, before), change, level);
        holder
    }

    /// Records that one of the holder's entries has changed its size. An entry of size 0 is gone.
    pub fn resize(
        &mut self,
        holder: &Holder,
        (from, to): (usize, usize),
        change: Change,
        level: Level,
    ) {
        let before = self.used_bytes();
        if to > from {
            return self.grow(holder, (to - from, before), change, level);
        }
        let (bytes, reserved) = (from - to, self.reserved_by(holder.key()));
        let credit = bytes * usize::from(change == Change::Requested);
        self.held_bytes -= bytes;
        if let Some(held) = self.holders.get_mut(&holder.key()) {
            held.bytes -= bytes;
            held.credit += credit;
            if held.bytes == 0 {
                self.random_ids.count(&held.holder, -1);
                self.holders.remove(&holder.key());
            }
        }
        let returned = reserved.min(before - self.used_bytes());
        let earned = credit.saturating_sub(returned);
        self.use_reserves(holder, -(returned as isize), -(earned as isize), level);
    }

    /// `before` is `used_bytes` without the growth, and without a new holder.
    fn grow(
        &mut self,
        holder: &Holder,
        (bytes, before): (usize, usize),
        change: Change,
        level: Level,
    ) {
        let is_requested = change == Change::Requested;
        let is_regained = is_requested
            && self.is_regained(
                holder,
                Demand {
                    bytes,
                    is_new: false,
                },
                level,
            );
        self.held_bytes += bytes;
        if let Some(held) = self.holders.get_mut(&holder.key()) {
            held.bytes += bytes;
            held.credit = held.credit.saturating_sub(bytes);
        }
        let growth = (self.used_bytes() - before) as isize * isize::from(is_requested);
        match is_regained {
            true => self.use_reserves(holder, 0, growth, level),
            false => self.use_reserves(holder, growth, 0, level),
        }
    }

    fn use_reserves(&mut self, holder: &Holder, growth: isize, regained: isize, level: Level) {
        if !level.is_full() {
            self.reserved.clear();
            (self.growth, self.regained, self.reserve_bytes) = (0, 0, level.reserve_bytes());
            return;
        }
        self.growth = self.growth.saturating_add_signed(growth);
        self.regained += regained;
        for account in holder.accounts().into_iter().filter(|_| growth != 0) {
            match self.reserved_by(account).saturating_add_signed(growth) {
                0 => self.reserved.remove(&account),
                bytes => self.reserved.insert(account, bytes),
            };
        }
    }

    /// Returns a function, so that the caller can release its lock before the holders are compared.
    pub fn largest(
        &self,
        purpose: Purpose,
        level: Level,
    ) -> impl FnOnce() -> Vec<LargeHolder> + use<> {
        let scale = level.used_bytes as f64 / self.total_bytes(level) as f64;
        let holders = self.holders.values().filter(|held| held.purpose == purpose);
        let holders = holders
            .map(|held| (held.holder.clone(), (held.bytes as f64 * scale) as usize))
            .collect();
        move || largest(holders, level.used_bytes)
    }
}
