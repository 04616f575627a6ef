//! Recreates Kafka's metadata in the new cluster by submitting topics, configs, users, ACLs and quotas as a client would.

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::Result;
use super::kafka_dirs::KafkaDirs;
use super::kraft_image::KraftImage;
use dohle_base::config::{self, BrokerConfig, ConfigOverrides, UpdateMode};
use dohle_base::types::{LeaderEpoch, ProducerId, TimestampMs, TopicId};
use dohle_controller::client_quotas::{AlterClientQuotas, AlterQuotaEntity};
use dohle_controller::command::{
    AlterConfigOp, AlterResourceConfigs, Command, ConfigEntry, IncrementalAlterConfigs, OpType,
    Reply,
};
use dohle_controller::links::options::{self, Fate};
use dohle_controller::links::{LinkCommand, MirrorTopic};
use dohle_controller::records::ConfigResourceType;
use dohle_controller::schema::OptionsTables;
use dohle_controller::security_changes::{ScramChange, SecurityCommand, SecurityReply};
use dohle_controller::{ConfigResource, ConfigSchema as _};
use dohle_runtime::Node;
use dohle_security::quota::Limit;
use dohle_security::scram::ScramCredential;

/// Topics that wait for the controller together, and share a flush.
const AT_ONCE: usize = 200;

/// What becomes of an option that Kafka's metadata has.
fn fate((kind, name): (i8, &str), key: &str, value: &str) -> Fate {
    let is_kept = match ConfigResourceType::from_code(kind) {
        Some(ConfigResourceType::Topic) => return options::fate(key, value),
        Some(ConfigResourceType::Broker) if options::is_no_choice(key, value) => {
            return Fate::Dropped;
        }
        // Those of single brokers are of servers that are gone.
        Some(ConfigResourceType::Broker) => {
            let spec = config::broker::spec(key);
            name.is_empty()
                && spec.is_some_and(|spec| spec.update == UpdateMode::ClusterWide)
                && config::broker::validate_dynamic(key, value).is_ok()
        }
        Some(kind @ (ConfigResourceType::Group | ConfigResourceType::ClientMetrics)) => {
            let overrides = ConfigOverrides::from([(key, value)]);
            let resource = ConfigResource::new(kind, name);
            OptionsTables.validate(&resource, &overrides).is_ok()
        }
        Some(ConfigResourceType::BrokerLogger) | None => false,
    };
    if is_kept { Fate::Kept } else { Fate::Named }
}

/// The options of a resource that it can have here.
fn kept<'a>(
    image: &'a KraftImage,
    (kind, name): (i8, &'a str),
) -> impl Iterator<Item = (&'a String, &'a String)> {
    let all = image.configs.get(&(kind, name.to_owned())).into_iter();
    all.flatten()
        .filter(move |(key, value)| fate((kind, name), key, value) == Fate::Kept)
}

pub(super) fn without_counterpart(image: &KraftImage) -> Vec<String> {
    let mut missing = Vec::new();
    for ((kind, name), options) in &image.configs {
        for (key, value) in options {
            if fate((*kind, name.as_str()), key, value) != Fate::Named {
                continue;
            }
            // The value of a broker's option may be a secret.
            missing.push(
                match (ConfigResourceType::from_code(*kind), name.as_str()) {
                    (Some(ConfigResourceType::Topic), _) => {
                        format!("{key}={value} for topic {name}")
                    }
                    (Some(ConfigResourceType::Broker), "") => format!("{key} for all brokers"),
                    (Some(ConfigResourceType::Broker), _) => format!("{key} for broker {name}"),
                    _ => format!("{key} for {name}"),
                },
            );
        }
    }
    if image.has_tokens {
        missing.push("delegation tokens; create new ones".to_owned());
    }
    missing
}

/// Topics that have no `retention.ms` of their own, and whose first segment is too old for a server with these options.
pub(super) fn too_old(found: &KafkaDirs, config: &BrokerConfig, now: TimestampMs) -> Vec<String> {
    let image = &found.image;
    let of_all: BTreeMap<_, _> = kept(image, (ConfigResourceType::Broker.code(), "")).collect();
    let is_decided = ["log.retention.ms", "log.cleanup.policy"].map(str::to_owned);
    if is_decided.iter().any(|key| of_all.contains_key(key)) {
        return Vec::new();
    }
    let mut names: Vec<String> = Vec::new();
    for log in &found.logs {
        let options = kept(image, (ConfigResourceType::Topic.code(), &log.topic));
        let options: ConfigOverrides = options.map(|(key, value)| (key, value.as_str())).collect();
        let resolved = config::topic::resolve(config, &options);
        let newest = log.segments.first().map_or(-1, |first| first.newest.0);
        let is_too_old = resolved.cleanup_policy.delete
            && options.get("retention.ms").is_none()
            && resolved.retention_ms >= 0
            && (0..now.0.saturating_sub(resolved.retention_ms)).contains(&newest);
        if is_too_old && names.last() != Some(&log.topic) {
            names.push(log.topic.clone());
        }
    }
    names
}

/// Any refusal is an error.
async fn submit(node: &Node, command: Command, what: &str) -> Result<()> {
    let reply = node.submit(command).await;
    let refused = match reply.map_err(|error| format!("{what}: {error}"))? {
        Reply::Done(done) => done.err(),
        Reply::AlterConfigs(results)
        | Reply::Security(
            SecurityReply::CreateAcls(results) | SecurityReply::AlterQuotas(results),
        ) => results.into_iter().find_map(|result| result.err()),
        Reply::Security(SecurityReply::AlterScram(results)) => {
            results.into_iter().find_map(|(_, result)| result.err())
        }
        _ => None,
    };
    refused.map_or(Ok(()), |error| Err(format!("{what}: {error}")))
}

pub(super) async fn make(node: &Node, found: &KafkaDirs) -> Result<()> {
    let image = &found.image;
    let mut asked = Vec::new();
    // They are in the order of the topics.
    let mut logs = found.logs.iter();
    for (id, topic) in &image.topics {
        // Clients that have run all the time believe no epoch that is older than one they have seen.
        let partitions = topic.partitions.values().zip(logs.by_ref());
        let epochs = partitions.map(|(state, log)| LeaderEpoch(state.epoch.max(log.last_epoch)));
        let options = kept(image, (ConfigResourceType::Topic.code(), &topic.name));
        let configs = options.map(|(key, value)| ConfigEntry {
            name: key.as_str().into(),
            value: Some(value.as_str().into()),
        });
        let import = LinkCommand::ImportTopic(MirrorTopic {
            link: String::new(),
            name: topic.name.clone(),
            source_id: TopicId(*id),
            epochs: epochs.collect(),
            configs: configs.collect(),
            replicas: topic.replicas(),
        });
        asked.push(submit(node, Command::Link(import), &topic.name));
    }
    let made = stream::iter(asked).buffered(AT_ONCE);
    made.try_collect::<()>().await?;
    let next = LinkCommand::ImportProducerIds(ProducerId(image.next_producer_id));
    submit(node, Command::Link(next), "producer ids").await?;
    submit(node, other_options(image), "options").await?;
    for (what, command) in security(image)? {
        submit(node, Command::Security(command), what).await?;
    }
    Ok(())
}

/// Those of all brokers, of groups and of client metrics.
fn other_options(image: &KraftImage) -> Command {
    let mut resources = Vec::new();
    for (code, name) in image.configs.keys() {
        let ops = kept(image, (*code, name)).map(|(key, value)| AlterConfigOp {
            name: key.as_str().into(),
            op: OpType::Set,
            value: Some(value.as_str().into()),
        });
        let ops: Vec<AlterConfigOp> = ops.collect();
        let kind = ConfigResourceType::from_code(*code);
        if let Some(kind) =
            kind.filter(|kind| *kind != ConfigResourceType::Topic && !ops.is_empty())
        {
            let resource = ConfigResource::new(kind, name.as_str());
            resources.push(AlterResourceConfigs { resource, ops });
        }
    }
    Command::IncrementalAlterConfigs(IncrementalAlterConfigs {
        resources,
        validate_only: false,
    })
}

fn security(image: &KraftImage) -> Result<Vec<(&'static str, SecurityCommand)>> {
    let acls = image.acls.values().map(|acl| {
        acl.known()
            .ok_or_else(|| format!("an ACL for {} has an unknown type", acl.principal))
    });
    let acls = SecurityCommand::CreateAcls(acls.collect::<Result<_>>()?);
    let mut commands = vec![("ACLs", acls)];
    // One command changes one credential of a user.
    let mut by_mechanism = BTreeMap::<i8, Vec<ScramChange>>::new();
    for ((user, mechanism), kept) in &image.scram {
        by_mechanism
            .entry(*mechanism)
            .or_default()
            .push(ScramChange {
                user: user.clone(),
                mechanism: *mechanism,
                credential: Some(ScramCredential {
                    salt: kept.salt.clone(),
                    stored_key: kept.stored_key.clone(),
                    server_key: kept.server_key.clone(),
                    iterations: kept.iterations,
                }),
            });
    }
    let users = by_mechanism.into_values().map(SecurityCommand::AlterScram);
    commands.extend(users.map(|command| ("SCRAM users", command)));
    let mut entries: Vec<AlterQuotaEntity> = Vec::new();
    for ((entity, key), limit) in &image.quotas {
        let op = (key.clone(), Some(Limit::new(*limit)));
        match entries.last_mut() {
            Some(last) if last.entity == *entity => last.ops.push(op),
            _ => entries.push(AlterQuotaEntity {
                entity: entity.clone(),
                ops: vec![op],
            }),
        }
    }
    let quotas = SecurityCommand::AlterQuotas(AlterClientQuotas {
        entries,
        validate_only: false,
    });
    commands.push(("quotas", quotas));
    Ok(commands)
}
