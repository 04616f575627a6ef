//! Chooses the entry that a full table evicts: the oldest one of the largest holder. Pure; `testing/sim/fairness.rs` tests it.

use std::collections::BTreeMap;

use super::holder::{Holder, LargeHolder, largest};

/// The search for the largest holder compares the heaviest one with the holders of this many of the newest and of the oldest entries.
const MAX_COMPARED: usize = 16;

/// The holders of a table's entries.
#[derive(Debug)]
pub struct Slots<K> {
    /// Entries are numbered in the order of their insertion.
    numbers: BTreeMap<K, u64>,
    entries: BTreeMap<u64, (Holder, usize)>,
    by_holder: BTreeMap<(u64, u64), K>,
    /// The holders by their total weight and key.
    by_weight: BTreeMap<(usize, u64), Holder>,
    accounts: BTreeMap<u64, usize>,
}

impl<K> Default for Slots<K> {
    fn default() -> Self {
        Self {
            numbers: BTreeMap::new(),
            entries: BTreeMap::new(),
            by_holder: BTreeMap::new(),
            by_weight: BTreeMap::new(),
            accounts: BTreeMap::new(),
        }
    }
}

impl<K: Ord + Clone> Slots<K> {
    /// Replaces any entry with this key. An entry without weight is not stored.
    pub fn insert(&mut self, key: K, holder: Holder, weight: usize) {
        self.remove(&key);
        if weight == 0 {
            return;
        }
        let number = self
            .entries
            .last_key_value()
            .map_or(0, |(last, _)| last + 1);
        self.adjust(&holder, |total| total + weight);
        self.numbers.insert(key.clone(), number);
        self.by_holder.insert((holder.key(), number), key);
        self.entries.insert(number, (holder, weight));
    }

    pub fn remove(&mut self, key: &K) {
        if let Some(number) = self.numbers.remove(key)
            && let Some((holder, weight)) = self.entries.remove(&number)
        {
            self.by_holder.remove(&(holder.key(), number));
            self.adjust(&holder, |total| total - weight);
        }
    }

    fn adjust(&mut self, holder: &Holder, change: impl Fn(usize) -> usize) {
        let key = holder.key();
        self.by_weight.remove(&(self.weight(key), key));
        for account in holder.accounts() {
            match change(self.weight(account)) {
                0 => self.accounts.remove(&account),
                weight => self.accounts.insert(account, weight),
            };
        }
        if self.weight(key) > 0 {
            self.by_weight
                .insert((self.weight(key), key), holder.clone());
        }
    }

    fn weight(&self, account: u64) -> usize {
        self.accounts.get(&account).copied().unwrap_or(0)
    }

    /// Sums a holder's accounts, because an application with random ids consists of many small holders.
    fn largest_holder(&self) -> Option<&Holder> {
        let holders = || self.entries.values().map(|(holder, _)| holder);
        let sample = holders()
            .rev()
            .take(MAX_COMPARED)
            .chain(holders().take(MAX_COMPARED));
        sample
            .chain(self.by_weight.values().next_back())
            .max_by_key(|holder| {
                holder
                    .accounts()
                    .map(|account| self.weight(account))
                    .iter()
                    .sum::<usize>()
            })
    }

    fn oldest_of(&self, holder: &Holder) -> Option<K> {
        Some(self.by_holder.range((holder.key(), 0)..).next()?.1.clone())
    }

    /// The entry to evict if one must be evicted.
    pub fn victim(&self) -> Option<K> {
        self.oldest_of(self.largest_holder()?)
    }

    /// The entry to evict for a new entry of `holder`. `None` unless another holder is far larger, so that two holders never evict each other in turn.
    pub fn victim_for(&self, holder: &Holder, weight: usize) -> Option<K> {
        let largest = self.largest_holder()?;
        let (mut other_weight, mut own_weight) = (0, 0);
        for (other, own) in largest.accounts().into_iter().zip(holder.accounts()) {
            if other != own {
                other_weight += self.weight(other);
                own_weight += self.weight(own) + weight;
            }
        }
        self.oldest_of(largest)
            .filter(|_| other_weight > 2 * own_weight)
    }

    pub fn largest(&self) -> Vec<LargeHolder> {
        largest(
            self.by_weight
                .iter()
                .map(|((weight, _), holder)| (holder.clone(), *weight))
                .collect(),
            self.by_weight.keys().map(|(weight, _)| weight).sum(),
        )
    }
}
