//! The single place that decides whether a principal may perform an operation (KIP-11).
//!
//! Without an authorizer, everything is allowed. With Kafka's StandardAuthorizer, super users have full access and other users have
//! what the ACLs grant. Access to a resource without ACLs is denied, unless `allow.everyone.if.no.acl.found` is set.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};

use core::net::IpAddr;
use minicbor::{Decode, Encode};

use super::Principal;
use crate::acl::{AccessRequest, AclSet, Verdict};
use dohle_base::config::{AuthorizerClass, BrokerConfig};

macro_rules! codes {
    ($(#[$doc:meta])* $name:ident { $($variant:ident = $code:literal $text:literal),* $(,)? }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
        #[cbor(index_only)]
        pub enum $name {
            $(#[n($code)] $variant,)*
        }

        impl $name {
            pub fn code(self) -> i8 {
                match self { $(Self::$variant => $code,)* }
            }

            /// `None` for an unknown code, or for a wildcard code that only filters use.
            pub fn from_code(code: i8) -> Option<Self> {
                match code {
                    $($code => Some(Self::$variant),)*
                    _ => None,
                }
            }

            /// The name of the constant in Kafka's enum.
            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $text,)* }
            }
        }
    };
}

codes! {
    /// An operation on a resource. The values are those of Kafka's `AclOperation`. `All` stands for every operation, and appears only in ACLs.
    Operation {
        All = 2 "ALL",
        Read = 3 "READ",
        Write = 4 "WRITE",
        Create = 5 "CREATE",
        Delete = 6 "DELETE",
        Alter = 7 "ALTER",
        Describe = 8 "DESCRIBE",
        ClusterAction = 9 "CLUSTER_ACTION",
        DescribeConfigs = 10 "DESCRIBE_CONFIGS",
        AlterConfigs = 11 "ALTER_CONFIGS",
        IdempotentWrite = 12 "IDEMPOTENT_WRITE",
        CreateTokens = 13 "CREATE_TOKENS",
        DescribeTokens = 14 "DESCRIBE_TOKENS",
        TwoPhaseCommit = 15 "TWO_PHASE_COMMIT",
    }
}

codes! {
    /// The type of a resource. The values are those of Kafka's `ResourceType`.
    ResourceType {
        Topic = 2 "TOPIC",
        Group = 3 "GROUP",
        Cluster = 4 "CLUSTER",
        TransactionalId = 5 "TRANSACTIONAL_ID",
        DelegationToken = 6 "DELEGATION_TOKEN",
        User = 7 "USER",
    }
}

impl ResourceType {
    /// The operations that apply to this resource type (Kafka's `AclEntry.supportedOperations`).
    pub fn operations(self) -> &'static [Operation] {
        use Operation::*;
        match self {
            ResourceType::Topic => &[
                Read,
                Write,
                Create,
                Describe,
                Delete,
                Alter,
                DescribeConfigs,
                AlterConfigs,
            ],
            ResourceType::Group => &[Read, Describe, Delete, DescribeConfigs, AlterConfigs],
            ResourceType::Cluster => &[
                Create,
                ClusterAction,
                DescribeConfigs,
                AlterConfigs,
                IdempotentWrite,
                Alter,
                Describe,
            ],
            ResourceType::TransactionalId => &[Describe, Write],
            ResourceType::DelegationToken => &[Describe],
            ResourceType::User => &[CreateTokens, DescribeTokens],
        }
    }
}

/// The name of the one cluster resource.
pub const CLUSTER: &str = "kafka-cluster";

/// Decides whether an operation is allowed. It never blocks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Authorizer {
    /// No authorizer is configured.
    #[default]
    AllowAll,
    Standard {
        /// Principals such as `User:admin`.
        super_users: BTreeSet<String>,
        allow_where_no_acl: bool,
    },
}

/// The client whose request is being authorized.
#[derive(Debug, Clone, Copy)]
pub struct Requester<'a> {
    pub principal: &'a Principal,
    pub host: IpAddr,
}

/// The configured authorizer.
pub fn configured(config: &BrokerConfig) -> Authorizer {
    match config.authorizer_class_name {
        AuthorizerClass::None => Authorizer::AllowAll,
        AuthorizerClass::Standard => {
            Authorizer::standard(&config.super_users, config.allow_everyone_if_no_acl_found)
        }
    }
}

/// A running node's authorizer, which dereferences to the one that applies now. Only `super.users` is fixed, so a change selects one of three
/// authorizers, and a request needs no lock.
#[derive(Debug)]
pub struct LiveAuthorizer {
    /// Without and with `allow.everyone.if.no.acl.found`.
    standard: [Authorizer; 2],
    /// An index into `standard`. Any other value disables authorization.
    current: AtomicUsize,
}

impl LiveAuthorizer {
    pub fn new(config: &BrokerConfig) -> Self {
        Self {
            standard: [false, true].map(|open| Authorizer::standard(&config.super_users, open)),
            current: AtomicUsize::new(Self::index(config)),
        }
    }

    pub fn follow(&self, config: &BrokerConfig) {
        self.current.store(Self::index(config), Ordering::Release);
    }

    fn index(config: &BrokerConfig) -> usize {
        match config.authorizer_class_name {
            AuthorizerClass::None => usize::MAX,
            AuthorizerClass::Standard => config.allow_everyone_if_no_acl_found.into(),
        }
    }
}

impl std::ops::Deref for LiveAuthorizer {
    type Target = Authorizer;

    fn deref(&self) -> &Authorizer {
        static OFF: Authorizer = Authorizer::AllowAll;
        let current = self.current.load(Ordering::Acquire);
        self.standard.get(current).unwrap_or(&OFF)
    }
}

impl Authorizer {
    /// `super_users` has the option's format: `User:a;User:b`.
    pub fn standard(super_users: &str, allow_where_no_acl: bool) -> Self {
        let users = super_users.split(';').map(str::trim);
        Self::Standard {
            super_users: users
                .filter(|user| !user.is_empty())
                .map(str::to_owned)
                .collect(),
            allow_where_no_acl,
        }
    }

    pub fn is_on(&self) -> bool {
        *self != Authorizer::AllowAll
    }

    /// `principal` has the form `User:NAME`.
    pub fn is_super_user(&self, principal: &str) -> bool {
        matches!(self, Self::Standard { super_users, .. } if super_users.contains(principal))
    }

    /// Whether a deny ACL could apply to this user through a group, so that a login with unknown groups would bypass it.
    pub fn needs_groups(&self, acls: &AclSet, user: &Principal) -> bool {
        self.is_on() && acls.denies_a_group() && !self.is_super_user(&user.to_string())
    }

    /// An authorizer that allows only what `super.users` or an ACL explicitly allows, even for resources without ACLs.
    pub fn strict(&self) -> Self {
        let mut strict = self.clone();
        if let Self::Standard {
            allow_where_no_acl, ..
        } = &mut strict
        {
            *allow_where_no_acl = false;
        }
        strict
    }

    pub fn allows(
        &self,
        acls: &AclSet,
        requester: Requester<'_>,
        operation: Operation,
        resource: (ResourceType, &str),
    ) -> bool {
        let (kind, name) = resource;
        self.judge(
            requester,
            operation,
            |request, allow_where_no_acl| match acls.verdict_with_groups(
                request,
                requester.principal.groups(),
                kind,
                name,
            ) {
                Verdict::Allowed => true,
                Verdict::Denied => false,
                Verdict::Unknown => allow_where_no_acl,
            },
        )
    }

    /// Authorizes a schema registry subject. The ACLs of the topic resource `subject:NAME` apply, and for `T-key` and `T-value` also those of the topic `T`.
    /// A denial on either resource wins.
    pub fn allows_subject(
        &self,
        acls: &AclSet,
        requester: Requester<'_>,
        operation: Operation,
        subject: &str,
    ) -> bool {
        const NAMESPACE: &str = "subject:";
        let own = format!("{NAMESPACE}{subject}");
        let topic = subject
            .strip_suffix("-value")
            .or_else(|| subject.strip_suffix("-key"));
        let topic = topic.filter(|topic| !topic.contains(':'));
        self.judge(requester, operation, |request, _| {
            let denies = |name: &str| {
                acls.decide_within(
                    request,
                    requester.principal.groups(),
                    ResourceType::Topic,
                    "",
                    name,
                ) == Some(false)
            };
            if denies("*") || topic.is_some_and(denies) {
                return false;
            }
            let decision = acls.decide_within(
                request,
                requester.principal.groups(),
                ResourceType::Topic,
                NAMESPACE,
                &own,
            );
            decision.unwrap_or_else(|| {
                self.allows(
                    acls,
                    requester,
                    operation,
                    (ResourceType::Topic, topic.unwrap_or(own.as_str())),
                )
            })
        })
    }

    /// Whether the operation is allowed on at least one resource of this type.
    pub fn allows_any(
        &self,
        acls: &AclSet,
        requester: Requester<'_>,
        operation: Operation,
        resource: ResourceType,
    ) -> bool {
        // Like Kafka, first try a name that no resource has. That covers the cases in which every name is allowed.
        self.allows(acls, requester, operation, (resource, "hardcode"))
            || self.judge(requester, operation, |request, _| {
                acls.allows_any_with_groups(request, requester.principal.groups(), resource)
            })
    }

    fn judge(
        &self,
        requester: Requester<'_>,
        operation: Operation,
        by_acls: impl FnOnce(&AccessRequest<'_>, bool) -> bool,
    ) -> bool {
        let Authorizer::Standard {
            super_users,
            allow_where_no_acl,
        } = self
        else {
            return true;
        };
        if requester.principal.is_server() {
            return true;
        }
        let principal = requester.principal.to_string();
        let groups = requester.principal.groups();
        let has_super_group =
            !groups.is_empty() && super_users.iter().any(|entry| groups.contains(entry));
        if has_super_group || super_users.contains(&principal) {
            return true;
        }
        let request = AccessRequest {
            principal: &principal,
            host: requester.host,
            operation,
        };
        by_acls(&request, *allow_where_no_acl)
    }

    /// The bit field of KIP-430: bit n is operation n.
    pub fn authorized_operations(
        &self,
        acls: &AclSet,
        requester: Requester<'_>,
        resource: (ResourceType, &str),
    ) -> i32 {
        let operations = resource.0.operations().iter();
        operations
            .filter(|operation| self.allows(acls, requester, **operation, resource))
            .fold(0, |bits, operation| bits | 1 << operation.code())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::acl::{Acl, PatternType, Permission};

    const HOST: IpAddr = IpAddr::V4(core::net::Ipv4Addr::LOCALHOST);

    #[test]
    fn allowed_operations_are_a_bit_each() {
        let requester = Requester {
            principal: &Principal::anonymous(),
            host: HOST,
        };
        let resource = (ResourceType::TransactionalId, "t");
        let all = Authorizer::AllowAll;
        let bits = all.authorized_operations(&AclSet::default(), requester, resource);
        assert_eq!(bits, 1 << 8 | 1 << 4);
    }

    #[test]
    fn a_denial_on_a_topic_wins_over_a_grant_on_its_subjects() {
        let acl = |pattern, name: &str, permission| Acl {
            resource: ResourceType::Topic,
            pattern,
            name: name.into(),
            principal: "User:a".into(),
            host: "*".into(),
            operation: Operation::All,
            permission,
        };
        let mut acls = AclSet::default();
        acls.insert(acl(PatternType::Prefixed, "subject:", Permission::Allow));
        acls.insert(acl(PatternType::Literal, "t", Permission::Deny));
        let user = Requester {
            principal: &Principal::user("a"),
            host: HOST,
        };
        let authorizer = Authorizer::standard("", false);
        let may_read =
            |subject| authorizer.allows_subject(&acls, user, Operation::Describe, subject);
        assert!(may_read("u-value") && may_read("shared"));
        assert!(!may_read("t-value"));
    }

    #[test]
    fn a_principal_without_acls_is_denied() {
        let mut acls = AclSet::default();
        acls.insert(Acl::allow(
            "User:a",
            Operation::Read,
            ResourceType::Topic,
            "t",
        ));
        let is_allowed = |authorizer: &Authorizer, principal: Principal, topic| {
            let requester = Requester {
                principal: &principal,
                host: HOST,
            };
            let topic = (ResourceType::Topic, topic);
            authorizer.allows(&acls, requester, Operation::Read, topic)
        };
        let strict = Authorizer::standard("User:admin; User:other", false);
        assert!(is_allowed(&strict, Principal::user("a"), "t"));
        assert!(!is_allowed(&strict, Principal::user("b"), "t"));
        assert!(!is_allowed(&strict, Principal::user("a"), "u"));
        assert!(is_allowed(&strict, Principal::user("admin"), "u"));
        assert!(is_allowed(&strict, Principal::user("other"), "u"));
        let open = Authorizer::standard("", true);
        assert!(is_allowed(&open, Principal::user("b"), "u"));
        assert!(!is_allowed(&open, Principal::user("b"), "t"));
    }
}
