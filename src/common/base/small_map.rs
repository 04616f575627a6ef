//! An ordered map for few keys, such as nodes, cluster links or the variants of an enum.
//!
//! It behaves like a `BTreeMap`, but compiles to a fraction of the code per key and value type. Adding or removing a key takes linear time, so
//! do not use it for topics, partitions, groups or clients. The `litemap` crate would compile a sort for each type.

use std::borrow::Borrow;
use std::iter::Zip;
use std::{fmt, slice, vec};

#[derive(Clone, PartialEq, Eq)]
pub struct SmallMap<K, V> {
    /// Strictly ascending.
    keys: Vec<K>,
    /// One per key.
    values: Vec<V>,
}

impl<K, V> SmallMap<K, V> {
    pub const fn new() -> Self {
        Self {
            keys: Vec::new(),
            values: Vec::new(),
        }
    }

    pub fn len(&self) -> usize {
        self.keys.len()
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub fn clear(&mut self) {
        self.keys.clear();
        self.values.clear();
    }

    pub fn keys(&self) -> slice::Iter<'_, K> {
        self.keys.iter()
    }

    pub fn values(&self) -> slice::Iter<'_, V> {
        self.values.iter()
    }

    pub fn values_mut(&mut self) -> slice::IterMut<'_, V> {
        self.values.iter_mut()
    }

    pub fn into_keys(self) -> vec::IntoIter<K> {
        self.keys.into_iter()
    }

    pub fn into_values(self) -> vec::IntoIter<V> {
        self.values.into_iter()
    }

    pub fn iter(&self) -> Zip<slice::Iter<'_, K>, slice::Iter<'_, V>> {
        self.keys.iter().zip(&self.values)
    }

    pub fn iter_mut(&mut self) -> Zip<slice::Iter<'_, K>, slice::IterMut<'_, V>> {
        self.keys.iter().zip(&mut self.values)
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        let mut index = 0;
        while let Some((key, value)) = self.keys.get(index).zip(self.values.get_mut(index)) {
            if keep(key, value) {
                index += 1;
            } else {
                self.remove_at(index);
            }
        }
    }

    fn insert_at(&mut self, index: usize, key: K, value: V) {
        self.keys.insert(index, key);
        self.values.insert(index, value);
    }

    fn remove_at(&mut self, index: usize) -> V {
        self.keys.remove(index);
        self.values.remove(index)
    }
}

/// Not a method, so that all maps with the same key type share it.
fn search<K: Borrow<Q>, Q: Ord + ?Sized>(keys: &[K], key: &Q) -> Result<usize, usize> {
    keys.binary_search_by(|other| Q::cmp(other.borrow(), key))
}

impl<K: Ord, V> SmallMap<K, V> {
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        search(&self.keys, key).is_ok()
    }

    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.values.get(search(&self.keys, key).ok()?)
    }

    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        self.values.get_mut(search(&self.keys, key).ok()?)
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let index = search(&self.keys, key).ok()?;
        Some(self.remove_at(index))
    }

    /// Returns the key's previous value.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match search(&self.keys, &key) {
            Ok(index) => Some(std::mem::replace(self.values.get_mut(index)?, value)),
            Err(index) => {
                self.insert_at(index, key, value);
                None
            }
        }
    }

    pub fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        Entry { map: self, key }
    }
}

/// A key that may be missing from its map.
#[derive(Debug)]
pub struct Entry<'a, K, V> {
    map: &'a mut SmallMap<K, V>,
    key: K,
}

impl<'a, K: Ord, V> Entry<'a, K, V> {
    #[expect(clippy::indexing_slicing, reason = "the key was found or inserted")]
    pub fn or_insert_with(self, create: impl FnOnce() -> V) -> &'a mut V {
        let Self { map, key } = self;
        let index = match search(&map.keys, &key) {
            Ok(index) => index,
            Err(index) => {
                map.insert_at(index, key, create());
                index
            }
        };
        &mut map.values[index]
    }

    pub fn or_default(self) -> &'a mut V
    where
        V: Default,
    {
        Self::or_insert_with(self, V::default)
    }
}

impl<K, V> Default for SmallMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SmallMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<K: Ord, V> Extend<(K, V)> for SmallMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for SmallMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        map.extend(entries);
        map
    }
}

impl<K: Ord, V, const N: usize> From<[(K, V); N]> for SmallMap<K, V> {
    fn from(entries: [(K, V); N]) -> Self {
        Self::from_iter(entries)
    }
}

impl<K, V> IntoIterator for SmallMap<K, V> {
    type Item = (K, V);
    type IntoIter = Zip<vec::IntoIter<K>, vec::IntoIter<V>>;

    fn into_iter(self) -> Self::IntoIter {
        self.keys.into_iter().zip(self.values)
    }
}

impl<'a, K, V> IntoIterator for &'a SmallMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Zip<slice::Iter<'a, K>, slice::Iter<'a, V>>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<'a, K, V> IntoIterator for &'a mut SmallMap<K, V> {
    type Item = (&'a K, &'a mut V);
    type IntoIter = Zip<slice::Iter<'a, K>, slice::IterMut<'a, V>>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter_mut()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn every_operation_matches_a_btree_map() {
        let mut actual = SmallMap::<usize, usize>::new();
        let mut expected = BTreeMap::<usize, usize>::new();
        for step in 0..2000_usize {
            let key = (step * step + step / 3) % 23;
            match step % 11 {
                0..=4 => assert_eq!(actual.insert(key, step), expected.insert(key, step)),
                5..=7 => {
                    *actual.entry(key).or_default() += 1;
                    *expected.entry(key).or_default() += 1;
                }
                8 | 9 => assert_eq!(actual.remove(&key), expected.remove(&key)),
                _ => {
                    actual.retain(|key, value| (*key + *value) % 4 < 3);
                    expected.retain(|key, value| (*key + *value) % 4 < 3);
                }
            }
            assert_eq!(actual.get(&key), expected.get(&key));
            assert_eq!(format!("{actual:?}"), format!("{expected:?}"));
        }
    }
}
