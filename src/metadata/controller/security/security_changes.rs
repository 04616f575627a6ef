//! Changes to ACLs and SCRAM credentials. Error codes, messages and the order of checks follow Kafka's `AclControlManager` and
//! `ScramControlManager`. Malformed requests are rejected before they reach this module.

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Encode};

use crate::command::ApiError;
use crate::security::client_quotas::{self, AlterClientQuotas};
use crate::security::delegation_tokens::{self, TokenCommand};
use crate::security::security_image::{
    ScramRecord, SecurityImage, SecurityRecord, ServerKeyRecord,
};
use dohle_base::error::ErrorCode;
use dohle_security::USER;
use dohle_security::acl::{Acl, AclFilter};
use dohle_security::delegation_token::TokenUser;
use dohle_security::scram::{MAX_ITERATIONS, MIN_ITERATIONS, ScramCredential, ScramMechanism};

/// The encoding rules of `command` apply.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum SecurityCommand {
    #[n(0)]
    CreateAcls(#[n(0)] Vec<Acl>),
    #[n(1)]
    DeleteAcls(#[n(0)] Vec<AclFilter>),
    #[n(2)]
    AlterScram(#[n(0)] Vec<ScramChange>),
    #[n(3)]
    Begin(#[n(0)] BeginSecurity),
    #[n(4)]
    AlterQuotas(#[n(0)] AlterClientQuotas),
    #[n(5)]
    Token(#[n(0)] TokenCommand),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum SecurityReply {
    /// In the order of the command.
    #[n(0)]
    CreateAcls(#[n(0)] Vec<Result<(), ApiError>>),
    /// The ACLs that each filter removed.
    #[n(1)]
    DeleteAcls(#[n(0)] Vec<Vec<Acl>>),
    /// By user.
    #[n(2)]
    AlterScram(#[n(0)] Vec<(String, Result<(), ApiError>)>),
    #[n(3)]
    Begin,
    /// In the order of the command.
    #[n(4)]
    AlterQuotas(#[n(0)] Vec<Result<(), ApiError>>),
    #[n(5)]
    Token(#[n(0)] Result<(), ApiError>),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ScramChange {
    #[n(0)]
    pub user: String,
    /// The code from the request, not yet validated.
    #[n(1)]
    pub mechanism: i8,
    /// `None` removes the credential.
    #[n(2)]
    pub credential: Option<ScramCredential>,
}

/// The initial security state of a cluster that has no key yet.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct BeginSecurity {
    #[n(0)]
    pub key: ServerKeyRecord,
    #[n(1)]
    pub users: Vec<ScramRecord>,
}

pub fn decide(
    image: &SecurityImage,
    command: &SecurityCommand,
) -> (Vec<SecurityRecord>, SecurityReply) {
    match command {
        SecurityCommand::CreateAcls(acls) => create_acls(image, acls),
        SecurityCommand::DeleteAcls(filters) => delete_acls(image, filters),
        SecurityCommand::AlterScram(changes) => alter_scram(image, changes),
        SecurityCommand::AlterQuotas(command) => {
            let (records, results) = client_quotas::alter(image, command);
            (records, SecurityReply::AlterQuotas(results))
        }
        SecurityCommand::Token(command) => match delegation_tokens::decide(image, command) {
            Ok(records) => (records, SecurityReply::Token(Ok(()))),
            Err(error) => (Vec::new(), SecurityReply::Token(Err(error))),
        },
        SecurityCommand::Begin(begin) => {
            let mut records = Vec::new();
            if image.server_key().is_none() {
                records.push(SecurityRecord::ServerKey(begin.key.clone()));
                records.extend(begin.users.iter().cloned().map(SecurityRecord::Scram));
            }
            (records, SecurityReply::Begin)
        }
    }
}

fn create_acls(image: &SecurityImage, acls: &[Acl]) -> (Vec<SecurityRecord>, SecurityReply) {
    let mut new = BTreeSet::new();
    let results = acls.iter().map(|acl| {
        check_acl(acl)?;
        if !image.acls().contains(acl) {
            new.insert(acl.clone());
        }
        Ok(())
    });
    let results = results.collect();
    let records = new.into_iter().map(SecurityRecord::Acl).collect();
    (records, SecurityReply::CreateAcls(results))
}

fn check_acl(acl: &Acl) -> Result<(), ApiError> {
    let invalid = |reason: String| Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    if acl.name.is_empty() {
        return invalid("Resource name should not be empty".to_owned());
    }
    if !acl.principal.contains(':') {
        return invalid(format!(
            "Could not parse principal from `{}` (no colon is present separating the principal type from the principal name)",
            acl.principal
        ));
    }
    Ok(())
}

fn delete_acls(
    image: &SecurityImage,
    filters: &[AclFilter],
) -> (Vec<SecurityRecord>, SecurityReply) {
    let mut removed = BTreeSet::new();
    let matching = filters.iter().map(|filter| {
        let matching: Vec<Acl> = image.acls().matching(filter).into_iter().cloned().collect();
        removed.extend(matching.iter().cloned());
        matching
    });
    let matching = matching.collect();
    let records = removed.into_iter().map(SecurityRecord::RemoveAcl).collect();
    (records, SecurityReply::DeleteAcls(matching))
}

fn alter_scram(
    image: &SecurityImage,
    changes: &[ScramChange],
) -> (Vec<SecurityRecord>, SecurityReply) {
    let mut times: BTreeMap<&str, usize> = BTreeMap::new();
    for change in changes {
        *times.entry(&change.user).or_default() += 1;
    }
    let mut results: BTreeMap<&str, Result<(), ApiError>> = BTreeMap::new();
    let mut records = Vec::new();
    // Deletions are checked first, and the first error for each user is the one returned.
    let (removed, set): (Vec<_>, Vec<_>) = changes.iter().partition(|c| c.credential.is_none());
    for change in removed.into_iter().chain(set) {
        let user = change.user.as_str();
        let checked = check_scram(image, change).and_then(|record| {
            if times.get(user).is_some_and(|times| *times > 1) {
                return Err(ApiError::new(
                    ErrorCode::DuplicateResource,
                    "A user credential cannot be altered twice in the same request",
                ));
            }
            Ok(record)
        });
        let result = results.entry(user).or_insert(Ok(()));
        if result.is_ok() {
            *result = checked.map(|record| records.push(SecurityRecord::Scram(record)));
        }
    }
    let orphaned = tokens_of_deleted_users(image, &records);
    records.extend(orphaned);
    let results = results.into_iter();
    let results = results
        .map(|(user, result)| (user.to_owned(), result))
        .collect();
    (records, SecurityReply::AlterScram(results))
}

/// Removes the delegation tokens that a user owns or has requested, along with the user's last credential. A new password leaves them valid,
/// because it cannot be told from the same password with a new salt.
fn tokens_of_deleted_users(
    image: &SecurityImage,
    changes: &[SecurityRecord],
) -> Vec<SecurityRecord> {
    let mut deleted = BTreeSet::new();
    for change in changes {
        if let SecurityRecord::Scram(ScramRecord {
            user,
            mechanism,
            credential: None,
        }) = change
            && (ScramMechanism::ALL.iter())
                .all(|other| other == mechanism || image.scram(user, *other).is_none())
        {
            deleted.insert(user.as_str());
        }
    }
    let is_deleted = |user: &TokenUser| user.kind == USER && deleted.contains(user.name.as_str());
    let tokens = image.tokens();
    tokens
        .filter(|token| is_deleted(&token.owner) || is_deleted(&token.requester))
        .map(|token| SecurityRecord::RemoveToken(token.id.clone()))
        .collect()
}

fn check_scram(image: &SecurityImage, change: &ScramChange) -> Result<ScramRecord, ApiError> {
    let unacceptable = |reason| Err(ApiError::new(ErrorCode::UnacceptableCredential, reason));
    if change.user.is_empty() {
        return unacceptable("Username must not be empty");
    }
    let Some(mechanism) = ScramMechanism::from_code(change.mechanism) else {
        let reason = "Unknown SCRAM mechanism";
        return Err(ApiError::new(ErrorCode::UnsupportedSaslMechanism, reason));
    };
    match &change.credential {
        None if image.scram(&change.user, mechanism).is_none() => {
            let reason = "Attempt to delete a user credential that does not exist";
            return Err(ApiError::new(ErrorCode::ResourceNotFound, reason));
        }
        Some(new) if new.iterations < MIN_ITERATIONS => return unacceptable("Too few iterations"),
        Some(new) if new.iterations > MAX_ITERATIONS => return unacceptable("Too many iterations"),
        _ => {}
    }
    Ok(ScramRecord {
        user: change.user.clone(),
        mechanism,
        credential: change.credential.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, Reply};
    use crate::image::MetadataImage;
    use crate::testing::{cluster_of, run};
    use dohle_security::{Operation, ResourceType};

    fn change(image: &mut MetadataImage, command: SecurityCommand) -> SecurityReply {
        match run(image, Command::Security(command)) {
            Reply::Security(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    fn acl(topic: &str, principal: &str) -> Acl {
        Acl::allow(principal, Operation::Read, ResourceType::Topic, topic)
    }

    #[test]
    fn entries_come_and_go_and_are_in_a_snapshot() {
        let mut image = cluster_of(&[]);
        let created = vec![
            acl("a", "User:x"),
            acl("a", "User:x"),
            acl("", "User:x"),
            acl("b", "x"),
        ];
        let SecurityReply::CreateAcls(results) =
            change(&mut image, SecurityCommand::CreateAcls(created))
        else {
            panic!()
        };
        let results: Vec<bool> = results.iter().map(Result::is_ok).collect();
        assert_eq!(results, [true, true, false, false]);
        assert_eq!(image.security().acls().iter().count(), 1);
        let decoded = MetadataImage::from_snapshot(&image.to_snapshot(), image.applied()).unwrap();
        assert_eq!(decoded, image);
        let filter = AclFilter {
            name: Some("a".into()),
            ..AclFilter::ANY
        };
        let results = change(
            &mut image,
            SecurityCommand::DeleteAcls(vec![filter.clone(), filter]),
        );
        let one = vec![acl("a", "User:x")];
        assert_eq!(results, SecurityReply::DeleteAcls(vec![one.clone(), one]));
        assert_eq!(image.security().acls().iter().count(), 0);
    }

    #[test]
    fn credentials_are_checked_in_kafkas_words() {
        let mut image = cluster_of(&[]);
        let set = |user: &str, iterations| ScramChange {
            user: user.into(),
            mechanism: 1,
            credential: Some(ScramCredential {
                salt: vec![1],
                stored_key: vec![2],
                server_key: vec![3],
                iterations,
            }),
        };
        let gone = |user: &str, mechanism| ScramChange {
            user: user.into(),
            mechanism,
            credential: None,
        };
        let mut rendered = |changes| match change(&mut image, SecurityCommand::AlterScram(changes))
        {
            SecurityReply::AlterScram(results) => {
                let rendered = results.into_iter().map(|(user, result)| match result {
                    Ok(()) => format!("{user} ok"),
                    Err(error) => format!("{user} {error}"),
                });
                rendered.collect::<Vec<_>>()
            }
            other => panic!("{other:?}"),
        };
        assert_eq!(
            rendered(vec![
                set("a", 4096),
                set("b", 4095),
                set("c", 16385),
                set("", 4096),
                gone("d", 1),
                gone("e", 3)
            ]),
            [
                " UNACCEPTABLE_CREDENTIAL: Username must not be empty",
                "a ok",
                "b UNACCEPTABLE_CREDENTIAL: Too few iterations",
                "c UNACCEPTABLE_CREDENTIAL: Too many iterations",
                "d RESOURCE_NOT_FOUND: Attempt to delete a user credential that does not exist",
                "e UNSUPPORTED_SASL_MECHANISM: Unknown SCRAM mechanism",
            ]
        );
        let twice = "A user credential cannot be altered twice in the same request";
        assert_eq!(
            rendered(vec![set("a", 4096), gone("a", 1)]),
            [format!("a DUPLICATE_RESOURCE: {twice}")]
        );
        assert_eq!(rendered(vec![gone("a", 1)]), ["a ok"]);
        assert_eq!(image.security().scram_users().count(), 0);
    }

    #[test]
    fn a_cluster_begins_once() {
        let mut image = cluster_of(&[]);
        let begin = |key| {
            SecurityCommand::Begin(BeginSecurity {
                key: ServerKeyRecord { key },
                users: Vec::new(),
            })
        };
        change(&mut image, begin(vec![1]));
        change(&mut image, begin(vec![2]));
        assert_eq!(image.security().server_key(), Some(&[1][..]));
        assert!(!format!("{:?}", image.security()).contains("key: "));
    }
}
