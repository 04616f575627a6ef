//! The members of a group and their target assignments. A `None` argument is a record's tombstone.

use std::sync::Arc;

use imbl::OrdMap;

use super::{Group, LEAVE_EPOCH};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member<Metadata, Current> {
    pub member_id: Arc<str>,
    pub metadata: Arc<Metadata>,
    pub current: Arc<Current>,
}

pub type Members<Metadata, Current> = OrdMap<Arc<str>, Arc<Member<Metadata, Current>>>;
pub type MemberOf<G> = Member<<G as Group>::Metadata, <G as Group>::Current>;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Membership<G: Group> {
    pub members: Members<G::Metadata, G::Current>,
    pub targets: OrdMap<Arc<str>, Arc<G::Target>>,
}

impl<G: Group> Membership<G> {
    pub fn member(&self, member_id: &str) -> Option<&Arc<MemberOf<G>>> {
        self.members.get(member_id)
    }

    pub fn target(&self, member_id: &str) -> Arc<G::Target> {
        self.targets.get(member_id).cloned().unwrap_or_default()
    }

    pub fn set_metadata(&mut self, member_id: &Arc<str>, metadata: Option<Arc<G::Metadata>>) {
        match metadata {
            Some(metadata) => self.update(member_id, |member| member.metadata = metadata),
            None => drop(self.members.remove(member_id)),
        }
    }

    pub fn set_target(&mut self, member_id: &Arc<str>, target: Option<Arc<G::Target>>) {
        match target {
            Some(target) => self.targets.insert(member_id.clone(), target),
            None => self.targets.remove(member_id),
        };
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
        self.members.insert(member_id.clone(), Arc::new(member));
    }
}
