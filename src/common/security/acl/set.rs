//! All ACLs of a cluster, indexed so that a change or an authorization check costs a few lookups regardless of their number.
//!
//! A check looks up the literal resource name, plus one prefix of it for each length that a prefixed ACL uses. A check without a name looks up the
//! user and each of the user's groups.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::of_name::{OfName, first_of, principals};
use super::{
    AccessRequest, Acl, AclFilter, PatternFilter, PatternType, Permission, Verdict, WILDCARD,
    applies,
};
use crate::authorizer::ResourceType;
use crate::user_groups::UserGroups;
use dohle_base::cold::CollectMap;

type PrincipalKey<'a> = (ResourceType, &'a str, Permission);

#[derive(Debug, Clone, PartialEq, Eq)]
struct ByPrincipal(Arc<Acl>);

impl ByPrincipal {
    fn key(&self) -> PrincipalKey<'_> {
        (self.0.resource, &self.0.principal, self.0.permission)
    }
}

impl Ord for ByPrincipal {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.key(), &self.0).cmp(&(other.key(), &other.0))
    }
}

impl PartialOrd for ByPrincipal {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// ACLs by resource name.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Names {
    acls: OrdMap<Arc<str>, OfName>,
    /// The number of names of each length. A prefix lookup needs to try only these lengths.
    lengths: OrdMap<usize, usize>,
}

impl Names {
    fn insert(&mut self, acl: Arc<Acl>) {
        let acls = match self.acls.get_mut(acl.name.as_str()) {
            Some(acls) => acls,
            None => {
                *self.lengths.entry(acl.name.len()).or_default() += 1;
                self.acls.entry(acl.name.as_str().into()).or_default()
            }
        };
        acls.insert(acl);
    }

    fn remove(&mut self, acl: &Acl) {
        let name = acl.name.as_str();
        let Some(acls) = self.acls.get_mut(name) else {
            return;
        };
        acls.remove(acl);
        if !acls.is_empty() {
            return;
        }
        self.acls.remove(name);
        if let Some(count) = self.lengths.get_mut(&name.len()) {
            *count -= 1;
            if *count == 0 {
                self.lengths.remove(&name.len());
            }
        }
    }

    /// The ACLs of every name that is a prefix of `name`.
    fn prefixes(&self, name: &str) -> impl Iterator<Item = &OfName> {
        let lengths = self
            .lengths
            .keys()
            .take_while(|length| **length <= name.len());
        lengths.filter_map(|length| self.acls.get(name.get(..*length)?))
    }
}

/// All ACLs of a cluster. No [`Names`] value is empty. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AclSet {
    by_name: OrdMap<(ResourceType, PatternType), Names>,
    by_principal: OrdSet<ByPrincipal>,
}

impl AclSet {
    pub fn contains(&self, acl: &Acl) -> bool {
        let names = self.by_name.get(&(acl.resource, acl.pattern));
        let acls = names.and_then(|names| names.acls.get(acl.name.as_str()));
        acls.is_some_and(|acls| acls.contains(acl))
    }

    pub fn insert(&mut self, acl: Acl) {
        if self.contains(&acl) {
            return;
        }
        let acl = Arc::new(acl);
        self.by_principal.insert(ByPrincipal(Arc::clone(&acl)));
        let names = self.by_name.entry((acl.resource, acl.pattern)).or_default();
        names.insert(acl);
    }

    pub fn remove(&mut self, acl: &Acl) {
        self.by_principal
            .remove(&ByPrincipal(Arc::new(acl.clone())));
        let of = (acl.resource, acl.pattern);
        if let Some(names) = self.by_name.get_mut(&of) {
            names.remove(acl);
            if names.acls.is_empty() {
                self.by_name.remove(&of);
            }
        }
    }

    /// The number of resource patterns that have an ACL.
    pub fn pattern_count(&self) -> usize {
        self.by_name.values().map(|names| names.acls.len()).sum()
    }

    /// In sorted order.
    pub fn iter(&self) -> impl Iterator<Item = &Acl> {
        let acls = self.by_name.values().flat_map(|names| names.acls.values());
        acls.flat_map(|acls| acls.iter())
    }

    /// The ACLs that match a filter, in sorted order. A filter with a name or a principal avoids a full scan.
    pub fn matching(&self, filter: &AclFilter) -> Vec<&Acl> {
        let mut found: Vec<&Acl> = Vec::new();
        for ((resource, pattern), names) in &self.by_name {
            if filter.resource.is_some_and(|wanted| wanted != *resource) {
                continue;
            }
            if let (None, Some(principal)) = (&filter.name, filter.principal.as_deref()) {
                for permission in [Permission::Deny, Permission::Allow] {
                    let acls = self.of_principal((*resource, principal, permission));
                    found.extend(acls.filter(|acl| acl.pattern == *pattern && filter.matches(acl)));
                }
                continue;
            }
            let named: Vec<&OfName> = match (filter.name.as_deref(), filter.pattern, pattern) {
                (None, ..) => names.acls.values().collect(),
                (Some(name), PatternFilter::Match, PatternType::Prefixed) => {
                    names.prefixes(name).collect()
                }
                (Some(name), ..) => {
                    let both = [name, WILDCARD].into_iter().collect_set().into_iter();
                    both.filter_map(|name| names.acls.get(name)).collect()
                }
            };
            let acls = named.into_iter().flat_map(|acls| acls.candidates(filter));
            found.extend(acls.filter(|acl| filter.matches(acl)));
        }
        found.sort_unstable();
        found
    }

    /// Whether a deny ACL has a `Group:` principal.
    pub(crate) fn denies_a_group(&self) -> bool {
        const GROUP: &str = "Group:";
        self.by_name.keys().any(|(resource, _)| {
            let first = first_of(*resource, PatternType::Literal, "", GROUP);
            let acls = self.by_principal.range(ByPrincipal(Arc::new(first))..);
            acls.map(|entry| &entry.0)
                .take_while(|acl| acl.principal.starts_with(GROUP))
                .any(|acl| acl.permission == Permission::Deny)
        })
    }

    /// A deny ACL overrides all allow ACLs.
    pub(crate) fn verdict_with_groups(
        &self,
        request: &AccessRequest<'_>,
        groups: &UserGroups,
        resource: ResourceType,
        name: &str,
    ) -> Verdict {
        let names = |pattern| self.by_name.get(&(resource, pattern)).into_iter();
        let literal = names(PatternType::Literal)
            .flat_map(|names| [name, WILDCARD].map(|name| names.acls.get(name)))
            .flatten();
        let prefixed = names(PatternType::Prefixed).flat_map(|names| names.prefixes(name));
        let mut verdict = Verdict::Unknown;
        for acls in literal.chain(prefixed) {
            if verdict == Verdict::Unknown {
                verdict = Verdict::Denied;
            }
            for acl in acls.applying(request, groups) {
                match acl.permission {
                    Permission::Deny => return Verdict::Denied,
                    Permission::Allow => verdict = Verdict::Allowed,
                }
            }
        }
        verdict
    }

    /// The decision of the ACLs that match `name`, apply to the request, and have a name that starts with `namespace`. `None` if there are none.
    pub(crate) fn decide_within(
        &self,
        request: &AccessRequest<'_>,
        groups: &UserGroups,
        resource: ResourceType,
        namespace: &str,
        name: &str,
    ) -> Option<bool> {
        let names = |pattern| self.by_name.get(&(resource, pattern)).into_iter();
        let literal = names(PatternType::Literal).filter_map(|names| names.acls.get(name));
        let prefixed = names(PatternType::Prefixed).flat_map(|names| names.prefixes(name));
        literal
            .chain(prefixed)
            .flat_map(|acls| acls.applying(request, groups))
            .filter(|acl| acl.name.starts_with(namespace))
            .map(|acl| acl.permission == Permission::Allow)
            .min()
    }

    /// Whether the operation is allowed on at least one resource of this type, whatever its name.
    pub(crate) fn allows_any_with_groups(
        &self,
        request: &AccessRequest<'_>,
        groups: &UserGroups,
        resource: ResourceType,
    ) -> bool {
        let with = |permission| {
            principals(request, groups)
                .flat_map(move |principal| self.of_principal((resource, principal, permission)))
                .filter(|acl| applies(acl, request, groups))
        };
        let (mut literals, mut prefixes) = (BTreeSet::new(), BTreeSet::new());
        for deny in with(Permission::Deny) {
            match deny.pattern {
                PatternType::Literal => literals.insert(deny.name.as_str()),
                PatternType::Prefixed => prefixes.insert(deny.name.as_str()),
            };
        }
        let has_denied_prefix = |name: &str| {
            let mut starts = (0..=name.len()).filter_map(|end| name.get(..end));
            !prefixes.is_empty() && starts.any(|start| prefixes.contains(start))
        };
        let is_denied = |allowed: &Acl| {
            let (name, is_literal) = (
                allowed.name.as_str(),
                allowed.pattern == PatternType::Literal,
            );
            literals.contains(WILDCARD)
                || is_literal && literals.contains(name)
                || !(is_literal && name == WILDCARD) && has_denied_prefix(name)
        };
        with(Permission::Allow).any(|acl| !is_denied(acl))
    }

    fn of_principal<'a>(&'a self, key: PrincipalKey<'_>) -> impl Iterator<Item = &'a Acl> {
        let (resource, principal, permission) = key;
        let first = ByPrincipal(Arc::new(Acl {
            permission,
            ..first_of(resource, PatternType::Literal, "", principal)
        }));
        let from_first = self.by_principal.range(first..);
        from_first
            .take_while(move |entry| {
                let acl = &entry.0;
                acl.resource == resource
                    && acl.principal == principal
                    && acl.permission == permission
            })
            .map(|entry| &*entry.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authorizer::Operation;
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn a_filter_with_a_principal_visits_only_its_acls() {
        let mut set = AclSet::default();
        for n in 0..400 {
            let user = format!("User:u{}", n % 50);
            let name = if n < 200 { "b" } else { "a" };
            let mut acl = Acl::allow(user, Operation::Read, ResourceType::Topic, name);
            acl.host = format!("10.0.0.{}", n / 50 % 2);
            if n / 100 % 2 == 1 {
                acl.permission = Permission::Deny;
            }
            set.insert(acl);
        }
        let names = set.by_name.values().next().unwrap();
        for (principal, host, count) in [
            ("User:u1", None, 4),
            ("User:u1", Some("10.0.0.1"), 2),
            ("User:u1", Some("*"), 0),
            ("User:u", None, 0),
        ] {
            for name in [None, Some("a")] {
                let filter = AclFilter {
                    name: name.map(str::to_owned),
                    principal: Some(principal.to_owned()),
                    host: host.map(str::to_owned),
                    ..AclFilter::ANY
                };
                let expected = Vec::from_iter(set.iter().filter(|acl| filter.matches(acl)));
                assert_eq!(set.matching(&filter), expected, "{filter:?}");
                assert_eq!(
                    names.acls.get("a").unwrap().candidates(&filter).len(),
                    count
                );
            }
        }
    }

    /// The indexes must not change any decision, whether a name has few ACLs or many.
    #[test]
    fn lookups_agree_with_a_scan_of_all_acls() {
        let mut rng = rand::rngs::StdRng::seed_from_u64(1);
        let users: Vec<String> = (0..60).map(|n| format!("User:u{n}")).collect();
        let others = ["User:*", "Group:*", "Group:g"].map(str::to_owned);
        let (mut set, mut all) = (AclSet::default(), BTreeSet::new());
        for step in 0..4000 {
            let among = if rng.random_bool(0.02) {
                &others[..]
            } else {
                &users
            };
            let acl = Acl {
                resource: ResourceType::Topic,
                pattern: *[PatternType::Literal, PatternType::Prefixed]
                    .choose(&mut rng)
                    .unwrap(),
                name: (*["a", "ab"].choose(&mut rng).unwrap()).to_owned(),
                principal: among.choose(&mut rng).unwrap().clone(),
                host: "*".to_owned(),
                operation: *[Operation::All, Operation::Read, Operation::Write]
                    .choose(&mut rng)
                    .unwrap(),
                permission: *[Permission::Allow, Permission::Deny]
                    .choose(&mut rng)
                    .unwrap(),
            };
            if step < 1000 && (acl.permission == Permission::Allow || rng.random_bool(0.1)) {
                set.insert(acl.clone());
                all.insert(acl);
            } else {
                set.remove(&acl);
                all.remove(&acl);
            }
            assert!(set.iter().eq(&all) && set.by_principal.len() == all.len());
            let groups = UserGroups::new(rng.random_bool(0.5).then_some("g")).unwrap();
            let request = AccessRequest {
                principal: users.choose(&mut rng).unwrap(),
                host: [127, 0, 0, 1].into(),
                operation: Operation::Read,
            };
            let applying = || all.iter().filter(|acl| applies(acl, &request, &groups));
            let matching =
                applying().filter(|acl| acl.name == "ab" || acl.pattern == PatternType::Prefixed);
            let is_allowed = matching.map(|acl| acl.permission).min() == Some(Permission::Allow);
            let verdict = set.verdict_with_groups(&request, &groups, ResourceType::Topic, "ab");
            assert_eq!(verdict == Verdict::Allowed, is_allowed, "{step}");
            let mut only_applying = AclSet::default();
            applying().for_each(|acl| only_applying.insert(acl.clone()));
            let allows_any =
                |set: &AclSet| set.allows_any_with_groups(&request, &groups, ResourceType::Topic);
            assert_eq!(allows_any(&set), allows_any(&only_applying), "{step}");
            assert!(allows_any(&set) || !is_allowed, "{step}");
        }
    }
}
