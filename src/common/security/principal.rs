//! The principal of a connection.
//!
//! A principal's name may come from a request, a certificate or a file, but its type never does. A principal that is built from text is always a
//! user. Only the proof in `peer_login` yields a node principal, which has full access.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use crate::Credential;
use crate::peer_login::ProvenServer;
use crate::user_groups::UserGroups;

/// A client's identity. It is `User:ANONYMOUS` until the client authenticates.
#[derive(Debug, Clone)]
pub struct Principal {
    kind: Kind,
    name: Arc<str>,
    /// Part of equality, so that a cache keyed by principal cannot mix up two logins with different groups.
    groups: UserGroups,
    /// Not part of equality, because permissions do not depend on it.
    credential: Option<Arc<Credential>>,
}

impl PartialEq for Principal {
    fn eq(&self, other: &Self) -> bool {
        self.is_same_user(other) && self.groups == other.groups
    }
}

impl Eq for Principal {}

impl Hash for Principal {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.kind, &self.name, &self.groups).hash(state);
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Kind {
    User,
    Server,
}

/// The principal type of every client that logs in, as written in ACLs and requests.
pub const USER: &str = "User";

impl Principal {
    pub fn anonymous() -> Self {
        Self::user("ANONYMOUS")
    }

    pub fn user(name: &str) -> Self {
        Self {
            kind: Kind::User,
            name: name.into(),
            credential: None,
            groups: UserGroups::default(),
        }
    }

    #[must_use]
    pub fn with_groups(self, groups: UserGroups) -> Self {
        Self { groups, ..self }
    }

    #[must_use]
    pub fn with_credential(self, credential: Credential) -> Self {
        let credential = Some(Arc::new(credential));
        Self { credential, ..self }
    }

    /// The credential with which the client has logged in.
    pub fn credential(&self) -> Option<&Credential> {
        self.credential.as_deref()
    }

    pub fn groups(&self) -> &UserGroups {
        &self.groups
    }

    /// Compares the type and name, but not the groups.
    pub fn is_same_user(&self, other: &Self) -> bool {
        self.kind == other.kind && self.name == other.name
    }

    pub fn kind(&self) -> &'static str {
        match self.kind {
            Kind::User => USER,
            Kind::Server => "Server",
        }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether this is a node of the cluster. Nodes are allowed every operation.
    pub fn is_server(&self) -> bool {
        self.kind == Kind::Server
    }
}

impl From<ProvenServer> for Principal {
    fn from(server: ProvenServer) -> Self {
        Self {
            kind: Kind::Server,
            name: server.node().to_string().into(),
            credential: None,
            groups: UserGroups::default(),
        }
    }
}

impl std::fmt::Display for Principal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.kind(), self.name)
    }
}

#[cfg(test)]
mod tests;
