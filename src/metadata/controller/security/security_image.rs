//! The security part of the metadata image, and its records: ACLs, credentials, delegation tokens, quotas, and the key with which the
//! cluster's nodes authenticate each other.

use std::sync::Arc;

use imbl::OrdMap;
use minicbor::{Decode, Encode};

use crate::image::entry_sizes;
use crate::security::client_quotas::QuotaRecord;
use dohle_security::acl::{Acl, AclSet};
use dohle_security::delegation_token::DelegationToken;
use dohle_security::quota::Quotas;
use dohle_security::scram::{ScramCredential, ScramMechanism};

/// The encoding rules of `records` apply.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum SecurityRecord {
    #[n(0)]
    Acl(#[n(0)] Acl),
    #[n(1)]
    RemoveAcl(#[n(0)] Acl),
    #[n(2)]
    Scram(#[n(0)] ScramRecord),
    #[n(3)]
    ServerKey(#[n(0)] ServerKeyRecord),
    #[n(4)]
    Quota(#[n(0)] QuotaRecord),
    /// Replaces any token with the same id.
    #[n(5)]
    Token(#[n(0)] DelegationToken),
    #[n(6)]
    RemoveToken(#[n(0)] String),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ScramRecord {
    #[n(0)]
    pub user: String,
    #[n(1)]
    pub mechanism: ScramMechanism,
    /// `None` removes the credential.
    #[n(2)]
    pub credential: Option<ScramCredential>,
}

/// Generated once, when the cluster first starts.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub struct ServerKeyRecord {
    #[n(0)]
    #[cbor(with = "minicbor::bytes")]
    pub key: Vec<u8>,
}

impl std::fmt::Debug for ServerKeyRecord {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("[hidden]")
    }
}

/// Cheap to clone, like the rest of the image.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct SecurityImage {
    acls: AclSet,
    scram: OrdMap<(Arc<str>, ScramMechanism), Arc<ScramCredential>>,
    server_key: Option<Arc<[u8]>>,
    quotas: Quotas,
    tokens: OrdMap<Arc<str>, Arc<DelegationToken>>,
    /// The memory of the ACLs, credentials and quotas.
    entry_bytes: usize,
    pub(crate) token_bytes: usize,
}

/// Omits the key.
impl std::fmt::Debug for SecurityImage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut shown = f.debug_struct("SecurityImage");
        shown
            .field("acls", &self.acls)
            .field("scram", &self.scram)
            .field("quotas", &self.quotas)
            .field("tokens", &self.tokens)
            .finish_non_exhaustive()
    }
}

impl SecurityImage {
    pub fn acls(&self) -> &AclSet {
        &self.acls
    }

    pub fn scram(&self, user: &str, mechanism: ScramMechanism) -> Option<&Arc<ScramCredential>> {
        self.scram.get(&(user.into(), mechanism))
    }

    /// By user.
    pub fn scram_users(&self) -> impl Iterator<Item = (&str, ScramMechanism, &ScramCredential)> {
        let all = self.scram.iter();
        all.map(|((user, mechanism), credential)| (&**user, *mechanism, &**credential))
    }

    pub fn quotas(&self) -> &Quotas {
        &self.quotas
    }

    pub fn token(&self, id: &str) -> Option<&Arc<DelegationToken>> {
        self.tokens.get(id)
    }

    /// All tokens in id order, including expired ones.
    pub fn tokens(&self) -> impl Iterator<Item = &Arc<DelegationToken>> {
        self.tokens.values()
    }

    pub fn server_key(&self) -> Option<&[u8]> {
        self.server_key.as_deref()
    }

    pub(crate) fn access_bytes(&self) -> usize {
        self.entry_bytes + self.acls.pattern_count() * entry_sizes::ACL_PATTERN_BYTES
    }

    /// The memory of the stored entry that `record` changes.
    fn stored_bytes(&self, record: &SecurityRecord) -> Option<usize> {
        match record {
            SecurityRecord::Acl(acl) | SecurityRecord::RemoveAcl(acl) => {
                self.acls.contains(acl).then(|| entry_sizes::acl(acl))
            }
            SecurityRecord::Scram(ScramRecord {
                user, mechanism, ..
            }) => Some(entry_sizes::credential(user, self.scram(user, *mechanism)?)),
            SecurityRecord::Quota(QuotaRecord { entity, key, .. }) => self
                .quotas
                .get(entity, *key)
                .map(|_| entry_sizes::quota(entity)),
            SecurityRecord::Token(DelegationToken { id, .. }) | SecurityRecord::RemoveToken(id) => {
                Some(entry_sizes::token(self.token(id)?))
            }
            SecurityRecord::ServerKey(_) => None,
        }
    }

    pub fn replay(&mut self, record: &SecurityRecord) {
        let before = self.stored_bytes(record).unwrap_or(0);
        self.apply(record);
        let after = self.stored_bytes(record).unwrap_or(0);
        let total = match record {
            SecurityRecord::Token(_) | SecurityRecord::RemoveToken(_) => &mut self.token_bytes,
            _ => &mut self.entry_bytes,
        };
        *total = *total + after - before;
    }

    fn apply(&mut self, record: &SecurityRecord) {
        match record {
            SecurityRecord::Acl(acl) => self.acls.insert(acl.clone()),
            SecurityRecord::RemoveAcl(acl) => self.acls.remove(acl),
            SecurityRecord::Scram(record) => {
                let key = (record.user.as_str().into(), record.mechanism);
                match &record.credential {
                    Some(credential) => self.scram.insert(key, Arc::new(credential.clone())),
                    None => self.scram.remove(&key),
                };
            }
            SecurityRecord::Quota(record) => {
                self.quotas.set(&record.entity, record.key, record.limit);
            }
            SecurityRecord::Token(token) => {
                let id = token.id.as_str().into();
                self.tokens.insert(id, Arc::new(token.clone()));
            }
            SecurityRecord::RemoveToken(id) => {
                self.tokens.remove(id.as_str());
            }
            SecurityRecord::ServerKey(record) => {
                self.server_key = Some(record.key.as_slice().into());
            }
        }
    }

    /// The records that rebuild this image.
    pub fn records(&self) -> impl Iterator<Item = SecurityRecord> {
        let key = self.server_key.iter().map(|key| {
            let key = key.to_vec();
            SecurityRecord::ServerKey(ServerKeyRecord { key })
        });
        let acls = self.acls.iter().cloned().map(SecurityRecord::Acl);
        let scram = self.scram_users().map(|(user, mechanism, credential)| {
            SecurityRecord::Scram(ScramRecord {
                user: user.to_owned(),
                mechanism,
                credential: Some(credential.clone()),
            })
        });
        let quotas = self.quotas.iter().flat_map(|(entity, limits)| {
            limits.iter().map(|(key, limit)| {
                SecurityRecord::Quota(QuotaRecord {
                    entity: entity.clone(),
                    key: *key,
                    limit: Some(*limit),
                })
            })
        });
        let tokens = self
            .tokens()
            .map(|token| SecurityRecord::Token((**token).clone()));
        key.chain(acls).chain(scram).chain(quotas).chain(tokens)
    }
}
