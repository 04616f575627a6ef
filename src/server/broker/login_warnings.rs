//! Warns about a new cluster whose administrator cannot log in, so that nobody could grant any access. For an existing cluster, the options do not show this.

use std::collections::BTreeSet;

use crate::access_warnings::listeners;
use crate::{declared_access, security};
use dohle_base::config::{
    AuthorizerClass, BrokerConfig, ClientAuth, LoginModule, Password, SecurityProtocol,
};
use dohle_security::first_users;
use dohle_security::scram::ScramMechanism;

const ANONYMOUS: &str = "ANONYMOUS";

pub fn login_warning(config: &BrokerConfig) -> Option<String> {
    let denies_by_default = config.authorizer_class_name != AuthorizerClass::None
        && !config.allow_everyone_if_no_acl_found;
    if !denies_by_default
        || config.listeners.is_empty()
        || declared_access::declares_acls(config)
        || !security::is_new(config)
    {
        return None;
    }
    let mut super_users = config
        .super_users
        .split(';')
        .map(str::trim)
        .filter(|user| !user.is_empty())
        .peekable();
    if super_users.peek().is_none() {
        return Some("super.users: a new cluster has no ACLs, so the authorizer denies every request, and nobody can create an ACL: name an administrator in this option".to_owned());
    }
    let mut users = BTreeSet::new();
    for (listener, protocol) in listeners(config) {
        users.extend(users_of(config, listener, protocol)?);
    }
    let can_log_in = |name: &str| {
        name.strip_prefix("User:")
            .is_some_and(|name| users.contains(name))
    };
    // `access_warnings` reports a cluster without any user.
    if users.is_empty() || super_users.any(can_log_in) {
        return None;
    }
    let remedy = match users.iter().all(|user| user == ANONYMOUS) {
        true => "add a listener that requires a login",
        false => {
            "add one of them to scram.first.users or to the users of PLAIN, or name an existing user"
        }
    };
    Some(format!(
        "super.users: none of these users can log in, so nobody can create an ACL in a new cluster: {remedy}"
    ))
}

/// The users who can log in to a listener of a new cluster. `None` if the options do not show them, as with certificates, tokens and Kerberos.
fn users_of(
    config: &BrokerConfig,
    listener: &str,
    protocol: SecurityProtocol,
) -> Option<Vec<String>> {
    let options = config.for_listener(listener, None);
    if !protocol.has_sasl() {
        let has_certificates = protocol.has_tls() && options.ssl_client_auth != ClientAuth::None;
        return (!has_certificates).then(|| vec![ANONYMOUS.to_owned()]);
    }
    let mut users = Vec::new();
    for mechanism in &options.sasl_enabled_mechanisms {
        if let Some(scram) = ScramMechanism::named(mechanism) {
            let first = config.scram_first_users.as_ref().map_or("", Password::text);
            let first = first_users::parse(first, Vec::new).ok()?.into_iter();
            users.extend(
                first
                    .filter(|user| user.mechanism == scram)
                    .map(|user| user.name),
            );
            users.extend(declared_access::declared_users(config));
        } else if mechanism == "PLAIN" {
            let jaas = config
                .for_listener(listener, Some(mechanism))
                .sasl_jaas_config?;
            let entries = LoginModule::parse(jaas.text()).ok()?.options.into_iter();
            users.extend(
                entries.filter_map(|(name, _)| Some(name.strip_prefix("user_")?.to_owned())),
            );
        } else {
            return None;
        }
    }
    Some(users)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_cluster_needs_a_super_user_who_can_log_in() {
        const PLAIN: &str = "listener.name.sasl_plaintext.plain.sasl.jaas.config=\
            org.apache.kafka.common.security.plain.PlainLoginModule required user_bob=\"hush\";";
        let dir = tempfile::tempdir().unwrap();
        let (plain, both) = (
            "sasl.enabled.mechanisms=PLAIN",
            "listeners=SASL_PLAINTEXT://:1,PLAINTEXT://:2",
        );
        for (options, warns) in [
            (&[][..], true),
            (&["super.users="], true),
            (&["super.users=", "declared.acls=none"], true),
            (
                &["super.users=", "declared.acls=allow User:ann all cluster"],
                false,
            ),
            (&["super.users=User:admin;User:ann"], false),
            (&["allow.everyone.if.no.acl.found=true"], false),
            (&["declared.users=bob=hush"], true),
            (&["declared.users=admin=hush"], false),
            (&[plain, PLAIN, "super.users=User:ann"], true),
            (&[plain, PLAIN, "super.users=User:bob"], false),
            (&["listeners=PLAINTEXT://:1"], true),
            (&[both], true),
            (&[both, "super.users=User:ANONYMOUS"], false),
            (&["listeners=SSL://:1", "ssl.client.auth=required"], false),
            (
                &["sasl.enabled.mechanisms=SCRAM-SHA-256,OAUTHBEARER"],
                false,
            ),
        ] {
            let common = [
                &format!("log.dirs={}", dir.path().display()),
                "listeners=SASL_PLAINTEXT://:1",
                "sasl.enabled.mechanisms=SCRAM-SHA-256",
                "scram.first.users=SCRAM-SHA-256=[name=ann,password=hush]",
                "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
                "super.users=User:admin",
            ];
            let set: Vec<String> = common
                .iter()
                .chain(options)
                .map(|&option| option.to_owned())
                .collect();
            let config = dohle_base::config::load(None, &set).unwrap();
            assert_eq!(login_warning(&config).is_some(), warns, "{options:?}");
        }
    }
}
