//! Reports options that all brokers need alike. A rolling restart that omits a node leaves them different.
//!
//! They include every option of `vetting::options` for which `values.rs` has no rule.

use std::collections::{BTreeMap, BTreeSet};

use super::comparison::{Inputs, nodes};
use super::node_options::NodeOptions;
use super::values::{has_rule, is_suspect_for};
use dohle_base::config::BrokerConfig;
use dohle_base::types::NodeId;
use dohle_controller::vetting::options as vetted;
use dohle_explain::options::{Difference, Subject};

const SUPER_USERS: &str = "super.users";
const BROKER_LISTENER: &str = "inter.broker.listener.name";

/// The entries for `NodeOptions::values`, in a form that does not depend on spelling or order.
pub(super) fn published(config: &BrokerConfig) -> BTreeMap<String, String> {
    let users = config.super_users.split(';').map(str::trim);
    let users = BTreeSet::from_iter(users.filter(|user| !user.is_empty()));
    let mut listeners = config.listeners.iter().map(|listener| &listener.name);
    let listener = listeners.find(|name| config.is_for_brokers(name));
    let mut values = vetted::values(config);
    values.retain(|option, _| !has_rule(option));
    values.insert(SUPER_USERS.to_owned(), Vec::from_iter(users).join(";"));
    values.insert(
        BROKER_LISTENER.to_owned(),
        listener.cloned().unwrap_or_default(),
    );
    values
}

pub(super) fn compare(inputs: &Inputs<'_>) -> Vec<Difference> {
    let names = inputs.nodes.values().flat_map(|own| own.values.keys());
    let mut names = BTreeSet::from_iter(names.map(String::as_str));
    names.retain(|name| *name == BROKER_LISTENER || vetted::is_compared(name) && !has_rule(name));
    let all = names.into_iter();
    all.filter_map(|name| difference(inputs, name)).collect()
}

/// Whether the node's static value is in effect, and is not reported elsewhere.
fn counts(inputs: &Inputs<'_>, option: &str, id: NodeId, own: &NodeOptions) -> bool {
    own.is_broker
        && (!own.has_observer_topics || [SUPER_USERS, BROKER_LISTENER].contains(&option))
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
