//! Computes the steps from a cluster's users, ACLs and quotas to the declared ones. Performs no I/O.
//!
//! * Only an entry that was once declared is deleted.
//! * An entry is in `Managed` before it is created and until it is deleted, so a plan can be interrupted after any step.
//! * New deny ACLs precede new allow ACLs, and stale deny ACLs outlast stale allow ACLs.

use std::collections::BTreeSet;
use std::num::NonZeroU32;

use minicbor::{Decode, Encode};

use super::declaration::{ACLS, Declaration, QUOTAS, QuotaId, USERS};
use dohle_base::cold::ColdSort;
use dohle_controller::client_quotas::{AlterClientQuotas, AlterQuotaEntity};
use dohle_controller::security_changes::{ScramChange, SecurityCommand};
use dohle_controller::security_image::SecurityImage;
use dohle_security::acl::{Acl, AclFilter, PatternFilter, PatternType, Permission};
use dohle_security::quota::Limit;
use dohle_security::scram::{MIN_ITERATIONS, ScramCredential, ScramMechanism};
use dohle_service::records::ServiceRecord;

const ENTRIES_PER_COMMAND: usize = 200;

/// The entries that a declaration has named.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Managed {
    #[n(0)]
    pub(super) users: BTreeSet<String>,
    #[n(1)]
    pub(super) acls: BTreeSet<Acl>,
    #[n(2)]
    pub(super) quotas: BTreeSet<QuotaId>,
    /// Users whose declared password was never applied. They are not deleted when the list omits them. No user is added here.
    #[n(3)]
    pub(super) kept_passwords: BTreeSet<String>,
}

impl ServiceRecord for Managed {
    const NAME: &'static str = "declared.access";
    type Key = ();
}

pub(super) enum Step {
    Record(Managed),
    /// A command, with the option that causes it.
    Change(&'static str, SecurityCommand),
}

/// An input of the planner, because hashing needs randomness and is too slow for the simulation.
pub(super) trait PasswordHasher {
    fn hash(&self, mechanism: ScramMechanism, password: &str) -> ScramCredential;
    fn verify(&self, mechanism: ScramMechanism, password: &str, stored: &ScramCredential) -> bool;
}

/// SCRAM's hash, with the function that generates salts.
pub(super) struct Pbkdf2(pub(super) fn() -> [u8; 16]);

impl PasswordHasher for Pbkdf2 {
    fn hash(&self, mechanism: ScramMechanism, password: &str) -> ScramCredential {
        let iterations = NonZeroU32::new(MIN_ITERATIONS.unsigned_abs()).unwrap_or(NonZeroU32::MIN);
        let salt = (self.0)();
        let salted = mechanism.salted_password(password, &salt, iterations);
        ScramCredential::new(mechanism, &salted, salt.to_vec(), MIN_ITERATIONS)
    }

    fn verify(&self, mechanism: ScramMechanism, password: &str, stored: &ScramCredential) -> bool {
        stored.is_of(mechanism, password)
    }
}

pub(super) fn steps(
    declared: &Declaration,
    image: &SecurityImage,
    before: &Managed,
    hasher: &dyn PasswordHasher,
) -> Vec<Step> {
    let (mut after, mut changes, mut passwords) = (before.clone(), Vec::new(), Vec::new());
    if let Some(users) = &declared.users {
        after.users = users.keys().cloned().collect();
        after.kept_passwords.clear();
        let removed = &before.users - &after.users;
        changes.extend(delete_users(image, &(&removed - &before.kept_passwords)));
        for (user, password) in users {
            let mut stale = ScramMechanism::ALL.to_vec();
            stale.retain(|&mechanism| {
                !image
                    .scram(user, mechanism)
                    .is_some_and(|stored| hasher.verify(mechanism, password, stored))
            });
            passwords.extend(stale.into_iter().map(|mechanism| ScramChange {
                user: user.clone(),
                mechanism: mechanism.code(),
                credential: Some(hasher.hash(mechanism, password)),
            }));
        }
    }
    if let Some(acls) = &declared.acls {
        after.acls.clone_from(acls);
        changes.extend(change_acls(image, &before.acls, acls));
    }
    if let Some(quotas) = &declared.quotas {
        after.quotas = quotas.keys().cloned().collect();
        for id in before.quotas.union(&after.quotas) {
            let limit = quotas.get(id).copied();
            if image.quotas().get(&id.0, id.1) != limit {
                changes.push(Step::Change(QUOTAS, alter_quota(id, limit)));
            }
        }
    }
    // Last, so that a new user's ACLs and quotas apply from the first login.
    changes.extend(alter_scram(&passwords));
    let during = Managed {
        users: &before.users | &after.users,
        acls: &before.acls | &after.acls,
        quotas: &before.quotas | &after.quotas,
        kept_passwords: &(&before.kept_passwords - &after.users) | &after.kept_passwords,
    };
    let last = (after != during).then_some(Step::Record(after));
    let first = (during != *before).then_some(Step::Record(during));
    first.into_iter().chain(changes).chain(last).collect()
}

fn delete_users(image: &SecurityImage, users: &BTreeSet<String>) -> Vec<Step> {
    let stored = image
        .scram_users()
        .filter(|(user, ..)| users.contains(*user));
    let deletions = stored.map(|(user, mechanism, _)| ScramChange {
        user: user.to_owned(),
        mechanism: mechanism.code(),
        credential: None,
    });
    alter_scram(&Vec::from_iter(deletions))
}

/// A command may change only one credential of each user.
fn alter_scram(changes: &[ScramChange]) -> Vec<Step> {
    let of_mechanism = |mechanism: ScramMechanism| {
        let changes = changes
            .iter()
            .filter(|change| change.mechanism == mechanism.code());
        batches(USERS, changes.cloned(), SecurityCommand::AlterScram)
    };
    ScramMechanism::ALL
        .into_iter()
        .flat_map(of_mechanism)
        .collect()
}

fn change_acls(
    image: &SecurityImage,
    managed: &BTreeSet<Acl>,
    declared: &BTreeSet<Acl>,
) -> Vec<Step> {
    let mut missing = Vec::from_iter(declared.iter().filter(|acl| !image.acls().contains(acl)));
    missing.cold_sort_by_key(|acl| acl.permission == Permission::Allow);
    let mut stale = Vec::from_iter(
        managed
            .difference(declared)
            .filter(|acl| image.acls().contains(acl)),
    );
    stale.cold_sort_by_key(|acl| acl.permission == Permission::Deny);
    let mut steps = batches(
        ACLS,
        missing.into_iter().cloned(),
        SecurityCommand::CreateAcls,
    );
    steps.extend(batches(
        ACLS,
        stale.into_iter().map(exact_filter),
        SecurityCommand::DeleteAcls,
    ));
    steps
}

pub(super) fn exact_filter(acl: &Acl) -> AclFilter {
    AclFilter {
        resource: Some(acl.resource),
        pattern: match acl.pattern {
            PatternType::Literal => PatternFilter::Literal,
            PatternType::Prefixed => PatternFilter::Prefixed,
        },
        name: Some(acl.name.clone()),
        principal: Some(acl.principal.clone()),
        host: Some(acl.host.clone()),
        operation: Some(acl.operation),
        permission: Some(acl.permission),
    }
}

pub(super) fn alter_quota((entity, key): &QuotaId, limit: Option<Limit>) -> SecurityCommand {
    SecurityCommand::AlterQuotas(AlterClientQuotas {
        entries: vec![AlterQuotaEntity {
            entity: entity.named(),
            ops: vec![(key.name().to_owned(), limit)],
        }],
        validate_only: false,
    })
}

fn batches<T: Clone>(
    option: &'static str,
    entries: impl Iterator<Item = T>,
    command: fn(Vec<T>) -> SecurityCommand,
) -> Vec<Step> {
    let entries = Vec::from_iter(entries);
    let batches = entries.chunks(ENTRIES_PER_COMMAND);
    batches
        .map(|batch| Step::Change(option, command(batch.to_vec())))
        .collect()
}
