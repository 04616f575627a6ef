//! Authentication and authorization. This module only makes decisions; socket and file I/O are in `net`.

pub mod access_syntax;
pub mod acl;
pub mod allowance;
pub mod audit_topic;
pub mod authorizer;
pub mod certificate;
pub mod certification_path;
mod credential;
pub mod delegation_token;
pub mod der;
pub mod first_users;
#[cfg(any(test, fuzzing, feature = "test-hooks"))]
pub mod fuzz;
pub mod http_login;
pub mod jaas;
pub mod java_regex;
pub mod jwt;
pub mod kerberos;
pub mod key_schedule;
pub mod names;
pub mod oauth;
pub mod oidc;
pub mod peer_login;
mod principal;
pub mod principal_mapping;
pub mod quota;
pub mod sasl;
pub mod scram;
pub mod scram_client;
pub mod server_certificate;
pub mod signature;
pub mod subject;
#[cfg(any(test, feature = "test-hooks"))]
mod test_shortcuts;
pub mod token_bucket;
pub mod user_groups;

pub use authorizer::{Authorizer, Operation, ResourceType};
pub use credential::Credential;
pub use principal::{Principal, USER};

/// Compares two secrets in a time that does not reveal where they differ.
pub fn is_same(first: &[u8], other: &[u8]) -> bool {
    let differences = first.iter().zip(other).fold(0, |all, (a, b)| all | (a ^ b));
    first.len() == other.len() && std::hint::black_box(differences) == 0
}
