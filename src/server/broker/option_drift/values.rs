//! Compares the options that protect records or restrict access: with the dynamic configs that override them, and between the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use super::comparison::{Inputs, nodes};
use super::node_options::NodeOptions;
use dohle_base::cold::CollectMap;
use dohle_base::config::{BrokerConfig, ConfigOverrides, topic};
use dohle_base::types::NodeId;
use dohle_controller::records::ConfigResourceType;
use dohle_explain::options::{Difference, Subject};

const MIN_ISR: &str = "min.insync.replicas";
const RETENTION_MS: &str = "log.retention.ms";

/// The values of an option that are safer.
#[derive(Clone, Copy)]
enum Safer {
    True,
    False,
    /// A negative value means unlimited.
    Higher,
    /// An empty value means unlimited.
    Lower,
    NotEmpty,
    /// `required`, then `requested`.
    Stricter,
}

/// The nodes whose value takes effect.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Users {
    /// The active controller, which any voter may become.
    Voters,
    Brokers,
    /// The brokers that can lead partitions.
    Leaders,
}

struct Rule(&'static str, Safer, Users);

const RULES: [Rule; 19] = {
    use Safer::{False, Higher, Lower, NotEmpty, Stricter, True};
    use Users::{Brokers, Leaders, Voters};
    [
        Rule(MIN_ISR, Higher, Leaders),
        Rule("log.durable.acks", True, Leaders),
        Rule("log.quorum.acks", False, Leaders),
        Rule("unclean.leader.election.enable", False, Voters),
        Rule("log.flush.interval.messages", Lower, Leaders),
        Rule("log.flush.interval.ms", Lower, Leaders),
        Rule(RETENTION_MS, Higher, Leaders),
        Rule("log.retention.bytes", Higher, Leaders),
        Rule("transaction.partition.verification.enable", True, Leaders),
        Rule("default.replication.factor", Higher, Voters),
        Rule("offsets.topic.replication.factor", Higher, Voters),
        Rule("transaction.state.log.replication.factor", Higher, Voters),
        Rule("transaction.state.log.min.isr", Higher, Voters),
        Rule(
            "share.coordinator.state.topic.replication.factor",
            Higher,
            Voters,
        ),
        Rule("share.coordinator.state.topic.min.isr", Higher, Voters),
        Rule("delete.topic.enable", False, Brokers),
        Rule("authorizer.class.name", NotEmpty, Brokers),
        Rule("allow.everyone.if.no.acl.found", False, Brokers),
        Rule("ssl.client.auth", Stricter, Brokers),
    ]
};

pub(super) fn has_rule(name: &str) -> bool {
    RULES.iter().any(|rule| rule.0 == name)
}

impl Safer {
    /// A safer value has a higher rank.
    fn rank(self, value: &str) -> i64 {
        let value = value.trim();
        let is = |word: &str| i64::from(value.eq_ignore_ascii_case(word));
        let number = value.parse().ok().filter(|number| *number >= 0);
        match self {
            Self::True => is("true"),
            Self::False => is("false"),
            Self::Higher => number.unwrap_or(i64::MAX),
            Self::Lower => -number.unwrap_or(i64::MAX),
            Self::NotEmpty => i64::from(!value.is_empty()),
            Self::Stricter => 2 * is("required") + is("requested"),
        }
    }
}

fn value(config: &BrokerConfig, name: &str) -> String {
    match name {
        RETENTION_MS => topic::resolve(config, &ConfigOverrides::default())
            .retention_ms
            .to_string(),
        _ => config.get(name).unwrap_or_default(),
    }
}

/// The static values that an operator has set. Overriding a default is a choice, and contradicts no option.
pub(super) fn explicit(config: &BrokerConfig) -> BTreeMap<String, String> {
    let config = config.before_changes();
    let is_set = |name: &&str| match *name {
        RETENTION_MS => [RETENTION_MS, "log.retention.minutes", "log.retention.hours"]
            .iter()
            .any(|name| config.is_set(name)),
        name => config.is_set(name),
    };
    let names = RULES.iter().map(|Rule(name, ..)| *name).filter(is_set);
    names
        .map(|name| (name.to_owned(), value(&config, name)))
        .collect_map()
}

pub(super) fn compare(inputs: &Inputs<'_>) -> Vec<Difference> {
    static DEFAULTS: LazyLock<[String; RULES.len()]> = LazyLock::new(|| {
        let config = BrokerConfig::default();
        RULES.map(|Rule(name, ..)| value(&config, name))
    });
    let mut found = Vec::new();
    for (rule, default) in RULES.iter().zip(&*DEFAULTS) {
        let is_set = |options: &NodeOptions| options.values.contains_key(rule.0);
        if inputs.nodes.values().any(is_set) {
            found.extend(overridden(inputs, rule));
            found.extend(disagreement(inputs, rule, default));
        }
    }
    found
}

/// The dynamic config that applies to a node, and its resource in the syntax of `dohle configs`.
fn dynamic<'a>(inputs: &Inputs<'a>, id: NodeId, name: &str) -> Option<(String, &'a str)> {
    let of = |broker: &str| {
        let configs = inputs.image.configs(ConfigResourceType::Broker, broker);
        configs.get(name).map(|value| value.as_str())
    };
    let own = of(&id.to_string()).map(|value| (format!("broker/{id}"), value));
    own.or_else(|| Some(("broker".to_owned(), of("")?)))
}

/// Whether the broker is already reported as suspect because of this option.
pub(super) fn is_suspect_for(inputs: &Inputs<'_>, id: NodeId, name: &str) -> bool {
    let objection = inputs.image.objection(id);
    // This option has no effect on a broker without the authorizer.
    let cause = (name == "allow.everyone.if.no.acl.found").then_some("authorizer.class.name");
    objection.is_some_and(|own| own.names(name) || cause.is_some_and(|cause| own.names(cause)))
}

fn uses(inputs: &Inputs<'_>, users: Users, id: NodeId, options: &NodeOptions) -> bool {
    match users {
        Users::Voters => inputs.voters.contains(id),
        Users::Brokers => options.is_broker,
        Users::Leaders => options.is_broker && !options.has_observer_topics,
    }
}

/// Whether a node's explicit value states an intent. An operator may expect a broker to apply an option of the controller, but not the reverse.
fn is_relevant(inputs: &Inputs<'_>, rule: &Rule, id: NodeId, options: &NodeOptions) -> bool {
    rule.2 == Users::Voters || rule.0 == MIN_ISR || uses(inputs, rule.2, id, options)
}

fn shown(value: &str) -> &str {
    if value.is_empty() { "unset" } else { value }
}

/// One difference for each dynamic config that is less safe than a static value that it overrides.
fn overridden(inputs: &Inputs<'_>, rule: &Rule) -> Vec<Difference> {
    let &Rule(name, safer, _) = rule;
    let active_brokers = inputs.image.brokers().filter(|broker| broker.is_active());
    let active_brokers = i64::try_from(active_brokers.count()).unwrap_or(i64::MAX);
    let mut by_config: BTreeMap<(String, &str), Vec<(NodeId, &str)>> = BTreeMap::new();
    for (id, options) in &inputs.nodes {
        if let Some((wanted, config)) = options.values.get(name).zip(dynamic(inputs, *id, name))
            && is_relevant(inputs, rule, *id, options)
            && safer.rank(config.1) < safer.rank(wanted)
            // With fewer brokers, the remedy would block writes.
            && (name != MIN_ISR || safer.rank(wanted) <= active_brokers)
        {
            by_config.entry(config).or_default().push((*id, wanted));
        }
    }
    let describe = |((resource, stored), set): ((String, &str), Vec<(NodeId, &str)>)| {
        let (_, wanted) = *set.iter().max_by_key(|(_, value)| safer.rank(value))?;
        let setters = set.iter().filter(|(_, value)| *value == wanted);
        let setters = nodes(setters.map(|(id, _)| id));
        let (origin, command) = match name {
            MIN_ISR => (
                "the cluster stores the option as a dynamic config when it is created, and ignores the static value from then on",
                format!("set {resource} {name}={wanted}"),
            ),
            _ => (
                "a dynamic config overrides the static value",
                format!("reset {resource} {name}"),
            ),
        };
        let scope = resource.strip_prefix("broker/");
        let scope = scope.map_or("the cluster".to_owned(), |id| format!("broker {id}"));
        Some(Difference {
            subject: Subject::Options,
            may_be_temporary: false,
            cause: format!("{name} is {stored} for {scope}, although it is configured as {wanted}"),
            evidence: vec![format!("{name}={wanted} on {setters}"), origin.to_owned()],
            next: format!(
                "run `dohle configs {command}`. If {stored} is intended, remove the static option"
            ),
        })
    };
    by_config.into_iter().filter_map(describe).collect()
}

/// Nodes that apply a less safe static value than another node has.
fn disagreement(inputs: &Inputs<'_>, rule: &Rule, default: &str) -> Option<Difference> {
    let &Rule(name, safer, users) = rule;
    let mut by_value: BTreeMap<&str, BTreeSet<NodeId>> = BTreeMap::new();
    let mut applied = Vec::new();
    for (id, options) in &inputs.nodes {
        let set = options.values.get(name).map(String::as_str);
        let is_user = uses(inputs, users, *id, options);
        let counts = is_user || set.is_some() && is_relevant(inputs, rule, *id, options);
        if counts && dynamic(inputs, *id, name).is_none() && !is_suspect_for(inputs, *id, name) {
            let value = set.unwrap_or(default);
            by_value.entry(value).or_default().insert(*id);
            applied.extend(is_user.then_some((*id, value)));
        }
    }
    let safest = *by_value.keys().max_by_key(|value| safer.rank(value))?;
    applied.retain(|(_, value)| safer.rank(value) < safer.rank(safest));
    if applied.is_empty() {
        return None;
    }
    let weaker = nodes(applied.iter().map(|(id, _)| id));
    let values = by_value.iter();
    let values = values.map(|(value, ids)| format!("{} on {}", shown(value), nodes(ids)));
    let effect = match users {
        Users::Voters => "only the active controller's value takes effect",
        Users::Brokers | Users::Leaders => "each broker applies its own value",
    };
    Some(Difference {
        subject: Subject::Options,
        may_be_temporary: true,
        cause: format!("{name} is less safe on {weaker} than on other nodes"),
        evidence: values.chain([effect.to_owned()]).collect(),
        next: format!("set {name}={safest} on {weaker}, and restart one node at a time"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_rule_names_an_option() {
        for Rule(name, ..) in RULES {
            assert!(dohle_base::config::broker::spec(name).is_some(), "{name}");
        }
    }
}
