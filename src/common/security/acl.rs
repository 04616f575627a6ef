//! Access control lists (KIP-11, KIP-290), indexed so that an authorization check costs a few lookups regardless of their number.
//!
//! A check looks up the literal resource name, plus one prefix of it for each length that a prefixed ACL uses. A host may be a CIDR
//! range (`10.0.0.0/8`).

use std::collections::BTreeSet;
use std::sync::Arc;

use core::net::IpAddr;
use imbl::OrdMap;
use minicbor::{Decode, Encode};

use crate::authorizer::{Operation, ResourceType};
use crate::user_groups::UserGroups;
use dohle_base::cold::CollectMap;

/// Any name, host or user.
pub const WILDCARD: &str = "*";
const ANY_USER: &str = "User:*";

/// How a resource pattern matches names. The values are those of Kafka's `PatternType`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(index_only)]
pub enum PatternType {
    #[n(3)]
    Literal,
    #[n(4)]
    Prefixed,
}

/// The numbers are Kafka's `AclPermissionType`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(index_only)]
pub enum Permission {
    #[n(2)]
    Deny,
    #[n(3)]
    Allow,
}

impl PatternType {
    pub fn code(self) -> i8 {
        match self {
            Self::Literal => 3,
            Self::Prefixed => 4,
        }
    }

    pub fn from_code(code: i8) -> Option<Self> {
        [Self::Literal, Self::Prefixed]
            .into_iter()
            .find(|pattern| pattern.code() == code)
    }
}

impl Permission {
    pub fn code(self) -> i8 {
        match self {
            Self::Deny => 2,
            Self::Allow => 3,
        }
    }

    pub fn from_code(code: i8) -> Option<Self> {
        [Self::Deny, Self::Allow]
            .into_iter()
            .find(|permission| permission.code() == code)
    }
}

/// One entry, as `kafka-acls` adds it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Acl {
    #[n(0)]
    pub resource: ResourceType,
    #[n(1)]
    pub pattern: PatternType,
    #[n(2)]
    pub name: String,
    /// For example `User:alice`. `User:*` matches all users.
    #[n(3)]
    pub principal: String,
    /// An address, an address range, or `*`.
    #[n(4)]
    pub host: String,
    #[n(5)]
    pub operation: Operation,
    #[n(6)]
    pub permission: Permission,
}

impl Acl {
    /// An ACL for a literal name and all hosts.
    pub fn allow(
        principal: impl Into<String>,
        operation: Operation,
        resource: ResourceType,
        name: impl Into<String>,
    ) -> Self {
        Self {
            resource,
            pattern: PatternType::Literal,
            name: name.into(),
            principal: principal.into(),
            host: "*".to_owned(),
            operation,
            permission: Permission::Allow,
        }
    }

    pub fn deny(
        principal: impl Into<String>,
        operation: Operation,
        resource: ResourceType,
        name: impl Into<String>,
    ) -> Self {
        Self {
            permission: Permission::Deny,
            ..Self::allow(principal, operation, resource, name)
        }
    }
}

/// An ACL of another cluster, with Kafka's numeric codes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AclCodes {
    pub resource: i8,
    pub name: String,
    pub pattern: i8,
    pub principal: String,
    pub host: String,
    pub operation: i8,
    pub permission: i8,
}

impl AclCodes {
    /// `None` if dohle does not support one of the codes.
    pub fn known(&self) -> Option<Acl> {
        Some(Acl {
            resource: ResourceType::from_code(self.resource)?,
            pattern: PatternType::from_code(self.pattern)?,
            name: self.name.clone(),
            principal: self.principal.clone(),
            host: self.host.clone(),
            operation: Operation::from_code(self.operation)?,
            permission: Permission::from_code(self.permission)?,
        })
    }
}

impl std::fmt::Display for Acl {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let verb = match self.permission {
            Permission::Allow => "may",
            Permission::Deny => "may not",
        };
        let star = match self.pattern {
            PatternType::Literal => "",
            PatternType::Prefixed => "*",
        };
        let (operation, resource) = (self.operation.name(), self.resource.name());
        write!(
            f,
            "{} {verb} {operation} {resource} {}{star} from {}",
            self.principal, self.name, self.host
        )
    }
}

/// Selects ACLs. A field that is `None` matches anything.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AclFilter {
    #[n(0)]
    pub resource: Option<ResourceType>,
    #[n(1)]
    pub pattern: PatternFilter,
    #[n(2)]
    pub name: Option<String>,
    #[n(3)]
    pub principal: Option<String>,
    #[n(4)]
    pub host: Option<String>,
    #[n(5)]
    pub operation: Option<Operation>,
    #[n(6)]
    pub permission: Option<Permission>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum PatternFilter {
    /// Patterns of any type with exactly this name.
    #[n(1)]
    Any,
    /// Patterns that match this name.
    #[n(2)]
    Match,
    #[n(3)]
    Literal,
    #[n(4)]
    Prefixed,
}

impl PatternFilter {
    pub fn from_code(code: i8) -> Option<Self> {
        Some(match code {
            1 => Self::Any,
            2 => Self::Match,
            3 => Self::Literal,
            4 => Self::Prefixed,
            _ => return None,
        })
    }
}

impl AclFilter {
    pub const ANY: Self = Self {
        resource: None,
        pattern: PatternFilter::Any,
        name: None,
        principal: None,
        host: None,
        operation: None,
        permission: None,
    };

    pub fn matches(&self, acl: &Acl) -> bool {
        fn fits<T: PartialEq>(wanted: Option<&T>, is: &T) -> bool {
            wanted.is_none_or(|wanted| wanted == is)
        }
        fits(self.resource.as_ref(), &acl.resource)
            && self.matches_name(acl)
            && fits(self.principal.as_ref(), &acl.principal)
            && fits(self.host.as_ref(), &acl.host)
            && fits(self.operation.as_ref(), &acl.operation)
            && fits(self.permission.as_ref(), &acl.permission)
    }

    fn matches_name(&self, acl: &Acl) -> bool {
        let Some(name) = &self.name else {
            return match self.pattern {
                PatternFilter::Any | PatternFilter::Match => true,
                PatternFilter::Literal => acl.pattern == PatternType::Literal,
                PatternFilter::Prefixed => acl.pattern == PatternType::Prefixed,
            };
        };
        match (self.pattern, acl.pattern) {
            (PatternFilter::Any, _)
            | (PatternFilter::Literal, PatternType::Literal)
            | (PatternFilter::Prefixed, PatternType::Prefixed) => acl.name == *name,
            (PatternFilter::Match, PatternType::Literal) => {
                acl.name == *name || acl.name == WILDCARD
            }
            (PatternFilter::Match, PatternType::Prefixed) => name.starts_with(&acl.name),
            (PatternFilter::Literal | PatternFilter::Prefixed, _) => false,
        }
    }
}

/// The client and the operation to authorize.
#[derive(Debug, Clone, Copy)]
pub struct AccessRequest<'a> {
    /// The principal, such as `User:alice`.
    pub principal: &'a str,
    pub host: IpAddr,
    pub operation: Operation,
}

/// The result of evaluating a resource's ACLs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Allowed,
    Denied,
    /// No ACL applies to the resource.
    Unknown,
}

/// ACLs by resource name.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Names {
    acls: OrdMap<Arc<str>, Arc<BTreeSet<Acl>>>,
    /// The number of names of each length. A prefix lookup needs to try only these lengths.
    lengths: OrdMap<usize, usize>,
}

impl Names {
    fn insert(&mut self, acl: Acl) {
        let acls = match self.acls.get_mut(acl.name.as_str()) {
            Some(acls) => acls,
            None => {
                *self.lengths.entry(acl.name.len()).or_default() += 1;
                self.acls.entry(acl.name.as_str().into()).or_default()
            }
        };
        Arc::make_mut(acls).insert(acl);
    }

    fn remove(&mut self, acl: &Acl) {
        let name = acl.name.as_str();
        let Some(acls) = self.acls.get_mut(name) else {
            return;
        };
        let acls = Arc::make_mut(acls);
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
    fn prefixes(&self, name: &str) -> impl Iterator<Item = &Arc<BTreeSet<Acl>>> {
        let lengths = self
            .lengths
            .keys()
            .take_while(|length| **length <= name.len());
        lengths.filter_map(|length| self.acls.get(name.get(..*length)?))
    }
}

/// All ACLs of a cluster. No [`Names`] value is empty. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AclSet(OrdMap<(ResourceType, PatternType), Names>);

impl AclSet {
    pub fn contains(&self, acl: &Acl) -> bool {
        let names = self.0.get(&(acl.resource, acl.pattern));
        let acls = names.and_then(|names| names.acls.get(acl.name.as_str()));
        acls.is_some_and(|acls| acls.contains(acl))
    }

    pub fn insert(&mut self, acl: Acl) {
        let names = self.0.entry((acl.resource, acl.pattern)).or_default();
        names.insert(acl);
    }

    pub fn remove(&mut self, acl: &Acl) {
        let of = (acl.resource, acl.pattern);
        if let Some(names) = self.0.get_mut(&of) {
            names.remove(acl);
            if names.acls.is_empty() {
                self.0.remove(&of);
            }
        }
    }

    /// The number of resource patterns that have an ACL.
    pub fn pattern_count(&self) -> usize {
        self.0.values().map(|names| names.acls.len()).sum()
    }

    /// In sorted order.
    pub fn iter(&self) -> impl Iterator<Item = &Acl> {
        let acls = self.0.values().flat_map(|names| names.acls.values());
        acls.flat_map(|acls| acls.iter())
    }

    /// The ACLs that match a filter, in sorted order. A filter with a name avoids a full scan.
    pub fn matching(&self, filter: &AclFilter) -> Vec<&Acl> {
        let mut found = Vec::new();
        for ((resource, pattern), names) in &self.0 {
            if filter.resource.is_some_and(|wanted| wanted != *resource) {
                continue;
            }
            let named: Vec<&Arc<BTreeSet<Acl>>> =
                match (filter.name.as_deref(), filter.pattern, pattern) {
                    (None, ..) => names.acls.values().collect(),
                    (Some(name), PatternFilter::Match, PatternType::Prefixed) => {
                        names.prefixes(name).collect()
                    }
                    (Some(name), ..) => {
                        let both = [name, WILDCARD].into_iter().collect_set().into_iter();
                        both.filter_map(|name| names.acls.get(name)).collect()
                    }
                };
            let acls = named.into_iter().flat_map(|acls| acls.iter());
            found.extend(acls.filter(|acl| filter.matches(acl)));
        }
        found
    }

    /// A deny ACL overrides all allow ACLs.
    pub(crate) fn verdict_with_groups(
        &self,
        request: &AccessRequest<'_>,
        groups: &UserGroups,
        resource: ResourceType,
        name: &str,
    ) -> Verdict {
        let names = |pattern| self.0.get(&(resource, pattern)).into_iter();
        let literal = names(PatternType::Literal)
            .flat_map(|names| [name, WILDCARD].map(|name| names.acls.get(name)))
            .flatten();
        let prefixed = names(PatternType::Prefixed).flat_map(|names| names.prefixes(name));
        let mut verdict = Verdict::Unknown;
        for acls in literal.chain(prefixed) {
            if verdict == Verdict::Unknown {
                verdict = Verdict::Denied;
            }
            for acl in acls.iter().filter(|acl| applies(acl, request, groups)) {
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
        let names = |pattern| self.0.get(&(resource, pattern)).into_iter();
        let literal = names(PatternType::Literal).filter_map(|names| names.acls.get(name));
        let prefixed = names(PatternType::Prefixed).flat_map(|names| names.prefixes(name));
        let acls = literal.chain(prefixed).flat_map(|acls| acls.iter());
        let relevant =
            acls.filter(|acl| acl.name.starts_with(namespace) && applies(acl, request, groups));
        relevant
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
        let of_type = || {
            let acls = self.iter().filter(|acl| acl.resource == resource);
            acls.filter(|acl| applies(acl, request, groups))
        };
        let denied: Vec<&Acl> = of_type()
            .filter(|acl| acl.permission == Permission::Deny)
            .collect();
        let is_denied = |allowed: &Acl| {
            denied.iter().any(|deny| match deny.pattern {
                PatternType::Literal if deny.name == WILDCARD => true,
                PatternType::Literal => {
                    allowed.pattern == PatternType::Literal && allowed.name == deny.name
                }
                PatternType::Prefixed => {
                    allowed.name.starts_with(&deny.name)
                        && !(allowed.pattern == PatternType::Literal && allowed.name == WILDCARD)
                }
            })
        };
        let mut allowed = of_type().filter(|acl| acl.permission == Permission::Allow);
        allowed.any(|acl| !is_denied(acl))
    }
}

/// Whether the ACL matches the request's user or one of the user's groups, its operation and its host.
fn applies(acl: &Acl, request: &AccessRequest<'_>, groups: &UserGroups) -> bool {
    let of_user = acl.principal == ANY_USER
        || acl.principal == request.principal
        || groups.match_acl(&acl.principal);
    of_user && covers(acl, request.operation) && is_from(&acl.host, request.host)
}

/// Allowing a principal to use or change a resource also allows describing it. Denying those operations does not deny describing it.
fn covers(acl: &Acl, requested: Operation) -> bool {
    use Operation::*;
    if acl.operation == All || acl.operation == requested {
        return true;
    }
    acl.permission == Permission::Allow
        && match requested {
            Describe => matches!(acl.operation, Read | Write | Delete | Alter),
            DescribeConfigs => acl.operation == AlterConfigs,
            _ => false,
        }
}

fn is_from(pattern: &str, host: IpAddr) -> bool {
    if pattern == WILDCARD {
        return true;
    }
    let host = host.to_canonical();
    let Some((network, bits)) = pattern.split_once('/') else {
        return pattern.parse() == Ok(host);
    };
    let (Ok(network), Ok(bits)) = (network.parse::<IpAddr>(), bits.parse::<u32>()) else {
        return false;
    };
    match (network, host) {
        (IpAddr::V4(network), IpAddr::V4(host)) if bits <= 32 => {
            let differing = u32::from(network) ^ u32::from(host);
            differing.leading_zeros() >= bits
        }
        (IpAddr::V6(network), IpAddr::V6(host)) if bits <= 128 => {
            let differing = u128::from(network) ^ u128::from(host);
            differing.leading_zeros() >= bits
        }
        _ => false,
    }
}

/// Whether the text is a valid ACL host: `*`, an address or a range.
pub fn is_host(text: &str) -> bool {
    let is_address = |text: &str| text.parse::<IpAddr>().is_ok();
    match text.split_once('/') {
        None => text == WILDCARD || is_address(text),
        Some((network, bits)) => {
            let max = if network.contains(':') { 128 } else { 32 };
            is_address(network) && bits.parse::<u32>().is_ok_and(|bits| bits <= max)
        }
    }
}

#[cfg(test)]
mod tests;
