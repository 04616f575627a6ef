//! Reports the options and log directories that a node had at an earlier start, and lacks now.
//!
//! A missing line or volume looks like a deliberate change. An omission is therefore only a notice, and changes no decision.

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Encode};

use super::comparison::nodes;
use super::node_options::NodeOptions;
use dohle_base::config::scope::{self, canonical};
use dohle_base::config::{BrokerConfig, Origin};
use dohle_base::types::{NodeId, TimestampMs, TopicId};
use dohle_explain::{Finding, listed};

const OBSERVER_TOPICS: &str = "observer.topics";
const ROLES: &str = "process.roles";
/// How long a node publishes its omissions.
const NOTICE_MS: u64 = 24 * 3_600_000;

/// What a process runs with.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Setup {
    /// The names of the static options that are set. Their values may be secret.
    #[n(0)]
    options: BTreeSet<String>,
    /// Always empty. The previous release cannot decode the record without it.
    #[n(1)]
    retention: BTreeMap<String, String>,
    /// The online log directories that have logs, by path.
    #[n(2)]
    directories: BTreeMap<String, TopicId>,
    /// Set unless the node is an edge broker.
    #[n(3)]
    may_lead: Option<bool>,
}

/// A log directory of this process.
pub(super) struct Directory {
    pub path: String,
    /// `None` if the directory is offline.
    pub id: Option<TopicId>,
    pub has_logs: bool,
}

impl Setup {
    /// The name that the configuration uses for this option.
    fn spelling(&self, name: &str) -> Option<&String> {
        let mut names = self.options.iter();
        names.find(|own| canonical(own) == canonical(name))
    }

    pub fn of(config: &BrokerConfig) -> Self {
        let origins = [Origin::File, Origin::Environment, Origin::CommandLine];
        let names = origins.into_iter().flat_map(|origin| config.set_by(origin));
        Self {
            options: names.map(str::to_owned).collect(),
            retention: BTreeMap::new(),
            directories: BTreeMap::new(),
            may_lead: config.observer_topics.is_none().then_some(true),
        }
    }

    pub fn set_directories(&mut self, all: &[Directory]) {
        let used = all.iter().filter(|dir| dir.has_logs);
        let used = used.filter_map(|dir| Some((dir.path.clone(), dir.id?)));
        self.directories = used.collect();
    }

    /// The parts that a later process lacks. A directory may have moved, and an offline one is reported as such.
    fn omitted_by(mut self, later: &Self, directories: &[Directory]) -> Option<Self> {
        self.options.retain(|name| later.spelling(name).is_none());
        self.retention.clear();
        self.directories.retain(|path, id| {
            let is_same = |dir: &Directory| dir.id.map_or(dir.path == *path, |own| own == *id);
            !directories.iter().any(is_same)
        });
        self.may_lead.take_if(|_| later.may_lead.is_some());
        (self != Self::default()).then_some(self)
    }
}

impl NodeOptions {
    /// Compares this process with the `previous` one. A restart does not end a notice, unless it restores the omitted part.
    pub(super) fn note_omissions(&mut self, previous: &Self, dirs: &[Directory], now: TimestampMs) {
        let (Some(mut before), Some(own)) = (previous.setup.clone(), &self.setup) else {
            return;
        };
        let mut previous = previous.clone();
        previous.expire_omissions(now);
        let earlier = previous.omitted.unwrap_or_default();
        // Once a volume is back, the directories of the faulty start are not missed.
        let has_returned = |id: &TopicId| dirs.iter().any(|dir| dir.id == Some(*id));
        if earlier.directories.values().any(has_returned) {
            before.directories.clear();
        }
        let is_new = before.clone().omitted_by(own, dirs).is_some();
        before.may_lead = before.may_lead.or(earlier.may_lead);
        before.options.extend(earlier.options);
        before.directories.extend(earlier.directories);
        self.omitted = before.omitted_by(own, dirs);
        let since = previous.omitted_at.filter(|_| !is_new).unwrap_or(now.0);
        self.omitted_at = self.omitted.is_some().then_some(since);
    }

    pub(super) fn expire_omissions(&mut self, now: TimestampMs) {
        if self
            .omitted_at
            .is_some_and(|at| at.abs_diff(now.0) >= NOTICE_MS)
        {
            (self.omitted, self.omitted_at) = (None, None);
        }
    }
}

/// The notices about node `id`. `all` has the records of all nodes.
pub(super) fn notices(id: NodeId, all: &BTreeMap<NodeId, NodeOptions>) -> Vec<Finding> {
    let Some(omitted) = all.get(&id).and_then(|own| own.omitted.as_ref()) else {
        return Vec::new();
    };
    let directories = omitted.directories.keys().map(|path| Finding::new(
        format!("node {id} has started without the log directory that it had at {path}"),
        vec!["its replicas are copied again from the other brokers".to_owned()],
        format!(
            "if the volume is not mounted, or is missing from log.dirs, correct that and restart node {id}. If you have replaced or remounted the disk, no action is needed. This notice ends after a day"
        ),
    ));
    let edge = omitted.may_lead.map(|_| Finding::new(
        format!("node {id} has started with {OBSERVER_TOPICS}, which it did not have before"),
        vec!["the cluster moves an edge broker's replicas to other brokers".to_owned()],
        format!(
            "unless node {id} is meant to be an edge broker, remove {OBSERVER_TOPICS}, and restart it. This notice ends after a day"
        ),
    ));
    directories
        .chain(edge)
        .chain(of_options(id, omitted, all))
        .collect()
}

/// An option that no other node sets was probably removed on purpose. The exception is a role, which one node may have alone.
/// An option that the cluster stores still applies, and `values.rs` reports it.
fn of_options(id: NodeId, omitted: &Setup, all: &BTreeMap<NodeId, NodeOptions>) -> Option<Finding> {
    let mut evidence = BTreeMap::new();
    let names = omitted.options.iter();
    for name in names.filter(|name| scope::of_cluster(canonical(name)).is_none()) {
        let sets = |own: &NodeOptions| own.setup.iter().any(|its| its.spelling(name).is_some());
        let others = Vec::from_iter(all.iter().filter(|(_, own)| sets(own)).map(|(id, _)| id));
        if !others.is_empty() {
            evidence.insert(name, format!("{name} is set on {}", nodes(others)));
        } else if [OBSERVER_TOPICS, ROLES].contains(&name.as_str()) {
            evidence.insert(
                name,
                format!("without {name}, a node is an ordinary broker"),
            );
        }
    }
    let names = Vec::from_iter(evidence.keys().map(|name| (*name).clone()));
    let drain = match names.iter().any(|name| name == ROLES) {
        true => format!(
            ". If it was a dedicated controller, first run `dohle drain {id}` if it has replicas, and `kafka-cluster unregister --id {id}` after the restart"
        ),
        false => String::new(),
    };
    (!names.is_empty()).then(|| Finding::new(
        format!(
            "node {id} has started without {}, which it had before",
            listed(&names)
        ),
        evidence.into_values().collect(),
        format!(
            "unless this is intended, restore the configuration of node {id}, and restart it{drain}. This notice ends after a day"
        ),
    ))
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use dohle_base::config::load;

    fn setup(options: &str) -> Setup {
        let options = Vec::from_iter(options.split_whitespace().map(str::to_owned));
        Setup::of(&load(None, &options).unwrap())
    }

    /// The causes after node 1 has restarted with `now`, beside nodes with the options `others`.
    fn causes(before: Setup, now: &str, dirs: &[Directory], others: &[&str]) -> Vec<String> {
        let record = |options: &str| {
            let mut record = NodeOptions::default();
            record.setup = Some(setup(options));
            record
        };
        let all = (1..).map(NodeId).zip(std::iter::once(&now).chain(others));
        let mut all = BTreeMap::from_iter(all.map(|(id, options)| (id, record(options))));
        all.get_mut(&NodeId(1)).unwrap().omitted = before.omitted_by(&setup(now), dirs);
        let notices = notices(NodeId(1), &all).into_iter();
        notices.map(|notice| notice.cause).collect()
    }

    #[test]
    fn a_missing_line_is_named_unless_the_removal_looks_complete() {
        let rack = "broker.rack=a";
        let (roles, hours) = ("process.roles=controller", "log.retention.hours=900");
        let table: [(&str, &str, &[&str], Option<&str>); 8] = [
            (rack, "", &["broker.rack=b"], Some("broker.rack")),
            (rack, "", &[""], None),
            (rack, "broker.rack=c", &[rack], None),
            ("", "", &[rack], None),
            (roles, "", &[""], Some("process.roles")),
            ("observer.topics=a", "", &[""], Some("observer.topics")),
            (rack, "", &[], None),
            (hours, "", &[hours], None),
        ];
        for (before, now, others, expected) in table {
            let expected = expected
                .map(|name| format!("node 1 has started without {name}, which it had before"));
            let found = causes(setup(before), now, &[], others);
            assert_eq!(found, Vec::from_iter(expected), "{before} => {now}");
        }
    }

    #[test]
    fn a_broker_that_has_become_an_edge_broker_is_named() {
        let edge = "observer.topics=a";
        assert_eq!(causes(setup(""), edge, &[], &[""]).len(), 1);
        assert_eq!(causes(setup(edge), edge, &[], &[""]).len(), 0);
    }

    #[test]
    fn a_notice_lasts_across_restarts_until_it_is_corrected_or_expires() {
        const HOUR: i64 = 3_600_000;
        let mut record = NodeOptions::default();
        for (hour, options, disk, expected) in [
            (0, "broker.rack=a", 1, (0, 0)),
            (1, "", 1, (1, 0)),
            (2, "", 1, (1, 0)),
            (3, "broker.rack=a", 2, (0, 1)),
            (4, "broker.rack=a", 2, (0, 1)),
            (5, "broker.rack=a", 1, (0, 0)),
            (6, "", 1, (1, 0)),
            (29, "", 1, (1, 0)),
            (30, "", 1, (0, 0)),
        ] {
            let dirs = [Directory {
                path: "/a".to_owned(),
                id: Some(TopicId(Uuid::from_u128(disk))),
                has_logs: true,
            }];
            let previous = std::mem::take(&mut record);
            record.setup = Some(setup(options));
            record.note_omissions(&previous, &dirs, TimestampMs(hour * HOUR));
            record.setup.as_mut().unwrap().set_directories(&dirs);
            let omitted = record.omitted.clone().unwrap_or_default();
            let counts = (omitted.options.len(), omitted.directories.len());
            assert_eq!(counts, expected, "hour {hour}");
        }
    }

    #[test]
    fn only_a_directory_that_had_logs_is_missed() {
        let dir = |path: &str, id: Option<u128>, has_logs| Directory {
            path: path.to_owned(),
            id: id.map(|id| TopicId(Uuid::from_u128(id))),
            has_logs,
        };
        let mut before = setup("");
        before.set_directories(&[dir("/a", Some(1), true), dir("/emptied", Some(2), false)]);
        for (case, now, is_named) in [
            ("unchanged", dir("/a", Some(1), true), false),
            ("moved", dir("/b", Some(1), true), false),
            ("offline", dir("/a", None, false), false),
            ("unmounted", dir("/a", Some(3), false), true),
            ("omitted", dir("/emptied", Some(2), false), true),
        ] {
            let found = causes(before.clone(), "", &[now], &[""]);
            assert_eq!(found.len(), usize::from(is_named), "{case}: {found:?}");
            assert!(found.iter().all(|cause| cause.ends_with(" at /a")));
        }
    }
}
