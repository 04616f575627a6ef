//! A sorted list that is stored in chunks with little spare capacity.
//!
//! `BTreeMap` allocates room for eleven entries per node and fills about half of it. This list wastes at most a fifth of its memory.
//! Callers pass the ordering with each call, so an element can be an index into another table.
//!
//! Invariant: no chunk is empty or longer than [`MAX_CHUNK_LEN`].

use std::cmp::Ordering;

/// Limits the number of elements that an insertion or removal moves.
const MAX_CHUNK_LEN: usize = 128;

/// In every method, `compare` orders an element relative to the wanted one, as in `slice::binary_search_by`.
#[derive(Debug, Clone)]
pub(super) struct SortedList<T> {
    chunks: Vec<Vec<T>>,
}

impl<T> Default for SortedList<T> {
    fn default() -> Self {
        Self { chunks: Vec::new() }
    }
}

/// Makes room for one more element. The capacity grows by an eighth instead of doubling.
pub(super) fn reserve_one<T>(vec: &mut Vec<T>) {
    if vec.len() == vec.capacity() {
        vec.reserve_exact(vec.len() / 8 + 1);
    }
}

fn release_spare<T>(vec: &mut Vec<T>) {
    if vec.capacity() > vec.len() + vec.len() / 4 + 1 {
        vec.shrink_to_fit();
    }
}

impl<T> SortedList<T> {
    /// The chunk and index of the first element that is not less than the wanted one, or the end of the last chunk.
    fn position(&self, compare: impl Fn(&T) -> Ordering) -> (usize, usize) {
        let is_less = |element: &T| compare(element).is_lt();
        let chunk = self
            .chunks
            .partition_point(|chunk| chunk.last().is_some_and(is_less))
            .min(self.chunks.len().saturating_sub(1));
        let elements = self.chunks.get(chunk);
        (
            chunk,
            elements.map_or(0, |all| all.partition_point(is_less)),
        )
    }

    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.chunks.iter().flatten()
    }

    /// The consecutive elements for which `compare` returns `Equal`.
    pub fn range(&self, compare: impl Fn(&T) -> Ordering) -> impl Iterator<Item = &T> {
        let (chunk, index) = self.position(&compare);
        let mut chunks = self.chunks.iter().skip(chunk);
        let first = chunks.next().and_then(|first| first.get(index..));
        let elements = first.unwrap_or_default().iter().chain(chunks.flatten());
        elements.take_while(move |element| compare(element).is_eq())
    }

    pub fn get(&self, compare: impl Fn(&T) -> Ordering) -> Option<&T> {
        let (chunk, index) = self.position(&compare);
        let element = self.chunks.get(chunk)?.get(index)?;
        compare(element).is_eq().then_some(element)
    }

    /// Inserts the element or replaces an equal one. Returns the replaced element.
    pub fn put(&mut self, compare: impl Fn(&T) -> Ordering, element: T) -> Option<T> {
        let (chunk, index) = self.position(&compare);
        let Some(elements) = self.chunks.get_mut(chunk) else {
            self.chunks = vec![vec![element]];
            return None;
        };
        if let Some(stored) = elements.get_mut(index)
            && compare(stored).is_eq()
        {
            return Some(std::mem::replace(stored, element));
        }
        reserve_one(elements);
        elements.insert(index, element);
        if elements.len() > MAX_CHUNK_LEN {
            let upper = elements.split_off(MAX_CHUNK_LEN / 2);
            elements.shrink_to_fit();
            reserve_one(&mut self.chunks);
            self.chunks.insert(chunk + 1, upper);
        }
        None
    }

    pub fn remove(&mut self, compare: impl Fn(&T) -> Ordering) -> Option<T> {
        let (chunk, index) = self.position(&compare);
        let elements = self.chunks.get_mut(chunk)?;
        if compare(elements.get(index)?).is_ne() {
            return None;
        }
        let removed = elements.remove(index);
        if elements.is_empty() {
            self.chunks.remove(chunk);
            release_spare(&mut self.chunks);
        } else {
            release_spare(elements);
        }
        Some(removed)
    }

    /// The size of each heap allocation, in bytes.
    #[cfg(test)]
    pub fn allocations(&self) -> impl Iterator<Item = usize> {
        let chunks = self.chunks.iter();
        let chunks = chunks.map(|chunk| chunk.capacity() * size_of::<T>());
        chunks.chain([self.chunks.capacity() * size_of::<Vec<T>>()])
    }
}
