//! The options that contradict `quorum.acks`. Only a change that introduces a contradiction is rejected, so that a topic's other configs can still be
//! changed after a restore or an edit of the brokers' files. Leaders check the same conditions, and then wait for all in-sync replicas.

use crate::command::ApiError;
use crate::decide::ConfigSchema;
use crate::image::MetadataImage;
use crate::image::delta::ConfigResource;
use crate::records::ConfigResourceType::{Broker, Topic};
use dohle_base::config::quorum_options::{QUORUM_ACKS, own_value};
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

/// `after` has all overrides that the topic, the broker or the cluster would have.
pub(crate) fn check(
    image: &MetadataImage,
    resource: &ConfigResource,
    after: &ConfigOverrides,
    schema: &dyn ConfigSchema,
) -> Result<(), ApiError> {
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
    use crate::command::{AlterConfigOp, AlterResourceConfigs, IncrementalAlterConfigs, OpType};
    use crate::configs::alter_incrementally;
    use crate::configs::schema::OptionsTables;
    use crate::records::ConfigResourceType;
    use crate::testing::{cluster_of, commit, make, topic};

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
}
