//! Describes the effects of a declaration, for the log and for `dohle check`.

use std::collections::BTreeSet;

use super::declaration::{ACLS, Declaration, QUOTAS, USERS};
use super::plan::{self, Managed, Pbkdf2, Step};
use super::revisions::{Revisions, fingerprints};
use super::stored;
use crate::stored_metadata;
use dohle_base::config::BrokerConfig;
use dohle_base::types::NodeId;
use dohle_controller::MetadataImage;
use dohle_controller::security_changes::decide;
use dohle_controller::security_image::{SecurityImage, SecurityRecord};
use dohle_security::quota::{QuotaEntity, QuotaKey};
use dohle_security::scram::ScramMechanism;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Action {
    Delete,
    Update,
    Create,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Change {
    pub(super) action: Action,
    pub(super) option: &'static str,
    pub(super) entry: String,
}

pub(super) fn quota_name(entity: &QuotaEntity, key: QuotaKey) -> String {
    let parts = entity
        .named()
        .into_iter()
        .map(|(kind, name)| format!("{kind}={}", name.as_deref().unwrap_or("default")));
    format!(
        "quota {} of {}",
        key.name(),
        Vec::from_iter(parts).join(" ")
    )
}

/// `image` is the state before the plan. The steps for a user's two credentials yield the same change.
pub(super) fn of_step(image: &SecurityImage, step: &Step) -> Vec<Change> {
    let Step::Change(option, command) = step else {
        return Vec::new();
    };
    let describe = |record| {
        let (existed, exists, entry) = match record {
            SecurityRecord::Acl(acl) => (false, true, format!("ACL {acl}")),
            SecurityRecord::RemoveAcl(acl) => (true, false, format!("ACL {acl}")),
            SecurityRecord::Scram(scram) => {
                let existed = ScramMechanism::ALL
                    .into_iter()
                    .any(|mechanism| image.scram(&scram.user, mechanism).is_some());
                (
                    existed,
                    scram.credential.is_some(),
                    format!("user {}", scram.user),
                )
            }
            SecurityRecord::Quota(quota) => {
                let old = image.quotas().get(&quota.entity, quota.key);
                let entry = format!(
                    "{} ({})",
                    quota_name(&quota.entity, quota.key),
                    quota.limit.or(old)?.value()
                );
                (old.is_some(), quota.limit.is_some(), entry)
            }
            _ => return None,
        };
        let action = match (existed, exists) {
            (_, false) => Action::Delete,
            (true, true) => Action::Update,
            (false, true) => Action::Create,
        };
        Some(Change {
            action,
            option,
            entry,
        })
    };
    decide(image, command)
        .0
        .into_iter()
        .filter_map(describe)
        .collect()
}

/// Warns about entries that remain although the operator has removed them from a list.
pub(super) fn retained(
    config: &BrokerConfig,
    declared: &Declaration,
    image: &MetadataImage,
) -> Vec<String> {
    let managed: Managed = stored(image).unwrap_or_default();
    let revisions: Revisions = stored(image).unwrap_or_default();
    let mut warnings = Vec::new();
    for (option, is_unset, count) in [
        (USERS, declared.users.is_none(), managed.users.len()),
        (ACLS, declared.acls.is_none(), managed.acls.len()),
        (QUOTAS, declared.quotas.is_none(), managed.quotas.len()),
    ] {
        if is_unset && count > 0 && revisions.may_have_declared(NodeId(config.node_id), option) {
            warnings.push(format!("{option}: the value is empty or unset, so its earlier entries ({count}) remain; to delete them, use the value none"));
        }
    }
    warnings
}

fn superseded(
    config: &BrokerConfig,
    declared: &Declaration,
    image: &MetadataImage,
) -> Option<Vec<&'static str>> {
    let lists = fingerprints(declared, image.security().server_key()?);
    let (mut revisions, node) = (stored::<Revisions>(image).ok()?, NodeId(config.node_id));
    let voters = revisions.voters();
    voters.contains(&node).then(|| {
        revisions.report(node, &lists);
        revisions.choose(node, &voters, false);
        revisions.superseded(&lists)
    })
}

/// The warnings about the `declared.*` options, and the changes that they would make to the metadata in `log.dirs`. Writes nothing.
pub fn preview_declared_access(config: &BrokerConfig) -> Vec<String> {
    let Ok((declared, mut warnings)) = Declaration::with_warnings(config) else {
        return Vec::new();
    };
    let image = stored_metadata(config).unwrap_or_default();
    let (security, managed) = (
        image.security(),
        stored::<Managed>(&image).unwrap_or_default(),
    );
    warnings.extend(retained(config, &declared, &image));
    if warnings.is_empty() && declared == Declaration::default() {
        return Vec::new();
    }
    for option in superseded(config, &declared, &image).unwrap_or_default() {
        warnings.push(format!("{option}: the cluster has a newer list, so this one applies only after a majority of the voters has changed to it"));
    }
    let mut changes = BTreeSet::new();
    for step in plan::steps(&declared, security, &managed, &Pbkdf2(rand::random)) {
        changes.extend(of_step(security, &step));
    }
    let mut lines = Vec::from_iter(warnings.iter().map(|warning| format!("warning: {warning}")));
    if image.cluster_id().is_empty() {
        lines.push("declared access: log.dirs has no readable metadata, so this preview assumes a new cluster; run the check on a node to see deletions".to_owned());
    } else if changes.is_empty() {
        lines.push("declared access: no changes".to_owned());
    }
    lines.extend(changes.iter().map(|change| {
        let verb = match change.action {
            Action::Delete => "delete",
            Action::Update => "update",
            Action::Create => "create",
        };
        format!("{}: would {verb} {}", change.option, change.entry)
    }));
    lines
}
