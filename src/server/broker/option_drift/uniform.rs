//! Reports options that all brokers need alike, and of which no value is the safer one. A rolling restart that omits a node leaves them different.

use std::collections::{BTreeMap, BTreeSet};

use super::comparison::{Inputs, nodes};
use dohle_base::config::BrokerConfig;
use dohle_base::types::NodeId;
use dohle_explain::options::{Difference, Subject};

const SUPER_USERS: &str = "super.users";
const BROKER_LISTENER: &str = "inter.broker.listener.name";

/// The entries for `NodeOptions::values`, in a form that does not depend on spelling or order.
pub(super) fn published(config: &BrokerConfig) -> [(String, String); 2] {
    let users = config.super_users.split(';').map(str::trim);
    let users = BTreeSet::from_iter(users.filter(|user| !user.is_empty()));
    let mut listeners = config.listeners.iter().map(|listener| &listener.name);
    let listener = listeners.find(|name| config.is_for_brokers(name));
    [
        (SUPER_USERS, Vec::from_iter(users).join(";")),
        (BROKER_LISTENER, listener.cloned().unwrap_or_default()),
    ]
    .map(|(option, value)| (option.to_owned(), value))
}

pub(super) fn compare<'a>(inputs: &'a Inputs<'_>) -> impl Iterator<Item = Difference> + 'a {
    [SUPER_USERS, BROKER_LISTENER]
        .into_iter()
        .filter_map(|option| difference(inputs, option))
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
