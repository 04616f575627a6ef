//! Warns about ACLs, quotas and super users that spell a certificate subject the way earlier releases did.
//!
//! Such entries, including deny ACLs, no longer match any client. At startup, each one is logged along with its current spelling.

use std::collections::BTreeMap;

use dohle_base::config::BrokerConfig;
use dohle_controller::security_image::SecurityImage;
use dohle_security::quota::EntityName;
use dohle_security::subject;

/// The maximum number of users that are listed by name. Further users are only counted.
const NAMED: usize = 50;

#[derive(Debug, PartialEq, Eq)]
struct StalePrincipal {
    user: String,
    now: String,
    /// How many ACLs, quotas and `super.users` entries name the user.
    by: BTreeMap<&'static str, usize>,
}

fn stale_principals(image: &SecurityImage, super_users: &str) -> Vec<StalePrincipal> {
    let acls = image
        .acls()
        .iter()
        .map(|acl| ("ACLs", acl.principal.as_str()));
    let super_users = super_users
        .split(';')
        .map(|user| ("super.users", user.trim()));
    let users = acls.chain(super_users).filter_map(|(what, principal)| {
        let user = principal.strip_prefix("User:")?;
        Some((what, user))
    });
    let quotas = image
        .quotas()
        .iter()
        .filter_map(|(entity, _)| match &entity.user {
            Some(EntityName::Named(user)) => Some(("quotas", &**user)),
            _ => None,
        });
    let mut found: BTreeMap<&str, BTreeMap<&'static str, usize>> = BTreeMap::new();
    for (what, user) in users.chain(quotas) {
        *found.entry(user).or_default().entry(what).or_default() += 1;
    }
    let found = found.into_iter().filter_map(|(user, by)| {
        let now = subject::respelt(user)?;
        let user = user.to_owned();
        Some(StalePrincipal { user, now, by })
    });
    found.collect()
}

pub(crate) fn warn_of_certificate_names(image: &SecurityImage, config: &BrokerConfig) {
    let found = stale_principals(image, &config.super_users);
    for StalePrincipal { user, now, by } in found.iter().take(NAMED) {
        let by: Vec<String> = by
            .iter()
            .map(|(what, count)| format!("{what}: {count}"))
            .collect();
        dohle_base::warn!(
            ?user,
            ?now,
            by = by.join(", "),
            "settings refer to a certificate user by an outdated name, and have no effect; replace the name in `user` with the name in `now`"
        );
    }
    if found.len() > NAMED {
        let unnamed = found.len() - NAMED;
        dohle_base::warn!(
            unnamed,
            "settings refer to more certificate users by outdated names; these users are not listed"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_controller::command::Command;
    use dohle_controller::security_changes::SecurityCommand;
    use dohle_controller::testing::{cluster_of, run};
    use dohle_security::acl::Acl;
    use dohle_security::{Operation, ResourceType};

    #[test]
    fn each_user_of_an_old_name_is_found_once() {
        let mut image = cluster_of(&[]);
        let acl = |principal: &str, topic: &str| {
            Acl::deny(principal, Operation::Read, ResourceType::Topic, topic)
        };
        let acls = vec![
            acl("User:CN=a,2.5.4.12=Dr", "t"),
            acl("User:CN=a,2.5.4.12=Dr", "u"),
            acl("User:CN=a,O=b", "t"),
            acl("User:*", "t"),
        ];
        run(
            &mut image,
            Command::Security(SecurityCommand::CreateAcls(acls)),
        );
        let super_users = "User:CN=a,2.5.4.12=Dr; User:CN=team#1;User:admin";
        let found = stale_principals(image.security(), super_users);
        let expected = [
            (
                "CN=a,2.5.4.12=Dr",
                "CN=a,2.5.4.12=#0c024472",
                vec![("ACLs", 2), ("super.users", 1)],
            ),
            ("CN=team#1", "CN=team\\#1", vec![("super.users", 1)]),
        ];
        let expected = expected.map(|(user, now, by)| StalePrincipal {
            user: user.to_owned(),
            now: now.to_owned(),
            by: by.into_iter().collect(),
        });
        assert_eq!(found, expected);
    }
}
