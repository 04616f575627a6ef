//! A node's part in `cluster_options`: the record in which a broker publishes its static options, and the values that the node applies instead.

use std::borrow::Cow;

use minicbor::{Decode, Encode};
use uuid::Uuid;

use super::cluster_options::{self, dynamic};
use super::previous_release;
use crate::command::Command;
use crate::image::{BrokerRegistration, MetadataImage};
use crate::records::services::ServiceRecord;
use dohle_base::cluster_format::ClusterFormat;
use dohle_base::config::scope::{self, AUTHORIZER, RETENTION_MS, Safer, Values};
use dohle_base::config::{BrokerConfig, ConfigOverrides};
use dohle_base::types::NodeId;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct StaticOptions {
    /// A part of the incarnation id.
    #[n(0)]
    pub(super) process: u64,
    /// The scoped options that are set.
    #[n(1)]
    pub named: Values,
    #[n(2)]
    pub(super) has_backup: bool,
    /// `process.roles` is unset, and the node was a dedicated controller when it last had that option.
    #[n(3)]
    pub(crate) is_former_controller: bool,
    /// The retention lines that have no effect, because another line overrides them or has done so.
    #[n(4)]
    pub(super) overridden_lines: Vec<String>,
}

impl ServiceRecord for StaticOptions {
    const NAME: &'static str = "transient.static.options";
    type Key = NodeId;
}

impl StaticOptions {
    pub(super) fn is_of(&self, broker: &BrokerRegistration) -> bool {
        self.process == broker.incarnation.as_u64_pair().1
    }

    pub(crate) fn value(&self, option: &str) -> &str {
        scope::value_in(&self.named, option)
    }

    pub(crate) fn has_url(&self, option: &str) -> bool {
        !self.value(option).is_empty()
    }
}

/// The part of the record `node.options` that has a node's last role.
#[derive(Encode, Decode)]
pub(crate) struct LastRole {
    #[n(1)]
    is_broker: bool,
}

impl ServiceRecord for LastRole {
    const NAME: &'static str = "node.options";
    type Key = NodeId;
}

/// The static options of this process.
#[derive(Debug, Clone)]
pub struct OwnOptions {
    id: NodeId,
    own: StaticOptions,
    retention_lines: Vec<String>,
    is_broker: bool,
    is_edge: bool,
    lacks_roles: bool,
}

impl OwnOptions {
    pub fn new(config: &BrokerConfig, incarnation: Uuid) -> Self {
        let retention_lines = scope::retention_lines(config);
        let own = StaticOptions {
            process: incarnation.as_u64_pair().1,
            named: scope::named(config),
            has_backup: config.remote_log_storage_url.is_some()
                && config.remote_log_backup_interval_ms >= 0,
            is_former_controller: false,
            overridden_lines: retention_lines.iter().skip(1).cloned().collect(),
        };
        Self {
            id: NodeId(config.node_id),
            own,
            retention_lines,
            is_broker: config.process_roles != ["controller"],
            is_edge: config.observer_topics.is_some(),
            lacks_roles: config.process_roles.is_empty(),
        }
    }

    /// The options that count for the cluster. Kafka's sample file has `log.retention.hours=168`, so a lost `log.retention.ms` often uncovers
    /// that line. Such a line is no new value.
    fn counted(&self, image: &MetadataImage) -> StaticOptions {
        let mut own = self.own.clone();
        let before = image
            .static_options(self.id)
            .zip(self.retention_lines.first());
        let is_uncovered =
            before.is_some_and(|(before, line)| before.overridden_lines.contains(line));
        let applied = image.cluster_option(RETENTION_MS);
        if is_uncovered && !Safer::Higher.covers(own.value(RETENTION_MS), applied) {
            own.named.remove(RETENTION_MS);
            own.overridden_lines.clone_from(&self.retention_lines);
        }
        own
    }

    /// The commands to submit next. Repeat until there are none. `has_peers` is false for a node that no other node can join.
    ///
    /// The cluster's values are stored first, because this process replaces the published options from which they may follow.
    pub fn commands(&self, image: &MetadataImage, has_peers: bool) -> Vec<Command> {
        if let Some(command) = cluster_options::store(image) {
            return vec![command];
        }
        let stored: Option<StaticOptions> = image.service_record(&self.id).ok().flatten();
        let role: Option<LastRole> = image.service_record(&self.id).ok().flatten();
        let was_controller = role.is_some_and(|role| !role.is_broker)
            || stored.as_ref().is_some_and(|own| own.is_former_controller)
            || previous_release::is_former_controller(image, self.id);
        let own = StaticOptions {
            is_former_controller: self.lacks_roles && was_controller,
            ..self.counted(image)
        };
        let mut commands = Vec::new();
        if self.is_broker && stored.as_ref() != Some(&own) {
            commands.push(image.replace_service_record(&self.id, Some(&own)));
        }
        match image.format() {
            ClusterFormat::Previous if has_peers => {
                commands.extend(previous_release::commands(
                    image,
                    self.id,
                    &own,
                    self.is_broker,
                ));
            }
            // These records may be the only ones with the node's options, until its own record is stored.
            ClusterFormat::Current if commands.is_empty() => {
                commands.extend(previous_release::removals(image, self.id));
            }
            _ => {}
        }
        commands
    }

    /// The cluster's values that this node applies instead of its static ones. The node need not have published or registered yet.
    pub fn overrides(&self, image: &MetadataImage) -> ConfigOverrides {
        let mut cluster = Cow::Borrowed(image.cluster_options());
        let is_known = cluster.voters.contains(&self.id)
            && image.static_options(self.id).map(|own| own.process) == Some(self.own.process);
        if self.is_broker && !self.is_edge && !is_known {
            cluster = Cow::Owned(cluster.with_broker(image, self.id, &self.counted(image)));
        }
        // An edge broker's own copies may expire sooner than the cluster's replicas.
        let has_own_retention = self.is_edge && image.load(self.id).replicas == 0;
        let mut overrides = ConfigOverrides::new();
        for name in cluster.applied.keys().chain(self.own.named.keys()) {
            let Some(safer) = scope::of_cluster(name) else {
                continue;
            };
            let shared = scope::value_in(&cluster.applied, name);
            let value = match self.own.named.get(name) {
                _ if has_own_retention && name.starts_with("log.") => continue,
                // A listener keeps the value with which it was opened, so it cannot wait for the other brokers.
                Some(_) if safer == Safer::Required => continue,
                // ACLs alone turn the authorizer on only where the line is missing.
                Some(_) if name == AUTHORIZER && !cluster.stored.contains_key(name) => continue,
                Some(own) => safer.join(shared, own),
                None => shared.to_owned(),
            };
            if value != self.own.value(name) && dynamic(image, self.id, name).is_none() {
                overrides.insert(name, value.into());
            }
        }
        overrides
    }
}
