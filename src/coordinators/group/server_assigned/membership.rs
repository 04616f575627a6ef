//! The members of a group and their target assignments. A `None` argument is a record's tombstone.

use std::sync::Arc;

use imbl::OrdMap;

use super::{Group, LEAVE_EPOCH};
use crate::heap_size::{HeapSize, TIMER_BYTES};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member<Metadata, Current> {
    pub member_id: Arc<str>,
    pub metadata: Arc<Metadata>,
    pub current: Arc<Current>,
}

impl<Metadata: HeapSize, Current: HeapSize> HeapSize for Member<Metadata, Current> {
    fn heap_bytes(&self) -> usize {
        // The session timer and the target assignment have their own copies of the id.
        3 * self.member_id.heap_bytes()
            + TIMER_BYTES
            + self.metadata.heap_bytes()
            + self.current.heap_bytes()
    }
}

/// The nodes of an `OrdMap`. A node has room for sixteen entries.
pub fn map_bytes(entries: usize) -> usize {
    const NODE_BYTES: usize = 448;
    entries.div_ceil(10) * NODE_BYTES
}

pub type Members<Metadata, Current> = OrdMap<Arc<str>, Arc<Member<Metadata, Current>>>;
pub type MemberOf<G> = Member<<G as Group>::Metadata, <G as Group>::Current>;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Membership<G: Group> {
    pub members: Members<G::Metadata, G::Current>,
    pub targets: OrdMap<Arc<str>, Arc<G::Target>>,
    /// The memory of the values in both maps.
    value_bytes: usize,
}

impl<G: Group> Membership<G> {
    pub fn member(&self, member_id: &str) -> Option<&Arc<MemberOf<G>>> {
        self.members.get(member_id)
    }

    pub fn target(&self, member_id: &str) -> Arc<G::Target> {
        self.targets.get(member_id).cloned().unwrap_or_default()
    }

    pub fn size_bytes(&self) -> usize {
        self.value_bytes + map_bytes(self.members.len()) + map_bytes(self.targets.len())
    }

    pub fn remove(&mut self, member_id: &str) -> Option<Arc<MemberOf<G>>> {
        let member = self.members.remove(member_id);
        self.value_bytes -= member.heap_bytes();
        member
    }

    pub fn set_metadata(&mut self, member_id: &Arc<str>, metadata: Option<Arc<G::Metadata>>) {
        match metadata {
            Some(metadata) => self.update(member_id, |member| member.metadata = metadata),
            None => drop(self.remove(member_id)),
        }
    }

    pub fn set_target(&mut self, member_id: &Arc<str>, target: Option<Arc<G::Target>>) {
        self.value_bytes += target.heap_bytes();
        let previous = match target {
            Some(target) => self.targets.insert(member_id.clone(), target),
            None => self.targets.remove(member_id),
        };
        self.value_bytes -= previous.heap_bytes();
    }

    /// Sets a member's current assignment. With `None`, a tombstone, the member stays in the group without an assignment until its metadata is deleted too.
    pub fn set_current(&mut self, member_id: &Arc<str>, current: Option<Arc<G::Current>>) {
        if current.is_some() || self.members.contains_key(member_id) {
            let left = || Arc::new(G::with_epochs(G::Current::default(), LEAVE_EPOCH));
            let current = current.unwrap_or_else(left);
            self.update(member_id, |member| member.current = current);
        }
    }

    fn update(&mut self, member_id: &Arc<str>, change: impl FnOnce(&mut MemberOf<G>)) {
        let known = self.member(member_id).map(|member| (**member).clone());
        let mut member = known.unwrap_or_else(|| G::new_member(member_id.clone()));
        change(&mut member);
        let member = Arc::new(member);
        self.value_bytes += member.heap_bytes();
        self.value_bytes -= self.members.insert(member_id.clone(), member).heap_bytes();
    }
}
