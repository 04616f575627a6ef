//! Compares each scoped option with the dynamic config that overrides it, with the cluster's stored value, and between the nodes.

use std::collections::{BTreeMap, BTreeSet};

use super::comparison::{Inputs, nodes};
use super::node_options::NodeOptions;
use dohle_base::config::scope::{self, ALLOW_EVERYONE, AUTHORIZER, Safer, Scope};
use dohle_base::config::{LISTENER_PREFIX, UpdateMode};
use dohle_base::types::NodeId;
use dohle_controller::cluster_options::dynamic;
use dohle_controller::records::ConfigResourceType;
use dohle_explain::options::{Difference, Subject};

/// A resource, an option, and its value there.
type DynamicConfig<'a> = (String, &'a str, &'a str);

const MIN_ISR: &str = "min.insync.replicas";

/// A running node to which an option matters.
struct Setting<'a> {
    id: NodeId,
    /// `None` if the line is missing.
    named: Option<&'a str>,
    /// False if the node only states an intent, as a broker does with an option of the controller.
    is_applied: bool,
}

pub(super) fn compare(inputs: &Inputs<'_>) -> Vec<Difference> {
    let named = inputs.nodes.values().flat_map(|own| &own.named);
    let mut names = BTreeSet::from_iter(named.flat_map(|own| own.keys().map(String::as_str)));
    names.extend(inputs.image.cluster_option_names());
    let mut found = Vec::new();
    for name in names {
        let Some(safer) = scope::of(name).safer() else {
            continue;
        };
        let all = inputs.nodes.iter();
        let all = all.filter_map(|(id, own)| setting(inputs, name, *id, own));
        let (dynamic, fixed): (Vec<_>, Vec<_>) =
            all.partition(|own| dynamic(inputs.image, own.id, name).is_some());
        found.extend(overridden(inputs, name, safer, &dynamic));
        found.extend(match scope::of_cluster(name) {
            Some(_) => not_the_clusters(inputs, name, &fixed),
            None => disagreement(inputs, name, safer, &fixed),
        });
    }
    found
}

fn setting<'a>(
    inputs: &Inputs<'_>,
    name: &str,
    id: NodeId,
    own: &'a NodeOptions,
) -> Option<Setting<'a>> {
    let named = own.named.as_ref()?.get(name).map(String::as_str);
    let may_lead = own.is_broker && !own.has_observer_topics;
    let (is_applied, states_intent) = match scope::of(name) {
        Scope::Node => return None,
        Scope::Controller(_) => (
            inputs.voters.contains(id) || name == MIN_ISR && may_lead,
            true,
        ),
        // An edge broker has limits of its own, but the same users.
        Scope::Uniform(_) => (may_lead || own.is_broker && name == "super.users", false),
        Scope::Cluster(_) => (may_lead, !name.starts_with("log.")),
    };
    let counts = is_applied || states_intent && named.is_some();
    (counts && has_listener(inputs, id, name)).then_some(Setting {
        id,
        named,
        is_applied,
    })
}

/// False if the option belongs to a listener that the node lacks.
fn has_listener(inputs: &Inputs<'_>, id: NodeId, name: &str) -> bool {
    let rest = name.strip_prefix(LISTENER_PREFIX);
    let Some((listener, _)) = rest.and_then(|rest| rest.split_once('.')) else {
        return true;
    };
    let broker = inputs.image.broker(id).into_iter();
    let mut endpoints = broker.flat_map(|broker| &broker.endpoints);
    endpoints.any(|endpoint| endpoint.name.eq_ignore_ascii_case(listener))
}

fn shown(value: &str) -> &str {
    if value.is_empty() { "empty" } else { value }
}

/// One line for each value in the nodes' options.
fn evidence<'a>(all: impl Iterator<Item = (NodeId, Option<&'a str>)>) -> Vec<String> {
    let mut by_value: BTreeMap<&str, BTreeSet<NodeId>> = BTreeMap::new();
    for (id, named) in all {
        let value = named.map_or("unset", shown);
        by_value.entry(value).or_default().insert(id);
    }
    let lines = by_value.iter();
    lines
        .map(|(value, ids)| format!("{value} on {}", nodes(ids)))
        .collect()
}

/// One difference for each dynamic config that is less safe than a static value that it overrides. Overriding a default contradicts no option.
fn overridden(
    inputs: &Inputs<'_>,
    name: &str,
    safer: Safer,
    all: &[Setting<'_>],
) -> Vec<Difference> {
    let (image, option) = (inputs.image, scope::unprefixed(name));
    let active_brokers = image.brokers().filter(|broker| broker.is_active()).count();
    let mut by_config: BTreeMap<DynamicConfig<'_>, Vec<(NodeId, &str)>> = BTreeMap::new();
    for own in all {
        if let Some((wanted, stored)) = own.named.zip(dynamic(image, own.id, name))
            && safer.covers(wanted, stored)
            && !safer.covers(stored, wanted)
            // With fewer brokers, the remedy would block writes.
            && (name != MIN_ISR || wanted.parse().is_ok_and(|min: usize| min <= active_brokers))
        {
            let configs = image.configs(ConfigResourceType::Broker, &own.id.to_string());
            let key = [name, option]
                .into_iter()
                .find(|key| configs.contains_key(key));
            let resource = key.map_or("broker".to_owned(), |_| format!("broker/{}", own.id));
            let set = by_config.entry((resource, key.unwrap_or(name), stored));
            set.or_default().push((own.id, wanted));
        }
    }
    let describe = |((resource, name, stored), set): (DynamicConfig<'_>, Vec<(NodeId, &str)>)| {
        let wanted = safest(safer, set.iter().map(|(_, value)| *value))?;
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

/// The value that is at least as safe as all others, if there is one.
fn safest<'a>(safer: Safer, all: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let all = Vec::from_iter(all);
    let mut candidates = all.iter().copied();
    candidates.find(|value| all.iter().all(|other| safer.covers(value, other)))
}

/// Nodes whose options do not have the value that the cluster applies.
fn not_the_clusters(inputs: &Inputs<'_>, name: &str, all: &[Setting<'_>]) -> Option<Difference> {
    let (image, default) = (inputs.image, scope::default(name));
    let applied = image.cluster_option(name);
    let deviating = all
        .iter()
        .filter(|own| own.named.unwrap_or(default) != applied);
    let deviating = Vec::from_iter(deviating.map(|own| own.id));
    if deviating.is_empty() || name == ALLOW_EVERYONE && image.cluster_option(AUTHORIZER).is_empty()
    {
        return None;
    }
    let mut files = BTreeMap::from_iter(all.iter().map(|own| (own.id, own.named)));
    let mut down = Vec::new();
    for broker in image.brokers().filter(|broker| !broker.observes) {
        let named = image
            .static_options(broker.id)
            .and_then(|own| own.named.get(name));
        files.entry(broker.id).or_insert(named.map(String::as_str));
        down.extend((!inputs.running.contains(&broker.id)).then_some(broker.id));
    }
    let is_uniform = BTreeSet::from_iter(files.values()).len() == 1;
    let mut evidence = evidence(files.into_iter());
    evidence.push(match name {
        AUTHORIZER if image.has_acls() => "a cluster that has ACLs enforces them, unless the option is explicitly empty",
        _ => "the cluster stores the option. A missing line does not change it, and a less safe value needs all registered brokers",
    }.to_owned());
    if !down.is_empty() {
        evidence.push(format!(
            "the options of {} count until a restart or an unregistration",
            nodes(&down)
        ));
    }
    let spec = dohle_base::config::broker::spec(name);
    let command = match spec.is_some_and(|spec| spec.update == UpdateMode::ClusterWide) {
        true => format!(", or run `dohle configs set broker {name}=VALUE`"),
        false => String::new(),
    };
    let deviating = nodes(&deviating);
    Some(Difference {
        subject: Subject::Options,
        may_be_temporary: !is_uniform,
        cause: format!(
            "{name} is {} for the cluster, but not in the options of {deviating}",
            shown(applied)
        ),
        evidence,
        next: format!(
            "to keep the value, set {name}={applied} on {deviating}. To change it, set the same new value on all brokers, and restart one at a time{command}"
        ),
    })
}

/// Nodes that apply another static value than the others, or a less safe one if the values have an order.
fn disagreement(
    inputs: &Inputs<'_>,
    name: &str,
    safer: Safer,
    all: &[Setting<'_>],
) -> Option<Difference> {
    // A suspect broker is reported as such.
    let is_suspect = |id| {
        inputs
            .image
            .objection(id)
            .is_some_and(|own| own.names(scope::unprefixed(name)))
    };
    let all = Vec::from_iter(all.iter().filter(|own| !is_suspect(own.id)));
    let values = all
        .iter()
        .map(|own| own.named.unwrap_or(scope::default(name)));
    let wanted = safest(safer, values.clone());
    let weaker = all.iter().zip(values);
    let weaker = weaker.filter(|(own, value)| {
        own.is_applied && wanted.is_none_or(|wanted| !safer.covers(value, wanted))
    });
    let weaker = Vec::from_iter(weaker.map(|(own, _)| own.id));
    let (cause, next) = match wanted {
        _ if weaker.is_empty() => return None,
        Some(wanted) => (
            format!(
                "{name} is less safe on {} than on other nodes",
                nodes(&weaker)
            ),
            format!("set {name}={wanted} on {}", nodes(&weaker)),
        ),
        None => (
            format!("{name} differs between the brokers"),
            format!("set the same {name} on all brokers"),
        ),
    };
    let mut evidence = evidence(all.iter().map(|own| (own.id, own.named)));
    evidence.push(match scope::of(name) {
        Scope::Controller(_) => "only the active controller's value takes effect".to_owned(),
        _ => "each broker applies its own value".to_owned(),
    });
    Some(Difference {
        subject: Subject::Options,
        may_be_temporary: true,
        cause,
        evidence,
        next: format!("{next}, and restart one node at a time"),
    })
}
