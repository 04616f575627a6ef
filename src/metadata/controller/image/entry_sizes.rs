//! Estimates the memory of the metadata entries that clients name and size: ACLs, users, quotas, delegation tokens and configs.
//!
//! An estimate depends only on the entry, so running totals are equal on all nodes.

use crate::records::ConfigResourceType;
use dohle_security::acl::Acl;
use dohle_security::delegation_token::DelegationToken;
use dohle_security::quota::{EntityName, QuotaEntity};
use dohle_security::scram::ScramCredential;

/// The set that holds the ACLs of one resource pattern.
pub(crate) const ACL_PATTERN_BYTES: usize = 160;

pub(crate) fn acl(acl: &Acl) -> usize {
    // The name is also a key of the index.
    216 + 2 * acl.name.len() + acl.principal.len() + acl.host.len()
}

pub(crate) fn credential(user: &str, credential: &ScramCredential) -> usize {
    256 + user.len()
        + credential.salt.len()
        + credential.stored_key.len()
        + credential.server_key.len()
}

pub(crate) fn quota(entity: &QuotaEntity) -> usize {
    let names = [&entity.user, &entity.client_id, &entity.ip].map(|name| match name {
        Some(EntityName::Named(name)) => name.len(),
        Some(EntityName::Default) | None => 0,
    });
    384 + names.iter().sum::<usize>()
}

pub(crate) fn token(token: &DelegationToken) -> usize {
    let users = token
        .renewers
        .iter()
        .chain([&token.owner, &token.requester]);
    let users = users.map(|user| 112 + user.kind.len() + user.name.len());
    let credentials = token
        .credentials
        .iter()
        .map(|one| credential(&token.id, one));
    256 + users.chain(credentials).sum::<usize>()
}

pub(crate) fn config(kind: ConfigResourceType, resource: &str, key: &str, value: &str) -> usize {
    // A topic's value is also parsed for its logs, and each element of a list is then a separate string.
    let parsed = match kind {
        ConfigResourceType::Topic => value.len() + 56 * value.matches(',').count(),
        _ => 0,
    };
    192 + resource.len() + key.len() + value.len() + parsed
}

/// The totals of `config`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct ConfigBytes {
    pub topics: usize,
    pub brokers: usize,
    /// Groups and client metrics subscriptions.
    pub clients: usize,
}

impl ConfigBytes {
    pub fn of(&mut self, kind: ConfigResourceType) -> &mut usize {
        match kind {
            ConfigResourceType::Topic => &mut self.topics,
            ConfigResourceType::Broker | ConfigResourceType::BrokerLogger => &mut self.brokers,
            ConfigResourceType::Group | ConfigResourceType::ClientMetrics => &mut self.clients,
        }
    }
}
