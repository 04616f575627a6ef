//! Applies the active controller's topic policy (`topic.policy.*`) to the commands that create or change topics.
//!
//! Only the settings that a command changes are checked, so topics that predate a rule remain manageable. Cluster links and imports
//! must reproduce their source, so their commands are not checked.

use std::sync::Arc;

use crate::command::ApiError;
use crate::decide::ConfigSchema;
use crate::image::MetadataImage;
use crate::image::delta::ConfigResource;
use crate::image::topic_image::PartitionState;
use crate::records::ConfigResourceType;
use dohle_base::config::topic_policy::{EffectiveConfigs, TopicRules, Violation};
use dohle_base::config::{BrokerConfig, ConfigOverrides};
use dohle_base::error::ErrorCode;

pub struct Policy(Option<Arc<BrokerConfig>>);

impl Policy {
    pub(crate) fn of(schema: &dyn ConfigSchema) -> Self {
        Self(schema.broker_config())
    }

    pub fn unrestricted() -> Self {
        Self(None)
    }

    fn check(
        &self,
        topic: &str,
        check: impl FnOnce(TopicRules<'_>) -> Result<(), Violation>,
    ) -> Result<(), ApiError> {
        match self.0.as_deref().map(TopicRules) {
            Some(rules) if !rules.exempts(topic) => {
                check(rules).map_err(|violation| rejected(&format!("Topic '{topic}'"), &violation))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn check_new_topic(
        &self,
        topic: &str,
        partitions: usize,
        replication_factor: usize,
        overrides: &ConfigOverrides,
    ) -> Result<(), ApiError> {
        self.check(topic, |rules| {
            rules.check_name(topic)?;
            rules.check_settings(partitions, replication_factor, overrides)
        })
    }

    /// Checks a new partition count. A count that is not an increase passes this check, because it is rejected elsewhere with its own error.
    pub(crate) fn check_new_partitions(
        &self,
        image: &MetadataImage,
        topic: &str,
        count: i32,
    ) -> Result<(), ApiError> {
        let count = usize::try_from(count).unwrap_or(0);
        match image.topic(topic) {
            Some(existing) if count > existing.partition_count() => {
                self.check(topic, |rules| rules.check_partitions(count))
            }
            _ => Ok(()),
        }
    }

    /// Checks the replication factor of a reassignment. The partition's current factor is always allowed.
    ///
    /// During a reassignment, the current factor is that of the target replicas. The original factor is unknown, because the replicas of a superseded
    /// reassignment count as original ones.
    pub(crate) fn check_reassignment(
        &self,
        topic: &str,
        state: &PartitionState,
        factor: usize,
    ) -> Result<(), ApiError> {
        if factor + state.removing_replicas().len() == state.replicas.len() {
            return Ok(());
        }
        self.check(topic, |rules| rules.check_replication_factor(factor))
    }

    /// Checks the new overrides of a topic, or those of a broker, from which topics inherit their defaults.
    pub(crate) fn check_configs(
        &self,
        image: &MetadataImage,
        resource: &ConfigResource,
        after: &ConfigOverrides,
    ) -> Result<(), ApiError> {
        let config = self.0.as_deref();
        let Some(config) = config.filter(|config| TopicRules(config).limits_configs()) else {
            return Ok(());
        };
        let name = resource.name.as_str();
        let before = image.configs(resource.kind, name);
        match resource.kind {
            // A cluster link copies the source topic's configs with ordinary commands.
            ConfigResourceType::Topic if image.topic(name).is_some_and(|t| t.is_mirrored()) => {
                Ok(())
            }
            ConfigResourceType::Topic => self.check(name, |rules| {
                let before = EffectiveConfigs::new(config, before);
                rules.check_configs(Some(&before), &EffectiveConfigs::new(config, after))
            }),
            ConfigResourceType::Broker => {
                let none = ConfigOverrides::new();
                // The defaults for local retention have an effect only on tiered topics.
                let topic = match config.remote_log_storage_system_enable {
                    true => ConfigOverrides::from([("remote.storage.enable", "true")]),
                    false => ConfigOverrides::new(),
                };
                let cluster = image.configs(ConfigResourceType::Broker, "");
                let defaults = |overrides: &ConfigOverrides| {
                    let broker = match name.is_empty() {
                        true => config.with_dynamic(overrides, &none),
                        false => config.with_dynamic(cluster, overrides),
                    };
                    EffectiveConfigs::new(&broker, &topic)
                };
                TopicRules(config)
                    .check_configs(Some(&defaults(before)), &defaults(after))
                    .map_err(|violation| rejected("The new default for topics", &violation))
            }
            _ => Ok(()),
        }
    }
}

fn rejected(subject: &str, violation: &Violation) -> ApiError {
    let message = format!("{subject} violates the topic policy: {violation}.");
    ApiError::new(ErrorCode::PolicyViolation, message)
}

#[cfg(test)]
mod tests;
