//! Access control lists (KIP-11, KIP-290): their entries and filters, and when an entry applies to a request.
//!
//! A host may be a CIDR range (`10.0.0.0/8`).

mod of_name;
mod set;

use core::net::IpAddr;
use minicbor::{Decode, Encode};

use crate::authorizer::{Operation, ResourceType};
use crate::user_groups::UserGroups;
pub use set::AclSet;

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
