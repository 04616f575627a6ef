//! Decides whether peers on other machines may connect without a credential. Pure.
//!
//! A peer has full access, so such a connection must not be a way around the logins and ACLs of the Kafka listeners.

use std::sync::Arc;

use dohle_base::config::{BrokerConfig, ConfigOverrides, PlaintextPeers};
use dohle_controller::MetadataImage;
use dohle_controller::records::ConfigResourceType::Broker;
use dohle_security::authorizer::{self, Authorizer};

/// The treatment of peers on other machines, while a node requires neither the secret nor TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RemotePeers {
    Admitted,
    /// The node listens on any address, but closes their connections.
    Rejected,
    /// The node may listen only on a loopback address.
    Unreachable,
}

impl RemotePeers {
    pub(super) fn of(config: &BrokerConfig, is_loopback: impl Fn(&str) -> bool) -> Self {
        match config.ensemble_plaintext {
            PlaintextPeers::Rejected => Self::Unreachable,
            PlaintextPeers::UnlessClientsLogIn if needs_login(config, is_loopback) => {
                Self::Rejected
            }
            PlaintextPeers::UnlessClientsLogIn | PlaintextPeers::Admitted => Self::Admitted,
        }
    }
}

/// The options of a node that admits remote peers only by default, and knows of none.
#[derive(Debug, Clone)]
pub struct LoneNode(Arc<BrokerConfig>);

impl LoneNode {
    pub(super) fn of(config: &BrokerConfig, is_loopback: impl Fn(&str) -> bool) -> Option<Self> {
        let is_lone = config.ensemble_plaintext == PlaintextPeers::UnlessClientsLogIn
            && !has_remote_voters(config, is_loopback);
        is_lone.then(|| Self(Arc::new(config.clone())))
    }

    /// Whether a stored or dynamic option protects the node's clients, although its file may lack the line. The brokers of an existing cluster
    /// stay admitted, so that a change of the metadata cannot split the cluster.
    pub(super) fn rejects_remote_peers(
        &self,
        image: &MetadataImage,
        is_loopback: impl Fn(&str) -> bool,
    ) -> bool {
        let id = self.0.node_id;
        let mut stored = ConfigOverrides::new();
        for name in image.cluster_option_names() {
            stored.insert(name, image.cluster_option(name).into());
        }
        let own = image.configs(Broker, &id.to_string());
        let applied = self.0.with_stored(&stored, image.configs(Broker, ""), own);
        image.brokers().all(|broker| broker.id.0 == id) && needs_login(&applied, is_loopback)
    }
}

/// Whether the node has to reach a voter on another machine without a credential, although its own clients need one.
pub(super) fn bypasses_logins(config: &BrokerConfig, is_loopback: impl Fn(&str) -> bool) -> bool {
    config.ensemble_plaintext != PlaintextPeers::Admitted
        && needs_login(config, &is_loopback)
        && has_remote_voters(config, is_loopback)
}

fn has_remote_voters(config: &BrokerConfig, is_loopback: impl Fn(&str) -> bool) -> bool {
    let voters = config.ensemble_voters.iter();
    let others = voters.filter(|voter| voter.node != config.node_id);
    let servers = config.ensemble_bootstrap_servers.iter();
    let mut hosts = others
        .map(|voter| voter.host.as_str())
        .chain(servers.map(|server| server.host.as_str()));
    hosts.any(|host| !is_loopback(host))
}

/// Whether the options deny full access to an anonymous client on another machine.
fn needs_login(config: &BrokerConfig, is_loopback: impl Fn(&str) -> bool) -> bool {
    match authorizer::configured(config) {
        // Kafka needs this entry to run an authorizer with a PLAINTEXT controller listener.
        Authorizer::Standard { super_users, .. } if super_users.contains("User:ANONYMOUS") => false,
        Authorizer::Standard {
            allow_where_no_acl: false,
            ..
        } => true,
        Authorizer::Standard { .. } | Authorizer::AllowAll => {
            let listeners = config.listeners.iter();
            let (closed, open): (Vec<_>, Vec<_>) =
                listeners.partition(|listener| config.authenticates(&listener.name));
            !closed.is_empty() && open.iter().all(|listener| is_loopback(&listener.host))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_controller::static_options::OwnOptions;
    use dohle_controller::testing::{cluster_of, publish_options};

    const LOGIN: &str = "listeners=SASL_PLAINTEXT://:1 sasl.enabled.mechanisms=SCRAM-SHA-256";
    const ACLS: &str =
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";

    fn config(words: &str) -> BrokerConfig {
        let set = Vec::from_iter(words.split_whitespace().map(str::to_owned));
        dohle_base::config::load(None, &set).unwrap()
    }

    fn is_loopback(host: &str) -> bool {
        host == "localhost"
    }

    #[test]
    fn auto_admits_remote_peers_only_if_anonymous_clients_have_full_access() {
        use RemotePeers::{Admitted, Rejected, Unreachable};
        let beside = |host| format!("{LOGIN} listeners=SASL_PLAINTEXT://:1,PLAINTEXT://{host}:2");
        let lax = "allow.everyone.if.no.acl.found=true";
        for (words, expected) in [
            (String::new(), Admitted),
            (LOGIN.to_owned(), Rejected),
            (ACLS.to_owned(), Rejected),
            (beside("localhost"), Rejected),
            (beside(""), Admitted),
            (format!("{} {ACLS}", beside("")), Rejected),
            (format!("{LOGIN} {ACLS} {lax}"), Rejected),
            (format!("{ACLS} {lax}"), Admitted),
            (
                format!("{LOGIN} {ACLS} super.users=User:ANONYMOUS"),
                Admitted,
            ),
            (format!("{LOGIN} ensemble.plaintext=true"), Admitted),
            ("ensemble.plaintext=false".to_owned(), Unreachable),
        ] {
            let config = config(&format!("ensemble.plaintext=auto {words}"));
            assert_eq!(RemotePeers::of(&config, is_loopback), expected, "{words}");
        }
    }

    #[test]
    fn an_omitted_authorizer_does_not_open_the_port_of_a_lone_node() {
        let omitted = config("ensemble.plaintext=auto");
        let lone = LoneNode::of(&omitted, is_loopback).unwrap();
        for (brokers, expected) in [(&[(1, None)][..], true), (&[(1, None), (2, None)], false)] {
            let mut image = cluster_of(brokers);
            assert!(!lone.rejects_remote_peers(&image, is_loopback));
            for (id, _) in brokers {
                let before = config(&format!("node.id={id} {ACLS}"));
                let broker = image.brokers().find(|broker| broker.id.0 == *id);
                let own = OwnOptions::new(&before, broker.unwrap().incarnation);
                publish_options(&mut image, &own);
            }
            assert_eq!(lone.rejects_remote_peers(&image, is_loopback), expected);
        }
        for words in ["ensemble.plaintext=true", "ensemble.voters=1@a:3,2@b:3"] {
            let config = config(&format!("ensemble.plaintext=auto {words}"));
            assert!(LoneNode::of(&config, is_loopback).is_none(), "{words}");
        }
    }

    #[test]
    fn a_node_with_logins_needs_a_credential_for_remote_voters() {
        for (words, expected) in [
            ("ensemble.voters=1@a:3", false),
            ("ensemble.voters=1@localhost:3,2@localhost:4", false),
            ("ensemble.voters=1@a:3,2@b:3 ensemble.plaintext=auto", true),
            ("ensemble.voters=1@a:3,2@b:3 ensemble.plaintext=true", false),
            ("ensemble.voters=2@b:3", true),
            ("ensemble.bootstrap.servers=b:3", true),
        ] {
            let bypasses = bypasses_logins(&config(&format!("{LOGIN} {words}")), is_loopback);
            assert_eq!(bypasses, expected, "{words}");
            assert!(!bypasses_logins(&config(words), is_loopback), "{words}");
        }
    }
}
