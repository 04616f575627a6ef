//! Identifies the credential with which a client has logged in, so that the audit log can distinguish the credentials of one user.

use aws_lc_rs::digest::{SHA256, digest};

/// Never contains a secret.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Credential {
    pub kind: &'static str,
    pub id: Option<String>,
}

impl Credential {
    /// A credential that needs no id, such as a user's only password for a SASL mechanism.
    pub fn of_kind(kind: &'static str) -> Self {
        Self { kind, id: None }
    }

    pub fn with_id(kind: &'static str, id: &str) -> Self {
        let id = Some(id.to_owned());
        Self { kind, id }
    }

    /// The id is the SHA-256 hash of `content`, which must be public or impossible to guess.
    pub fn with_fingerprint(kind: &'static str, content: &[u8]) -> Self {
        Self::with_id(kind, &hex::encode(digest(&SHA256, content)))
    }
}
