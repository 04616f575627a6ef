//! The live classic groups of a shard, with a running total of their memory.
//!
//! A group that is borrowed mutably is left out of the total until the next borrow, so callers need not report their changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::classic::ClassicGroup;

#[derive(Debug, Clone, Default)]
pub(crate) struct LiveGroups {
    /// Boxed, because about half of the slots in a map node are unused.
    groups: BTreeMap<Arc<str>, Box<ClassicGroup>>,
    last_borrowed: Option<Arc<str>>,
    /// The size of all groups except `last_borrowed`.
    other_bytes: usize,
}

impl LiveGroups {
    pub fn size_bytes(&self) -> usize {
        let borrowed = self.last_borrowed.as_ref().and_then(|id| self.get(id));
        self.other_bytes + borrowed.map_or(0, ClassicGroup::size_bytes)
    }

    fn end_borrow(&mut self) {
        (self.other_bytes, self.last_borrowed) = (self.size_bytes(), None);
    }

    pub fn get(&self, id: &str) -> Option<&ClassicGroup> {
        self.groups.get(id).map(Box::as_ref)
    }

    pub fn get_mut(&mut self, id: &str) -> Option<&mut ClassicGroup> {
        self.end_borrow();
        let group = self.groups.get_mut(id)?;
        self.other_bytes -= group.size_bytes();
        self.last_borrowed = Some(group.group_id.clone());
        Some(group)
    }

    pub fn values(&self) -> impl Iterator<Item = &ClassicGroup> {
        self.groups.values().map(Box::as_ref)
    }

    pub fn for_each(&mut self, mut action: impl FnMut(&mut ClassicGroup)) {
        (self.other_bytes, self.last_borrowed) = (0, None);
        for group in self.groups.values_mut() {
            action(group);
            self.other_bytes += group.size_bytes();
        }
    }

    pub fn insert_if_absent(&mut self, group: ClassicGroup) {
        self.groups
            .entry(group.group_id.clone())
            .or_insert_with(|| {
                self.other_bytes += group.size_bytes();
                Box::new(group)
            });
    }

    pub fn remove(&mut self, id: &str) -> Option<ClassicGroup> {
        self.end_borrow();
        let group = self.groups.remove(id)?;
        self.other_bytes -= group.size_bytes();
        Some(*group)
    }
}
