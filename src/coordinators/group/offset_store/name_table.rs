//! Stores each group ID or topic name once, under a four-byte index. The index of a removed name is reused.

use std::cmp::Ordering;
use std::sync::Arc;

use super::sorted_list::{SortedList, reserve_one};
use crate::heap_size::{ARC_HEADER_BYTES, allocation};

type Slot<T> = Option<(Arc<str>, T)>;

/// `T` is stored with each name.
#[derive(Debug, Clone)]
pub(super) struct NameTable<T> {
    slots: Vec<Slot<T>>,
    by_name: SortedList<u32>,
    free: Vec<u32>,
    pub size_bytes: usize,
}

impl<T> Default for NameTable<T> {
    fn default() -> Self {
        Self {
            slots: Vec::new(),
            by_name: SortedList::default(),
            free: Vec::new(),
            size_bytes: 0,
        }
    }
}

fn compare<T>(slots: &[Slot<T>], index: u32, name: &str) -> Ordering {
    let slot = slots.get(index as usize).and_then(Option::as_ref);
    slot.map(|(stored, _)| &**stored).cmp(&Some(name))
}

impl<T> NameTable<T> {
    fn name_bytes(name: &str) -> usize {
        size_of::<(Slot<T>, u32)>() + allocation(ARC_HEADER_BYTES + name.len())
    }

    pub fn index_of(&self, name: &str) -> Option<u32> {
        let found = self.by_name.get(|index| compare(&self.slots, *index, name));
        found.copied()
    }

    pub fn get(&self, index: u32) -> Option<&(Arc<str>, T)> {
        self.slots.get(index as usize)?.as_ref()
    }

    pub fn value_mut(&mut self, index: u32) -> Option<&mut T> {
        Some(&mut self.slots.get_mut(index as usize)?.as_mut()?.1)
    }

    /// In name order.
    pub fn indexes(&self) -> impl Iterator<Item = u32> {
        self.by_name.iter().copied()
    }

    /// The index of the name. `value` is stored only if the name is new.
    pub fn intern(&mut self, name: &Arc<str>, value: T) -> u32 {
        if let Some(index) = self.index_of(name) {
            return index;
        }
        self.size_bytes += Self::name_bytes(name);
        let index = self.free.pop().unwrap_or_else(|| {
            // Memory runs out long before there are four billion names.
            let next = u32::try_from(self.slots.len()).unwrap_or(u32::MAX);
            reserve_one(&mut self.slots);
            self.slots.push(None);
            next
        });
        if let Some(slot) = self.slots.get_mut(index as usize) {
            *slot = Some((name.clone(), value));
        }
        self.by_name
            .put(|other| compare(&self.slots, *other, name), index);
        index
    }

    pub fn remove(&mut self, name: &str) {
        let slots = &self.slots;
        let Some(index) = self.by_name.remove(|index| compare(slots, *index, name)) else {
            return;
        };
        if let Some(slot) = self.slots.get_mut(index as usize) {
            *slot = None;
        }
        self.size_bytes -= Self::name_bytes(name);
        self.free.push(index);
        if self.free.len() == self.slots.len() {
            *self = Self::default();
        }
    }

    /// The size of each heap allocation, in bytes.
    #[cfg(test)]
    pub fn allocations(&self) -> impl Iterator<Item = usize> {
        let names = self.slots.iter().flatten();
        let names = names.map(|(name, _)| ARC_HEADER_BYTES + name.len());
        names.chain(self.by_name.allocations()).chain([
            self.slots.capacity() * size_of::<Slot<T>>(),
            self.free.capacity() * size_of::<u32>(),
        ])
    }
}
