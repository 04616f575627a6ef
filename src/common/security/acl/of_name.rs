//! The ACLs of one resource pattern, in sorted order. Cheap to clone and to change.
//!
//! Most patterns have a few ACLs, for which a tree would waste a kilobyte. A pattern with many ACLs is searched by principal.

use std::sync::Arc;

use imbl::OrdSet;

use super::{ANY_USER, AccessRequest, Acl, AclFilter, PatternType, Permission, applies};
use crate::authorizer::{Operation, ResourceType};
use crate::user_groups::UserGroups;

const MAX_FEW: usize = 32;

#[derive(Debug, Clone, Eq)]
pub(super) enum OfName {
    Few(Arc<[Arc<Acl>]>),
    Many(Box<OrdSet<Arc<Acl>>>),
}

impl Default for OfName {
    fn default() -> Self {
        Self::Few(Arc::default())
    }
}

impl PartialEq for OfName {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl OfName {
    fn few(&self) -> &[Arc<Acl>] {
        match self {
            Self::Few(few) => few,
            Self::Many(_) => &[],
        }
    }

    fn many(&self) -> Option<&OrdSet<Arc<Acl>>> {
        match self {
            Self::Few(_) => None,
            Self::Many(many) => Some(many),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Acl> {
        let all = self.few().iter().chain(self.many().into_iter().flatten());
        all.map(|acl| &**acl)
    }

    pub(super) fn contains(&self, acl: &Acl) -> bool {
        match self {
            Self::Few(few) => few.iter().any(|known| **known == *acl),
            Self::Many(many) => many.contains(acl),
        }
    }

    /// The ACL must be new.
    pub(super) fn insert(&mut self, acl: Arc<Acl>) {
        match self {
            Self::Few(few) if few.len() < MAX_FEW => {
                let mut all = few.to_vec();
                all.insert(few.partition_point(|known| *known < acl), acl);
                *few = all.into();
            }
            Self::Few(few) => {
                *self = Self::Many(Box::new(few.iter().cloned().chain([acl]).collect()))
            }
            Self::Many(many) => drop(many.insert(acl)),
        }
    }

    pub(super) fn remove(&mut self, acl: &Acl) {
        match self {
            Self::Few(few) => {
                *few = few
                    .iter()
                    .filter(|known| ***known != *acl)
                    .cloned()
                    .collect()
            }
            Self::Many(many) => {
                many.remove(acl);
                if many.len() <= MAX_FEW / 2 {
                    *self = Self::Few(many.iter().cloned().collect());
                }
            }
        }
    }

    /// The ACLs that a filter may match, in sorted order. In a tree, only those with the filter's principal, and then with its host.
    pub(super) fn candidates(&self, filter: &AclFilter) -> Vec<&Acl> {
        let any = self.many().and_then(|many| Some((many, many.get_min()?)));
        let (Some((many, any)), Some(principal)) = (any, filter.principal.as_deref()) else {
            return self.iter().collect();
        };
        let host = filter.host.as_deref();
        let first = Acl {
            host: host.unwrap_or_default().to_owned(),
            ..first_of(any.resource, any.pattern, &any.name, principal)
        };
        let from_first = many.range(first..).map(|acl| &**acl);
        from_first
            .take_while(|acl| {
                acl.principal == principal && host.is_none_or(|host| acl.host == host)
            })
            .collect()
    }

    /// The ACLs that apply to a request, in no particular order.
    pub(super) fn applying<'a>(
        &'a self,
        request: &'a AccessRequest<'a>,
        groups: &'a UserGroups,
    ) -> impl Iterator<Item = &'a Acl> {
        let any = self.many().and_then(|many| Some((many, many.get_min()?)));
        let found = any.into_iter().flat_map(move |(many, any)| {
            principals(request, groups).flat_map(move |principal| {
                let first = first_of(any.resource, any.pattern, &any.name, principal);
                let from_first = many.range(first..);
                from_first.take_while(move |acl| acl.principal == principal)
            })
        });
        // The iterator over a tree is large, and most checks do not need it.
        let found = any.map(|_| found.collect::<Vec<_>>()).unwrap_or_default();
        let candidates = self.few().iter().chain(found).map(|acl| &**acl);
        candidates.filter(move |acl| applies(acl, request, groups))
    }
}

/// The principals that an ACL must name in order to apply to a request.
pub(super) fn principals<'a>(
    request: &AccessRequest<'a>,
    groups: &'a UserGroups,
) -> impl Iterator<Item = &'a str> + use<'a> {
    [ANY_USER, request.principal]
        .into_iter()
        .chain(groups.acl_principals())
}

/// A value that sorts before, or as the first of, the ACLs with these fields.
pub(super) fn first_of(
    resource: ResourceType,
    pattern: PatternType,
    name: &str,
    principal: &str,
) -> Acl {
    Acl {
        resource,
        pattern,
        name: name.to_owned(),
        principal: principal.to_owned(),
        host: String::new(),
        operation: Operation::All,
        permission: Permission::Deny,
    }
}
