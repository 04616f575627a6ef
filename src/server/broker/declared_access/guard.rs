//! Rejects a client's or a cluster link's change to a managed entry while a voter declares its option. A change that leaves the entry as declared is accepted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::changes::quota_name;
use super::declaration::{ACLS, Declaration, QUOTAS, USERS};
use super::plan::{Managed, exact_filter};
use super::revisions::Revisions;
use super::stored;
use dohle_base::config::BrokerConfig;
use dohle_base::error::ErrorCode;
use dohle_controller::MetadataImage;
use dohle_controller::client_quotas::{self, AlterClientQuotas, AlterQuotaEntity};
use dohle_controller::command::ApiError;
use dohle_controller::links::access::{Bring, Grant};
use dohle_controller::security_changes::{ScramChange, SecurityCommand};
use dohle_controller::security_image::{SecurityImage, SecurityRecord};
use dohle_explain::declared_access::{Disagreement, TAG};
use dohle_node::Node;
use dohle_node::clients::declared_access::{Rejected, SecurityChangeHook};
use dohle_node::hooks::Hooks;
use dohle_node::peer_requests::{PeerRequest, QueryHandler, Sender};
use dohle_security::acl::AclFilter;
use dohle_security::authorizer::CLUSTER;
use dohle_security::scram::{MAX_ITERATIONS, ScramCredential, ScramMechanism};
use dohle_security::{Operation, ResourceType};
use dohle_service::Service;

pub(crate) struct DeclarationGuard;

impl Service for DeclarationGuard {
    fn hooks(&self, _config: &BrokerConfig, hooks: &mut Hooks) {
        hooks.before_security_change(Arc::new(Self));
        hooks.on_query(Disagreements);
    }
}

impl SecurityChangeHook for DeclarationGuard {
    fn screen(
        &self,
        image: &MetadataImage,
        config: &BrokerConfig,
        command: &mut SecurityCommand,
    ) -> Rejected {
        let (Ok(managed), Ok(revisions)) = (stored::<Managed>(image), stored::<Revisions>(image))
        else {
            return Rejected::default();
        };
        let image = image.security();
        match command {
            SecurityCommand::AlterScram(changes) if revisions.is_declared(USERS) => {
                let passwords = Declaration::of(config).unwrap_or_default().users;
                screen_users(image, &managed, &passwords.unwrap_or_default(), changes)
            }
            SecurityCommand::DeleteAcls(filters) if revisions.is_declared(ACLS) => {
                screen_acls(image, &managed, filters)
            }
            SecurityCommand::AlterQuotas(command) if revisions.is_declared(QUOTAS) => {
                reject(&mut command.entries, |entry| {
                    quota_conflict(image, &managed, entry)
                })
            }
            _ => Rejected::default(),
        }
    }

    fn screen_link(&self, image: &MetadataImage, changes: &mut Bring) {
        let managed: Managed = stored(image).unwrap_or_default();
        let revisions: Revisions = stored(image).unwrap_or_default();
        let conflicts = |grant: &Grant, is_new: bool| match grant {
            Grant::Acl(acl) => !is_new && revisions.is_declared(ACLS) && managed.acls.contains(acl),
            Grant::Quota { entity, key, limit } => {
                let entry = AlterQuotaEntity {
                    entity: entity.clone(),
                    ops: vec![(key.clone(), is_new.then_some(*limit))],
                };
                revisions.is_declared(QUOTAS)
                    && quota_conflict(image.security(), &managed, &entry).is_some()
            }
        };
        changes.new.retain(|grant| !conflicts(grant, true));
        changes.gone.retain(|grant| !conflicts(grant, false));
    }
}

#[derive(Serialize, Deserialize)]
struct DisagreementQuery;

impl PeerRequest for DisagreementQuery {
    const NAME: &'static str = "declared.disagreements";
    const TAG: i32 = TAG;
    type Response = Vec<Disagreement>;

    fn decode(_: &[u8]) -> Option<Self> {
        Some(Self)
    }
}

struct Disagreements;

impl QueryHandler for Disagreements {
    type Request = DisagreementQuery;

    async fn respond(
        &self,
        node: &Node,
        sender: &dyn Sender,
        _: DisagreementQuery,
    ) -> Option<Vec<Disagreement>> {
        let revisions: Revisions = stored(&node.metadata()).unwrap_or_default();
        let found = revisions.disagreements();
        (!found.is_empty() && sender.authorize(Operation::Describe, ResourceType::Cluster, CLUSTER))
            .then_some(found)
    }
}

fn conflict(entry: &str, option: &str) -> String {
    format!("{entry} is managed by {option}; change that option on every voter, and restart them")
}

/// Removes the entries for which `reason` returns a message.
fn reject<T>(entries: &mut Vec<T>, mut reason: impl FnMut(&T) -> Option<String>) -> Rejected {
    let mut rejected = Rejected::default();
    for (index, entry) in std::mem::take(entries).into_iter().enumerate() {
        if let Some(reason) = reason(&entry) {
            rejected
                .0
                .insert(index, ApiError::new(ErrorCode::PolicyViolation, reason));
        } else {
            entries.push(entry);
        }
    }
    rejected
}

fn screen_users(
    image: &SecurityImage,
    managed: &Managed,
    passwords: &BTreeMap<String, String>,
    changes: &mut Vec<ScramChange>,
) -> Rejected {
    let keeps_password = |change: &ScramChange| {
        let (mechanism, password) = (
            ScramMechanism::from_code(change.mechanism)?,
            passwords.get(&change.user)?,
        );
        let matches = |credential: &ScramCredential| {
            credential.iterations <= MAX_ITERATIONS && credential.is_of(mechanism, password)
        };
        // The stored credential is checked too, because this node's list may not be the current one.
        Some(matches(change.credential.as_ref()?) && matches(image.scram(&change.user, mechanism)?))
    };
    let (mut seen, mut conflicting) = (BTreeSet::new(), BTreeSet::new());
    for change in changes
        .iter()
        .filter(|change| managed.users.contains(&change.user))
    {
        // A request may change a user only once, which also limits the hashing.
        if !seen.insert(change.user.clone()) || keeps_password(change) != Some(true) {
            conflicting.insert(change.user.clone());
        }
    }
    reject(changes, |change| {
        let user = conflicting.get(&change.user)?;
        Some(
            conflict(&format!("user {user}"), USERS)
                + ". Until then, deny ACLs can lock out any user but a super user",
        )
    })
}

/// A filter that matches a managed ACL fails, but still deletes its other matches.
pub(super) fn screen_acls(
    image: &SecurityImage,
    managed: &Managed,
    filters: &mut Vec<AclFilter>,
) -> Rejected {
    let mut unmanaged = BTreeSet::new();
    let rejected = reject(filters, |filter| {
        let matching = image.acls().matching(filter).into_iter();
        let (declared, others): (Vec<_>, Vec<_>) =
            matching.partition(|acl| managed.acls.contains(*acl));
        let mut reason = conflict(&format!("the ACL `{}`", declared.first()?), ACLS);
        if !others.is_empty() {
            reason.push_str(". The matching ACLs that are not declared were deleted");
        }
        unmanaged.extend(others);
        Some(reason)
    });
    filters.extend(unmanaged.into_iter().map(exact_filter));
    rejected
}

fn quota_conflict(
    image: &SecurityImage,
    managed: &Managed,
    entry: &AlterQuotaEntity,
) -> Option<String> {
    let command = AlterClientQuotas {
        entries: vec![entry.clone()],
        validate_only: false,
    };
    let (records, _) = client_quotas::alter(image, &command);
    records.into_iter().find_map(|record| match record {
        SecurityRecord::Quota(quota) => {
            let (entity, key) = managed.quotas.get(&(quota.entity, quota.key))?;
            Some(conflict(&quota_name(entity, *key), QUOTAS))
        }
        _ => None,
    })
}
