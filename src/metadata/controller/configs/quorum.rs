//! The options that contradict `quorum.acks`. Only a change that introduces a contradiction is rejected, so that a topic's other configs can still be
//! changed after a restore or an edit of the brokers' files. Leaders check the same conditions, and then wait for all in-sync replicas.

use crate::cluster::releases::ReleaseObstacle;
use crate::command::ApiError;
use crate::decide::ConfigSchema;
use crate::image::MetadataImage;
use crate::image::delta::ConfigResource;
use crate::records::ConfigResourceType::{Broker, Topic};
use dohle_base::config::quorum_options::{LOG_QUORUM_ACKS, QUORUM_ACKS, own_value};
use dohle_base::config::{BrokerConfig, ConfigOverrides, topic};
use dohle_base::error::ErrorCode;
use dohle_base::types::PartitionId;

/// Why a topic with these overrides cannot have quorum acknowledgments.
pub fn contradiction(broker: &BrokerConfig, overrides: &ConfigOverrides) -> Option<&'static str> {
    let config = topic::resolve(broker, overrides);
    if !config.durable_acks {
        return Some("durable.acks is false");
    }
    if config.unclean_leader_election_enable {
        return Some("unclean.leader.election.enable is true");
    }
    (config.min_insync_replicas < 2).then_some("min.insync.replicas is below 2")
}

/// Whether a topic, a dynamic broker config or this node's file enables quorum acknowledgments.
pub fn is_enabled_anywhere(image: &MetadataImage, own: &BrokerConfig) -> bool {
    let (cluster, node) = (
        image.configs(Broker, ""),
        image.configs(Broker, &own.node_id.to_string()),
    );
    own.with_dynamic(cluster, node).log_quorum_acks
        || image
            .configs_of_kind(Broker)
            .any(|configs| is_true(configs, LOG_QUORUM_ACKS))
        || image
            .configs_of_kind(Topic)
            .any(|configs| is_true(configs, QUORUM_ACKS))
}

fn is_true(configs: &ConfigOverrides, option: &str) -> bool {
    configs
        .get(option)
        .is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}

/// Rejects the options while a node runs an older release. A broker also calls this, because an older controller accepts any broker option.
pub fn check_releases(
    image: &MetadataImage,
    resource: &ConfigResource,
    after: &ConfigOverrides,
    controller: Option<ReleaseObstacle>,
) -> Result<(), ApiError> {
    let option = match resource.kind {
        Topic if after.contains_key(QUORUM_ACKS) => QUORUM_ACKS,
        Broker if is_true(after, LOG_QUORUM_ACKS) => LOG_QUORUM_ACKS,
        _ => return Ok(()),
    };
    if image.configs(resource.kind, &resource.name).get(option) == after.get(option) {
        return Ok(());
    }
    let reason = match (image.too_old_for_quorum_acks(), controller) {
        (Some(node), _) => format!(
            "node {node} runs an older release that does not support it. Upgrade or unregister that node first"
        ),
        (None, Some(obstacle)) if is_true(after, option) => {
            format!("{obstacle}. Start that node with this release, or remove it from the cluster")
        }
        _ => return Ok(()),
    };
    Err(ApiError::new(
        ErrorCode::InvalidConfig,
        format!("{option} cannot be set, because {reason}."),
    ))
}

/// `after` has all overrides that the topic, the broker or the cluster would have.
pub(crate) fn check(
    image: &MetadataImage,
    resource: &ConfigResource,
    after: &ConfigOverrides,
    schema: &dyn ConfigSchema,
) -> Result<(), ApiError> {
    check_releases(image, resource, after, schema.release_obstacle())?;
    let (cluster, none) = (image.configs(Broker, ""), ConfigOverrides::new());
    let before = image.configs(resource.kind, &resource.name);
    let defaults = |cluster, node| {
        schema
            .broker_config()
            .unwrap_or_default()
            .with_dynamic(cluster, node)
    };
    match resource.kind {
        Topic if own_value(after) == Some(true) => {
            let first = image.partition(&resource.name, PartitionId(0));
            if own_value(before) != Some(true) && first.is_some_and(|state| state.is_mirrored()) {
                return Err(ApiError::new(
                    ErrorCode::InvalidConfig,
                    format!(
                        "Topic {} cannot have {QUORUM_ACKS}=true while a cluster link mirrors it. Promote the topic first.",
                        resource.name
                    ),
                ));
            }
            let broker = defaults(cluster, &none);
            check_topic(&resource.name, (&broker, before), (&broker, after))
        }
        Broker => {
            let (old, new) = match resource.name.is_empty() {
                true => (defaults(before, &none), defaults(after, &none)),
                false => (defaults(cluster, before), defaults(cluster, after)),
            };
            if (old.log_durable_acks, old.min_insync_replicas)
                == (new.log_durable_acks, new.min_insync_replicas)
                && old.unclean_leader_election_enable == new.unclean_leader_election_enable
            {
                return Ok(());
            }
            image.topics().try_for_each(|topic| {
                let own = image.configs(Topic, &topic.name);
                check_topic(&topic.name, (&old, own), (&new, own))
            })
        }
        _ => Ok(()),
    }
}

type Layers<'a> = (&'a BrokerConfig, &'a ConfigOverrides);

fn check_topic(name: &str, before: Layers<'_>, after: Layers<'_>) -> Result<(), ApiError> {
    let reason = |(broker, own): Layers<'_>| own_value(own)?.then(|| contradiction(broker, own))?;
    match reason(after) {
        Some(new) if reason(before).is_none() => Err(ApiError::new(
            ErrorCode::InvalidConfig,
            format!(
                "Topic {name} cannot have {QUORUM_ACKS}=true while {new}. Change one of these options."
            ),
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::releases;
    use crate::command::{
        AlterConfigOp, AlterResourceConfigs, Command, IncrementalAlterConfigs, OpType,
        RegisterBroker,
    };
    use crate::configs::alter_incrementally;
    use crate::configs::schema::OptionsTables;
    use crate::decide::WithObservations;
    use crate::records::ConfigResourceType;
    use crate::testing::{cluster_of, commit, make, registration, run, topic};
    use crate::topics::placement::BrokerWeights;
    use dohle_base::types::NodeId;

    /// An assignment without a value removes the option.
    fn command(kind: ConfigResourceType, name: &str, assignment: &str) -> IncrementalAlterConfigs {
        let (key, value) = assignment.split_once('=').unwrap();
        let op = AlterConfigOp {
            name: key.into(),
            op: if value.is_empty() {
                OpType::Delete
            } else {
                OpType::Set
            },
            value: Some(value.into()),
        };
        IncrementalAlterConfigs {
            resources: vec![AlterResourceConfigs {
                resource: ConfigResource::new(kind, name),
                ops: vec![op],
            }],
            validate_only: false,
        }
    }

    #[test]
    fn a_contradiction_is_rejected_whichever_option_changes() {
        let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
        make(&mut image, vec![topic("t", 1, 3)]);
        let (minimum, durable) = (Some("min.insync.replicas"), Some("durable.acks"));
        for (kind, name, assignment, named) in [
            (Topic, "t", "quorum.acks=true", minimum),
            (Broker, "", "min.insync.replicas=2", None),
            (Topic, "t", "quorum.acks=true", None),
            (Topic, "t", "durable.acks=false", durable),
            (Topic, "t", "min.insync.replicas=1", minimum),
            (Broker, "", "log.durable.acks=false", durable),
            (Broker, "2", "log.durable.acks=false", durable),
            (Broker, "", "min.insync.replicas=1", minimum),
            (Topic, "t", "min.insync.replicas=2", None),
            (Broker, "", "min.insync.replicas=1", None),
            (Topic, "t", "min.insync.replicas=", minimum),
            (Topic, "t", "quorum.acks=", None),
            (Topic, "t", "durable.acks=false", None),
        ] {
            let (records, results) =
                alter_incrementally(&image, &command(kind, name, assignment), &OptionsTables);
            match (&results[0], named) {
                (Ok(()), None) => _ = commit(&mut image, &records),
                (Err(error), Some(option)) if error.to_string().contains(option) => {}
                (result, _) => panic!("{name} {assignment}: {result:?}"),
            }
        }
    }

    #[test]
    fn an_older_node_prevents_setting_the_options_but_not_removing_them() {
        let mut image = cluster_of(&[(1, None)]);
        make(&mut image, vec![topic("t", 1, 1)]);
        let older = RegisterBroker {
            reads: Some(releases::QUORUM_ACKS - 1),
            ..registration(2, None)
        };
        run(&mut image, Command::RegisterBroker(older));
        for (kind, assignment, is_refused) in [
            (Topic, "quorum.acks=true", true),
            (Topic, "quorum.acks=false", true),
            (Topic, "quorum.acks=", false),
            (Broker, "log.quorum.acks=true", true),
            (Broker, "log.quorum.acks=false", false),
        ] {
            let name = if kind == Topic { "t" } else { "" };
            let (_, results) =
                alter_incrementally(&image, &command(kind, name, assignment), &OptionsTables);
            let names_node = results[0].as_ref().err().map(|error| {
                error
                    .to_string()
                    .contains("quorum.acks cannot be set, because node 2")
            });
            assert_eq!(names_node, is_refused.then_some(true), "{assignment}");
        }
    }

    #[test]
    fn an_older_controller_prevents_only_enabling_the_options() {
        let mut image = cluster_of(&[(1, None)]);
        make(&mut image, vec![topic("t", 1, 1)]);
        let weights = BrokerWeights::default();
        let schema = WithObservations(
            &OptionsTables,
            &weights,
            Some(ReleaseObstacle::Older(NodeId(7))),
        );
        for (kind, name, option) in [(Topic, "t", QUORUM_ACKS), (Broker, "", LOG_QUORUM_ACKS)] {
            let set = |value: bool| {
                let command = command(kind, name, &format!("{option}={value}"));
                alter_incrementally(&image, &command, &schema).1.remove(0)
            };
            let error = set(true).unwrap_err().to_string();
            assert!(error.contains("quorum.acks cannot be set, because node 7"));
            assert_eq!(set(false), Ok(()));
        }
    }

    #[test]
    fn the_option_counts_as_enabled_until_its_last_use_is_removed() {
        let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
        make(&mut image, vec![topic("t", 1, 3)]);
        for (kind, name, assignment, expected) in [
            (Broker, "", "min.insync.replicas=2", false),
            (Broker, "2", "log.quorum.acks=true", true),
            (Topic, "t", "quorum.acks=true", true),
            (Broker, "2", "log.quorum.acks=", true),
            (Topic, "t", "quorum.acks=", false),
        ] {
            let (records, _) =
                alter_incrementally(&image, &command(kind, name, assignment), &OptionsTables);
            commit(&mut image, &records);
            let is_enabled = is_enabled_anywhere(&image, &BrokerConfig::default());
            assert_eq!(is_enabled, expected, "{assignment}");
        }
    }
}
