//! Reports a change of the peer secret or of peer TLS that has not reached its last step on all nodes.
//!
//! Nodes publish nothing that is derived from a secret, because it would let a reader test guesses. The first two steps of a change of the secret
//! therefore look the same.

use std::collections::{BTreeMap, BTreeSet};

use super::comparison::{Inputs, nodes};
use dohle_base::config::BrokerConfig;
use dohle_base::types::NodeId;
use dohle_explain::options::{Difference, Subject};
use dohle_metadata_driver::zab_link::credentials::{
    ALTERNATE, Credentials, SECRET_MODE, Stage, TLS_MODE,
};

const SET: &str = "set";

/// The entries for `NodeOptions::values`.
pub(super) fn published(config: &BrokerConfig) -> [(String, String); 3] {
    let own = Credentials::of(config);
    let values = [
        (SECRET_MODE, own.secret.name()),
        (ALTERNATE, if own.has_alternate { SET } else { "unset" }),
        (TLS_MODE, own.tls.name()),
    ];
    values.map(|(option, value)| (option.to_owned(), value.to_owned()))
}

pub(super) fn compare(inputs: &Inputs<'_>) -> impl Iterator<Item = Difference> {
    let found = [
        optional(inputs, SECRET_MODE, "the secret"),
        alternate(inputs),
        optional(inputs, TLS_MODE, "TLS"),
    ];
    found.into_iter().flatten()
}

fn nodes_with(inputs: &Inputs<'_>, option: &str, value: &str) -> BTreeSet<NodeId> {
    let all = inputs.nodes.iter();
    all.filter(|(_, options)| options.values.get(option).is_some_and(|own| own == value))
        .map(|(id, _)| *id)
        .collect()
}

fn optional(inputs: &Inputs<'_>, option: &str, credential: &str) -> Option<Difference> {
    let mut by_stage =
        BTreeMap::from(Stage::ALL.map(|stage| (stage, nodes_with(inputs, option, stage.name()))));
    by_stage.retain(|_, ids| !ids.is_empty());
    if !by_stage.keys().any(|stage| stage.is_transitional()) {
        return None;
    }
    // Only the nodes at the earliest stage can advance without losing a peer.
    let (earliest, behind) = by_stage.first_key_value()?;
    let next = Stage::ALL.into_iter().find(|stage| stage > earliest)?;
    let with = match earliest {
        Stage::Off => format!("configure {credential} with"),
        _ => "set".to_owned(),
    };
    let evidence = by_stage.iter().map(|(stage, ids)| match stage {
        Stage::Off => format!("{credential} is not configured on {}", nodes(ids)),
        stage => format!("{option}={} on {}", stage.name(), nodes(ids)),
    });
    Some(Difference {
        subject: Subject::Options,
        may_be_temporary: true,
        cause: format!("peer connections without {credential} are still accepted"),
        evidence: evidence.collect(),
        next: format!(
            "to finish turning {credential} on, {with} {option}={} on {}, and restart one node at a time",
            next.name(),
            nodes(behind)
        ),
    })
}

fn alternate(inputs: &Inputs<'_>) -> Option<Difference> {
    let ids = nodes_with(inputs, ALTERNATE, SET);
    (!ids.is_empty()).then(|| Difference {
        subject: Subject::Options,
        may_be_temporary: true,
        cause: "peer connections with a second secret are still accepted".to_owned(),
        evidence: vec![format!("{ALTERNATE} is set on {}", nodes(&ids))],
        next: format!(
            "finish changing the secret, with one rolling restart for each step: set {ALTERNATE} to the new secret, swap the two secrets, and \
             remove {ALTERNATE}"
        ),
    })
}
