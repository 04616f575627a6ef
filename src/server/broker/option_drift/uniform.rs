//! Reports what a rolling restart leaves different if it omits a node: the release, and the options that all brokers need alike and of which no
//! value is the safer one.

use std::collections::{BTreeMap, BTreeSet};

use super::comparison::{Inputs, nodes};
use super::node_options::NodeOptions;
use dohle_base::config::{BrokerConfig, ReplicaSelector};
use dohle_base::types::NodeId;
use dohle_explain::options::{Difference, Subject};

const SUPER_USERS: &str = "super.users";
const BROKER_LISTENER: &str = "inter.broker.listener.name";
const HTTP_TLS: &str = "http.tls";
const REPLICA_SELECTOR: &str = "replica.selector.class";
/// Not an option.
pub(super) const RELEASE: &str = "release";

/// The entries for `NodeOptions::values`, in a form that does not depend on spelling or order.
pub(super) fn published(config: &BrokerConfig) -> [(String, String); 5] {
    let users = config.super_users.split(';').map(str::trim);
    let users = BTreeSet::from_iter(users.filter(|user| !user.is_empty()));
    let mut listeners = config.listeners.iter().map(|listener| &listener.name);
    let listener = listeners.find(|name| config.is_for_brokers(name));
    let selector = match config.replica_selector_class {
        ReplicaSelector::Leader => "",
        ReplicaSelector::RackAware => "RackAwareReplicaSelector",
    };
    [
        (SUPER_USERS, Vec::from_iter(users).join(";")),
        (BROKER_LISTENER, listener.cloned().unwrap_or_default()),
        (HTTP_TLS, config.http_tls.to_string()),
        (REPLICA_SELECTOR, selector.to_owned()),
        (RELEASE, env!("CARGO_PKG_VERSION").to_owned()),
    ]
    .map(|(option, value)| (option.to_owned(), value))
}

pub(super) fn compare<'a>(inputs: &'a Inputs<'_>) -> impl Iterator<Item = Difference> + 'a {
    [SUPER_USERS, BROKER_LISTENER, HTTP_TLS, REPLICA_SELECTOR]
        .into_iter()
        .filter_map(|option| difference(inputs, option))
        .chain(mixed_releases(&inputs.nodes))
}

pub(super) fn mixed_releases(options: &BTreeMap<NodeId, NodeOptions>) -> Option<Difference> {
    let mut by_release: BTreeMap<&str, BTreeSet<NodeId>> = BTreeMap::new();
    for (id, own) in options {
        let release = own.values.get(RELEASE).map(String::as_str);
        let release = release.unwrap_or("a release before 0.6.0");
        by_release.entry(release).or_default().insert(*id);
    }
    let evidence = by_release
        .iter()
        .map(|(release, ids)| format!("{release} on {}", nodes(ids)));
    (by_release.len() > 1).then(|| Difference {
        subject: Subject::Options,
        may_be_temporary: true,
        cause: "the nodes run different releases".to_owned(),
        evidence: evidence.collect(),
        next: "finish the upgrade or the rollback, and restart one node at a time".to_owned(),
    })
}

fn difference(inputs: &Inputs<'_>, option: &str) -> Option<Difference> {
    let mut by_value: BTreeMap<&str, BTreeSet<NodeId>> = BTreeMap::new();
    for (id, options) in inputs.nodes.iter().filter(|(_, own)| own.is_broker) {
        // Nodes of older releases publish no value.
        if let Some(value) = options.values.get(option) {
            by_value.entry(value).or_default().insert(*id);
        }
    }
    let evidence = by_value.iter().map(|(value, ids)| match *value {
        "" => format!("unset on {}", nodes(ids)),
        value => format!("{value} on {}", nodes(ids)),
    });
    (by_value.len() > 1).then(|| Difference {
        subject: Subject::Options,
        may_be_temporary: true,
        cause: format!("{option} differs between the brokers"),
        evidence: evidence.collect(),
        next: format!("set the same {option} on all brokers, and restart one node at a time"),
    })
}
