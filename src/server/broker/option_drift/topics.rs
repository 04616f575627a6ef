//! Compares the replication of existing topics with the options that applied only when the topics were created.

use super::comparison::Inputs;
use dohle_base::config::{declared_topics, topic};
use dohle_base::internal_topics;
use dohle_controller::records::ConfigResourceType;
use dohle_explain::options::{Difference, Subject};

const MIN_ISR: &str = "min.insync.replicas";

/// The replication that the options request for a topic.
struct Wanted<'a> {
    topic: &'a str,
    replicas: Option<usize>,
    min_isr: Option<i32>,
    /// Explains why the options have no effect.
    reason: &'static str,
    /// A command that corrects every topic with this reason.
    command: Option<&'static str>,
}

pub(super) fn compare(inputs: &Inputs<'_>) -> Vec<Difference> {
    let config = inputs.config;
    // Otherwise, the controller corrects the internal topics.
    let internal = internal_topics::ALL.iter().filter(|topic| {
        !config.auto_rebalance_enable
            && topic.is_managed(inputs.image.configs(ConfigResourceType::Topic, topic.name))
    });
    let internal = internal.map(|topic| {
        let layout = (topic.layout)(config);
        Wanted {
            topic: topic.name,
            replicas: usize::try_from(layout.replication_factor).ok(),
            min_isr: layout.min_isr,
            reason: "automatic rebalancing is paused or disabled, so dohle does not adjust internal topics",
            command: Some("dohle balance --resume"),
        }
    });
    let declared = declared_topics::of(config).iter().map(|topic| Wanted {
        topic: &topic.name,
        replicas: topic.replication_factor.map(usize::from),
        min_isr: topic.configs.get(MIN_ISR).and_then(|min| min.parse().ok()),
        reason: "create.topics does not change an existing topic",
        command: None,
    });
    let wanted = internal.chain(declared);
    wanted
        .filter_map(|wanted| shortfall(inputs, &wanted))
        .collect()
}

fn shortfall(inputs: &Inputs<'_>, wanted: &Wanted<'_>) -> Option<Difference> {
    let (image, name) = (inputs.image, wanted.topic);
    let states = image.topic(name)?.partitions();
    let replicas = states.map(|(_, state)| state.replicas.len()).min()?;
    let brokers = image.brokers();
    let brokers = brokers.filter(|broker| broker.is_active() && broker.takes_replicas());
    let brokers = Vec::from_iter(brokers.map(|broker| broker.id.to_string()));
    let possible = wanted.replicas.unwrap_or(0).min(brokers.len());
    let (cause, command) = if replicas < possible {
        (
            format!(
                "topic {name} has only {replicas} of {} replicas",
                wanted.replicas?
            ),
            format!(
                "dohle reassign move {name} --to {} --replicas {possible}",
                brokers.join(",")
            ),
        )
    } else {
        let usable = i32::try_from(replicas.min(brokers.len())).ok()?;
        let min_isr = wanted.min_isr?.min(usable);
        let configs = image.configs(ConfigResourceType::Topic, name);
        let stored = topic::resolve(inputs.config, configs).min_insync_replicas;
        if stored >= min_isr {
            return None;
        }
        (
            format!("topic {name} has {MIN_ISR}={stored} instead of {min_isr}"),
            format!("dohle configs set topic/{name} {MIN_ISR}={min_isr}"),
        )
    };
    let alternative = wanted.command.map(|all| format!("`{all}` or "));
    Some(Difference {
        subject: Subject::Topic(name.to_owned()),
        may_be_temporary: false,
        cause: match wanted.command {
            Some(_) => format!("internal {cause}"),
            None => cause,
        },
        evidence: vec![wanted.reason.to_owned()],
        next: format!("run {}`{command}`", alternative.unwrap_or_default()),
    })
}
