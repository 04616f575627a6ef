//! The parts of the metadata that a command can change, and their values as the audit log shows them.
//!
//! A subject's state must cover the whole effect of its commands, because a request that leaves the state unchanged is not recorded. A command without
//! subjects is always recorded, without old values.

use std::collections::BTreeSet;

use dohle_audit_events::changes::{Resource, State, quota_name};
use dohle_audit_events::redaction;
use dohle_base::cold::CollectMap;
use dohle_base::config::ConfigOverrides;
use dohle_base::types::PartitionId;
use dohle_controller::ConfigResource;
use dohle_controller::command::Command;
use dohle_controller::image::MetadataImage;
use dohle_controller::links::access::Grant;
use dohle_controller::links::{LinkCommand, MirrorState};
use dohle_controller::records::ConfigResourceType;
use dohle_controller::security::delegation_tokens::TokenCommand;
use dohle_controller::security::security_changes::SecurityCommand;
use dohle_security::acl::Acl;
use dohle_security::quota::{EntityName, QuotaEntity, QuotaKey};
use dohle_security::scram::ScramMechanism;

/// Permissions come first, so that an inventory that overflows the audit queue still includes them.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    Acl(Acl),
    User(String),
    Token(String),
    Quota(QuotaEntity),
    Link(String),
    Features,
    /// Of any resource but a topic.
    Configs(ConfigResource),
    Topic(String),
    Partition(String, PartitionId),
}

fn each<T>(items: &[T], subject: impl Fn(&T) -> Subject) -> Vec<Subject> {
    items.iter().map(subject).collect()
}

impl Subject {
    pub(super) fn of_command(image: &MetadataImage, command: &Command) -> Vec<Self> {
        match command {
            Command::Paid(paid) => Self::of_command(image, &paid.command),
            Command::CreateTopics(create) => {
                each(&create.topics, |topic| Self::Topic(topic.name.clone()))
            }
            Command::CreatePartitions(create) => {
                each(&create.topics, |topic| Self::Topic(topic.name.clone()))
            }
            Command::DeleteTopics(ids) => {
                let topics = ids.iter().filter_map(|id| image.topic_by_id(*id));
                topics
                    .map(|topic| Self::Topic(topic.name.to_string()))
                    .collect()
            }
            Command::ReplaceConfigs(alter) => {
                each(&alter.resources, |entry| Self::configs(&entry.resource))
            }
            Command::IncrementalAlterConfigs(alter) => {
                each(&alter.resources, |entry| Self::configs(&entry.resource))
            }
            Command::AlterReassignments(alter) => each(&alter.partitions, |entry| {
                Self::Partition(entry.topic.clone(), entry.partition)
            }),
            Command::ElectLeaders(elect) => {
                let partitions = elect.partitions.as_deref().unwrap_or_default();
                each(partitions, |(topic, index)| {
                    Self::Partition(topic.clone(), *index)
                })
            }
            Command::UpdateFeatures(_) => vec![Self::Features],
            Command::Security(command) => Self::of_security(image, command),
            Command::Link(command) => Self::of_link(command),
            _ => Vec::new(),
        }
    }

    fn of_security(image: &MetadataImage, command: &SecurityCommand) -> Vec<Self> {
        match command {
            SecurityCommand::CreateAcls(acls) => each(acls, |acl| Self::Acl(acl.clone())),
            SecurityCommand::DeleteAcls(filters) => {
                let acls = image.security().acls();
                let mut matching = BTreeSet::new();
                for filter in filters {
                    matching.extend(acls.matching(filter));
                }
                matching.into_iter().cloned().map(Self::Acl).collect()
            }
            SecurityCommand::AlterScram(changes) => {
                each(changes, |change| Self::User(change.user.clone()))
            }
            SecurityCommand::AlterQuotas(alter) => {
                each(&alter.entries, |entry| Self::quota(&entry.entity))
            }
            SecurityCommand::Token(TokenCommand::Create(token)) => {
                vec![Self::Token(token.id.clone())]
            }
            SecurityCommand::Token(TokenCommand::SetExpiry(token)) => {
                vec![Self::Token(token.id.clone())]
            }
            SecurityCommand::Token(TokenCommand::Remove(id)) => vec![Self::Token(id.clone())],
            SecurityCommand::Begin(_) => Vec::new(),
        }
    }

    fn of_link(command: &LinkCommand) -> Vec<Self> {
        match command {
            LinkCommand::Create(link) => vec![Self::Link(link.name.clone())],
            LinkCommand::Delete(name) => vec![Self::Link(name.clone())],
            LinkCommand::MirrorTopic(topic) => vec![Self::Topic(topic.name.clone())],
            LinkCommand::AddPartitions(topic) => vec![Self::Topic(topic.name.clone())],
            LinkCommand::Promoted(promoted) => vec![Self::Topic(promoted.topic.clone())],
            LinkCommand::Bring(grants) => {
                let subject = |grant: &Grant| match grant {
                    Grant::Acl(acl) => Self::Acl(acl.clone()),
                    Grant::Quota { entity, .. } => Self::quota(entity),
                };
                grants.new.iter().chain(&grants.gone).map(subject).collect()
            }
            _ => Vec::new(),
        }
    }

    pub(super) fn all(image: &MetadataImage) -> BTreeSet<Self> {
        let security = image.security();
        let mut all = security.acls().iter().cloned().map(Self::Acl).collect_set();
        all.extend(
            security
                .scram_users()
                .map(|(user, ..)| Self::User(user.to_owned())),
        );
        all.extend(security.tokens().map(|token| Self::Token(token.id.clone())));
        all.extend(
            security
                .quotas()
                .iter()
                .map(|(entity, _)| Self::Quota(entity.clone())),
        );
        all.extend(
            image
                .links()
                .links()
                .map(|link| Self::Link(link.name.clone())),
        );
        all.extend(
            image
                .configured_resources()
                .map(|resource| Self::configs(&resource)),
        );
        all.extend(
            image
                .topics()
                .map(|topic| Self::Topic(topic.name.to_string())),
        );
        all
    }

    fn configs(resource: &ConfigResource) -> Self {
        match resource.kind {
            ConfigResourceType::Topic => Self::Topic(resource.name.clone()),
            _ => Self::Configs(resource.clone()),
        }
    }

    fn quota(entity: &[(String, Option<String>)]) -> Self {
        let part = |wanted: &str| {
            let (_, name) = entity.iter().find(|(kind, _)| kind == wanted)?;
            Some(name.clone().map_or(EntityName::Default, EntityName::Named))
        };
        Self::Quota(QuotaEntity {
            user: part("user"),
            client_id: part("client-id"),
            ip: part("ip"),
        })
    }

    pub(super) fn resource(&self) -> Resource {
        match self {
            Self::Acl(acl) => ("ACL", acl.to_string()),
            Self::User(name) => ("USER", name.clone()),
            Self::Token(id) => ("DELEGATION_TOKEN", id.clone()),
            Self::Quota(entity) => {
                let entity = entity.named();
                let parts = entity
                    .iter()
                    .map(|(kind, name)| (kind.as_str(), name.as_deref()));
                ("QUOTA", quota_name(parts))
            }
            Self::Link(name) => ("LINK", name.clone()),
            Self::Features => ("CLUSTER", String::new()),
            Self::Configs(ConfigResource { kind, name }) => {
                let kind = match kind {
                    ConfigResourceType::Topic => "TOPIC",
                    ConfigResourceType::Broker => "BROKER",
                    ConfigResourceType::BrokerLogger => "BROKER_LOGGER",
                    ConfigResourceType::ClientMetrics => "CLIENT_METRICS",
                    ConfigResourceType::Group => "GROUP",
                };
                (kind, name.clone())
            }
            Self::Topic(name) | Self::Partition(name, _) => ("TOPIC", name.clone()),
        }
    }

    pub(super) fn state(&self, image: &MetadataImage) -> State {
        self.state_if_present(image).unwrap_or_default()
    }

    fn state_if_present(&self, image: &MetadataImage) -> Option<State> {
        let (security, mut state) = (image.security(), State::default());
        match self {
            Self::Acl(acl) => state.set("acl", security.acls().contains(acl).then_some(acl)?),
            Self::User(name) => {
                for mechanism in ScramMechanism::ALL {
                    if let Some(scram) = security.scram(name, mechanism) {
                        let iterations = scram.iterations.to_be_bytes();
                        let parts: [&[u8]; 3] = [&scram.salt, &scram.stored_key, &iterations];
                        state.set_secret(mechanism.name(), &parts.concat());
                    }
                }
            }
            Self::Token(id) => {
                let token = security.token(id)?;
                state.set(
                    "owner",
                    format!("{}:{}", token.owner.kind, token.owner.name),
                );
                state.set("expiry_timestamp_ms", token.expires_ms);
            }
            Self::Quota(entity) => {
                for key in QuotaKey::ALL {
                    if let Some(limit) = security.quotas().get(entity, *key) {
                        state.set(key.name(), limit.value());
                    }
                }
            }
            Self::Link(name) => {
                let link = image.links().link(name)?;
                state.set("from", &link.bootstrap);
                state.set("topics", &link.topics);
                state.set("access", link.copies_access == Some(true));
                if let Some(file) = &link.command_config {
                    state.set_secret("command_config", file.as_bytes());
                }
            }
            Self::Features => image
                .features()
                .for_each(|(name, level)| state.set(name, level)),
            Self::Configs(resource) => {
                set_configs(&mut state, image.configs(resource.kind, &resource.name))
            }
            Self::Topic(name) => {
                let topic = image.topic(name)?;
                state.set("id", topic.id);
                state.set("partitions", topic.partition_count());
                if let Some(mirror) = image
                    .links()
                    .topic(name)
                    .filter(|topic| topic.state != MirrorState::Own)
                {
                    state.set("mirrored_by", &mirror.link);
                }
                set_configs(&mut state, image.configs(ConfigResourceType::Topic, name));
            }
            Self::Partition(topic, index) => {
                let partition = image.partition(topic, *index)?;
                let target = partition
                    .replicas
                    .iter()
                    .filter(|node| !partition.removing_replicas().contains(node));
                let target: Vec<String> = target.map(|node| node.0.to_string()).collect();
                state.set(format!("partition {} replicas", index.0), target.join(","));
                state.set(format!("partition {} leader", index.0), partition.leader.0);
            }
        }
        Some(state)
    }
}

fn set_configs(state: &mut State, configs: &ConfigOverrides) {
    for (name, value) in configs {
        let shown = redaction::config_value(name, value);
        state.set_redacted(redaction::config_name(name), shown, value.as_bytes());
    }
}
