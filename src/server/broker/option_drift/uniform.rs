//! Reports what a rolling restart leaves different if it omits a node: the release, and the options that all brokers need alike.
//!
//! They include every option of `vetting::options` for which `values.rs` has no rule.

use std::collections::{BTreeMap, BTreeSet};

use super::comparison::{Inputs, nodes};
use super::node_options::NodeOptions;
use super::values::{has_rule, is_suspect_for};
use dohle_base::config::{BrokerConfig, ReplicaSelector};
use dohle_base::types::NodeId;
pub(super) use dohle_controller::vetting::earlier_releases::RELEASE;
use dohle_controller::vetting::options as vetted;
use dohle_explain::options::{Difference, Subject};

const SUPER_USERS: &str = "super.users";
const BROKER_LISTENER: &str = "inter.broker.listener.name";
const HTTP_TLS: &str = "http.tls";
const REPLICA_SELECTOR: &str = "replica.selector.class";
const UNVETTED: [&str; 3] = [BROKER_LISTENER, HTTP_TLS, REPLICA_SELECTOR];

/// The entries for `NodeOptions::values`, in a form that does not depend on spelling or order.
pub(super) fn published(config: &BrokerConfig) -> BTreeMap<String, String> {
    let users = config.super_users.split(';').map(str::trim);
    let users = BTreeSet::from_iter(users.filter(|user| !user.is_empty()));
    let mut listeners = config.listeners.iter().map(|listener| &listener.name);
    let listener = listeners.find(|name| config.is_for_brokers(name));
    let mut values = vetted::values(config);
    values.retain(|option, _| !has_rule(option));
    let selector = match config.replica_selector_class {
        ReplicaSelector::Leader => "",
        ReplicaSelector::RackAware => "RackAwareReplicaSelector",
    };
    let others = [
        (SUPER_USERS, Vec::from_iter(users).join(";")),
        (BROKER_LISTENER, listener.cloned().unwrap_or_default()),
        (HTTP_TLS, config.http_tls.to_string()),
        (REPLICA_SELECTOR, selector.to_owned()),
        (RELEASE, env!("CARGO_PKG_VERSION").to_owned()),
    ];
    values.extend(others.map(|(option, value)| (option.to_owned(), value)));
    values
}

pub(super) fn compare(inputs: &Inputs<'_>) -> Vec<Difference> {
    let names = inputs.nodes.values().flat_map(|own| own.values.keys());
    let mut names = BTreeSet::from_iter(names.map(String::as_str));
    names.retain(|name| UNVETTED.contains(name) || vetted::is_compared(name) && !has_rule(name));
    let all = names
        .into_iter()
        .filter_map(|name| difference(inputs, name));
    all.chain(mixed_releases(&inputs.nodes)).collect()
}

pub(super) fn mixed_releases(options: &BTreeMap<NodeId, NodeOptions>) -> Option<Difference> {
    let mut by_release: BTreeMap<&str, BTreeSet<NodeId>> = BTreeMap::new();
    for (id, own) in options {
        let release = own.values.get(RELEASE).map(String::as_str);
        let release = release.unwrap_or("an earlier release");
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

/// Whether the node's static value is in effect, and is not reported elsewhere.
fn counts(inputs: &Inputs<'_>, option: &str, id: NodeId, own: &NodeOptions) -> bool {
    own.is_broker
        && (!own.has_observer_topics || option == SUPER_USERS || UNVETTED.contains(&option))
        && vetted::dynamic(inputs.image, id, option).is_none()
        && !is_suspect_for(inputs, id, option)
}

fn difference(inputs: &Inputs<'_>, option: &str) -> Option<Difference> {
    let mut by_value: BTreeMap<&str, BTreeSet<NodeId>> = BTreeMap::new();
    let all = inputs.nodes.iter();
    for (id, options) in all.filter(|(id, own)| counts(inputs, option, **id, own)) {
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
