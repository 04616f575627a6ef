//! Chooses the idle state that expires early: that of the name with the most, oldest first. Pure.
//!
//! The name alone identifies an application here, because state that was loaded or replicated has no known client.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::cold::ColdSort;
use crate::types::TimestampMs;

/// Entries that were last used in the same interval expire together.
const INTERVAL_MS: i64 = 60_000;

/// An entry that is safe to delete.
#[derive(Debug, Clone, Copy)]
pub struct IdleEntry {
    /// The fingerprint of its topic, or of the pattern of its id.
    pub name: u64,
    pub last_used: TimestampMs,
    pub bytes: usize,
}

/// Returns whether the entry must be deleted.
pub type IdleVisitor<'a> = &'a mut dyn FnMut(IdleEntry) -> bool;

/// Frees about `wanted_bytes`, by calling `visit_all` twice. A name whose idle entries have less than `min_bytes` keeps them.
pub fn expire_idle(
    wanted_bytes: usize,
    min_bytes: usize,
    visit_all: &mut dyn FnMut(IdleVisitor<'_>),
) {
    let interval = |entry: IdleEntry| entry.last_used.0 / INTERVAL_MS;
    let mut idle: BTreeMap<u64, BTreeMap<i64, usize>> = BTreeMap::new();
    visit_all(&mut |entry| {
        *idle
            .entry(entry.name)
            .or_default()
            .entry(interval(entry))
            .or_default() += entry.bytes;
        false
    });
    let totals = idle
        .iter()
        .map(|(name, intervals)| (intervals.values().sum(), name, intervals));
    let mut totals: Vec<(usize, _, _)> = totals.filter(|(bytes, ..)| *bytes >= min_bytes).collect();
    totals.cold_sort_by_key(|(bytes, ..)| Reverse(*bytes));
    let (mut last_expired, mut freed) = (BTreeMap::new(), 0);
    for (_, name, intervals) in totals {
        for (interval, bytes) in intervals {
            if freed < wanted_bytes {
                last_expired.insert(*name, *interval);
                freed += bytes;
            }
        }
    }
    if freed > 0 {
        visit_all(&mut |entry| last_expired.get(&entry.name) >= Some(&interval(entry)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_name_loses_its_oldest_entries_first_and_a_small_one_none() {
        let all = [(1, 9), (1, 7), (1, 8), (2, 2), (2, 1), (3, 0)];
        for (wanted, remaining) in [
            (0, &all[..]),
            (11, &[(1, 9), (2, 2), (2, 1), (3, 0)]),
            (31, &[(2, 2), (3, 0)]),
            (1000, &[(3, 0)]),
        ] {
            let mut entries = all.to_vec();
            expire_idle(wanted, 20, &mut |expires| {
                entries.retain(|&(name, minute)| {
                    let last_used = TimestampMs(minute * INTERVAL_MS);
                    !expires(IdleEntry {
                        name,
                        last_used,
                        bytes: 10,
                    })
                });
            });
            assert_eq!(entries, remaining);
        }
    }
}
