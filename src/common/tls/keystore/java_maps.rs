//! Reproduces the iteration order of Java's maps, which determines the key that an Apache Kafka broker picks when a store has several.
//!
//! Java keeps a store's keys in a `HashMap` by alias and presents the first one that suits the client. A JKS store supplies them in
//! `Hashtable` order.

use dohle_base::cold::ColdSort;

/// `String.hashCode`.
fn hash(text: &str) -> i32 {
    let units = text.encode_utf16();
    units.fold(0, |hash: i32, unit| {
        hash.wrapping_mul(31).wrapping_add(i32::from(unit))
    })
}

/// The indexes of `names` in the iteration order of a `HashMap` into which they were inserted in sequence.
pub(super) fn hash_map(names: &[&str]) -> Vec<usize> {
    let mut capacity = 16;
    while names.len() > capacity / 4 * 3 {
        capacity *= 2;
    }
    let bucket = |name: &str| {
        let hash = hash(name).cast_unsigned();
        (hash ^ (hash >> 16)) as usize & (capacity - 1)
    };
    let mut places: Vec<usize> = (0..names.len()).collect();
    places.cold_sort_by_key(|at| names.get(*at).map(|name| bucket(name)));
    places
}

/// The same for a `Hashtable`. It iterates from the last bucket to the first, and within a bucket from newest to oldest. Growing reverses each bucket.
pub(super) fn hashtable(names: &[&str]) -> Vec<usize> {
    let put = |table: &mut Vec<Vec<usize>>, at: usize| {
        let hash = names.get(at).map_or(0, |name| hash(name)) & i32::MAX;
        let bucket = hash as usize % table.len().max(1);
        if let Some(bucket) = table.get_mut(bucket) {
            bucket.insert(0, at);
        }
    };
    let mut table = vec![Vec::new(); 11];
    for at in 0..names.len() {
        if at >= table.len() * 3 / 4 {
            let mut larger = vec![Vec::new(); table.len() * 2 + 1];
            for old in table.iter().rev().flatten() {
                put(&mut larger, *old);
            }
            table = larger;
        }
        put(&mut table, at);
    }
    table.into_iter().rev().flatten().collect()
}
