//! The reasons why a broker is suspect, in the words of the log, `dohle explain` and `dohle balance`.

use super::access::Mismatch;
use super::options::{RETENTION_BYTES, STORE};
use super::retention::Shortfall;
use dohle_base::config::UpdateMode;
use dohle_base::config::broker::spec;
use dohle_base::types::NodeId;

const STORE_SWITCH: &str = "remote.log.storage.system.enable";

/// Why the cluster moves nothing to a broker. If several apply, the first in this order counts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Objection {
    /// The broker is new, because a dedicated controller has started without `process.roles`.
    FormerController,
    /// No witness can connect to the broker's inter-broker listener. The fields are one witness's report.
    Unreachable {
        witness: NodeId,
        address: String,
        error: String,
    },
    /// The broker advertises another broker's address.
    SharedAddress {
        other: NodeId,
        listener: String,
        address: String,
    },
    /// The broker's static options would delete data that most other brokers keep.
    Deletes(Vec<Shortfall>),
    /// With its static options, the broker would reject requests that most other brokers serve.
    Rejects(Vec<Shortfall>),
    /// The broker is new, and lacks a listener that all established brokers have.
    LacksListener {
        listener: String,
        protocol: &'static str,
    },
    /// The broker is new, and would admit or deny other clients than most established brokers.
    Access(Vec<Mismatch>),
    /// With this error, the broker fails to find the tiered segments that the others find.
    Store(String),
    /// The broker is new, and does not set these options, which most established brokers set.
    LacksOptions(Vec<String>),
    /// The broker was unregistered, and has returned with one of its old log directories.
    Removed,
    /// The broker has registered without replicas, and no witness has connected to it yet.
    Unproved,
}

impl Objection {
    pub(super) fn of_options(shortfalls: Vec<Shortfall>) -> Option<Self> {
        let (deleting, rejecting): (Vec<_>, Vec<_>) =
            shortfalls.into_iter().partition(Shortfall::deletes);
        match deleting.is_empty() {
            true => (!rejecting.is_empty()).then_some(Self::Rejects(rejecting)),
            false => Some(Self::Deletes(deleting)),
        }
    }

    /// Whether the objection is about this option.
    pub fn names(&self, option: &str) -> bool {
        match self {
            Self::Deletes(all) | Self::Rejects(all) => all.iter().any(|one| one.option == option),
            Self::Access(all) => all.iter().any(|one| one.option == option),
            Self::LacksOptions(all) => all.iter().any(|one| one == option),
            _ => false,
        }
    }

    /// The metric label.
    pub fn label(&self) -> &'static str {
        match self {
            Self::Unreachable { .. } => "unreachable",
            Self::SharedAddress { .. } => "shared address",
            Self::Deletes(_) => "retention",
            Self::Rejects(_)
            | Self::LacksListener { .. }
            | Self::Access(_)
            | Self::Store(_)
            | Self::LacksOptions(_)
            | Self::FormerController => "options",
            Self::Removed => "removed",
            Self::Unproved => "unproved",
        }
    }

    /// One clause that starts with "broker N".
    pub fn cause(&self, broker: NodeId) -> String {
        match self {
            Self::Unreachable { address, .. } => {
                format!("broker {broker} is unreachable at its advertised address {address}")
            }
            Self::SharedAddress {
                other,
                listener,
                address,
            } => format!(
                "broker {broker} advertises the same address as broker {other}: {listener}://{address}"
            ),
            Self::Deletes(shortfalls) => format!(
                "broker {broker} has options that would delete data that {}: {}",
                match is_inherited(shortfalls) {
                    true => "the unregistered brokers kept",
                    false => "most other brokers keep",
                },
                settings(shortfalls, |shortfall| &shortfall.own)
            ),
            Self::Rejects(shortfalls) => format!(
                "broker {broker} has options with which it would reject requests that most other brokers serve: {}",
                settings(shortfalls, |shortfall| &shortfall.own)
            ),
            Self::LacksListener { listener, protocol } => format!(
                "broker {broker} lacks the listener {listener} with the protocol {protocol}, which the other brokers have"
            ),
            Self::Access(mismatches) => format!(
                "broker {broker} has options with which it would admit or deny other clients than most other brokers: {}",
                access_settings(mismatches, |mismatch| &mismatch.own)
            ),
            Self::Store(_) => format!(
                "broker {broker} cannot read the tiered segments that the other brokers read"
            ),
            Self::LacksOptions(names) => format!(
                "broker {broker} lacks options that most other brokers set: {}",
                names.join(", ")
            ),
            Self::FormerController => format!(
                "broker {broker} was a dedicated controller, but has started without process.roles"
            ),
            Self::Removed => format!(
                "broker {broker} was removed from the cluster, but has started again with its old log directory"
            ),
            Self::Unproved => format!("broker {broker} has not been reached by another broker yet"),
        }
    }

    pub fn evidence(&self) -> Vec<String> {
        let detail = match self {
            Self::Unreachable { witness, error, .. } => {
                Some(format!("connection from broker {witness}: {error}"))
            }
            Self::Deletes(shortfalls) => Some(format!(
                "the broker applies {} instead",
                settings(shortfalls, |shortfall| &shortfall.applied)
            )),
            Self::Store(error) => Some(error.clone()),
            _ => None,
        };
        let effect = "the cluster moves no replicas or leaderships to this broker".to_owned();
        detail.into_iter().chain([effect]).collect()
    }

    pub fn remedy(&self, broker: NodeId) -> String {
        match self {
            Self::Unreachable { .. } => format!(
                "correct advertised.listeners on broker {broker} and restart it, or repair the network between the brokers"
            ),
            Self::SharedAddress { .. } => {
                "give each broker its own address in advertised.listeners, and restart the broker that you have changed".to_owned()
            }
            Self::Deletes(shortfalls) if is_inherited(shortfalls) => format!(
                "set {} on broker {broker}, and restart it. If the change is intended, {}",
                settings(shortfalls, |shortfall| &shortfall.usual),
                match shortfalls.iter().all(is_dynamic) {
                    true => format!(
                        "confirm it with `dohle configs set broker {}`",
                        settings(shortfalls, |shortfall| &shortfall.own).replace(", ", " ")
                    ),
                    false => "make it again after that restart".to_owned(),
                }
            ),
            Self::LacksListener { listener, protocol } => format!(
                "add {listener} to listeners and advertised.listeners on broker {broker}, with the protocol {protocol}, and restart it. If no client uses that listener, remove it from the other brokers"
            ),
            Self::Access(mismatches) => format!(
                "set {} on broker {broker}, and restart it. If the change is intended, make it on half of the other brokers that have replicas",
                access_settings(mismatches, |mismatch| &mismatch.wanted)
            ),
            Self::Deletes(shortfalls) | Self::Rejects(shortfalls) => format!(
                "set {}{} on broker {broker}, and restart it. If the change is intended, {}make it on half of the other brokers that have replicas{}",
                match shortfalls.iter().any(|one| one.option == STORE && one.own.is_empty()) {
                    true => format!("{STORE_SWITCH}=true, "),
                    false => String::new(),
                },
                settings(shortfalls, |shortfall| &shortfall.usual),
                if shortfalls.iter().all(is_dynamic) { "set it as a dynamic config, or " } else { "" },
                smaller_disk(broker, shortfalls).unwrap_or_default()
            ),
            Self::Store(_) => format!(
                "check that broker {broker} has the others' remote.log.storage.url, endpoint and credentials, that it can reach the store, and that a shared directory is mounted"
            ),
            Self::LacksOptions(names) => format!(
                "set {} on broker {broker}, and restart it. If the difference is intended, run `dohle drain {broker} --cancel` instead",
                names.join(", ")
            ),
            Self::FormerController => format!(
                "set process.roles=controller on node {broker}, restart it, and run `kafka-cluster.sh unregister --id {broker}`. If it is meant to have replicas, set process.roles=broker,controller instead, and restart it"
            ),
            Self::Removed => format!(
                "stop broker {broker} and unregister it again, or run `dohle drain {broker} --cancel` to return it to service"
            ),
            Self::Unproved => "wait a few seconds".to_owned(),
        }
    }
}

fn smaller_disk(broker: NodeId, shortfalls: &[Shortfall]) -> Option<String> {
    let own = &shortfalls
        .iter()
        .find(|one| one.option == RETENTION_BYTES)?
        .own;
    Some(format!(
        ". If the broker's disk is too small for the others' limit, run `dohle configs set broker/{broker} {RETENTION_BYTES}={own}` before the disk fills"
    ))
}

fn is_dynamic(shortfall: &Shortfall) -> bool {
    spec(shortfall.option).is_some_and(|spec| spec.update != UpdateMode::ReadOnly)
}

fn is_inherited(shortfalls: &[Shortfall]) -> bool {
    shortfalls.iter().any(|shortfall| shortfall.is_inherited)
}

fn setting(option: &str, value: &str) -> String {
    match value {
        "" if option == STORE => format!("{STORE_SWITCH}=false or an empty {option}"),
        "" => format!("an empty {option}"),
        value => format!("{option}={value}"),
    }
}

fn settings(shortfalls: &[Shortfall], value: fn(&Shortfall) -> &String) -> String {
    let all = shortfalls.iter().map(|one| setting(one.option, value(one)));
    Vec::from_iter(all).join(", ")
}

fn access_settings(mismatches: &[Mismatch], value: fn(&Mismatch) -> &String) -> String {
    let all = mismatches
        .iter()
        .map(|one| setting(&one.option, value(one)));
    Vec::from_iter(all).join(", ")
}
