//! `dohle topics`: lists, describes, creates, truncates, deletes, restores and alters topics.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use dohle_base::cold::ColdSort;
use dohle_base::internal_topics;
use dohle_base::types::{TopicId, TopicPartition};
use dohle_base::units::counted;
use dohle_client::configs::is_topic_default;
use dohle_client::{Client, FoundOffsets, Refusal, To, When, facts};
use dohle_command::admin::configs::{self, Resource};
use dohle_command::connect::{Cluster, fail_if_any};
use dohle_command::terminal::output::{OutputArgs, Rows, print_result};
use dohle_command::terminal::{is_attended, print_text, print_warning};
use dohle_explain::tiers::{Usage, Usages};
use dohle_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use dohle_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use dohle_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use dohle_protocol::messages::incremental_alter_configs_request::AlterableConfig;
use dohle_protocol::messages::metadata_response::{
    MetadataResponsePartition, MetadataResponseTopic,
};
use dohle_protocol::messages::{
    BrokerId, CreatePartitionsRequest, CreateTopicsRequest, DeleteTopicsRequest, TopicName, text,
};
use regex::Regex;
use serde_json::{Value, json};

/// The timeout for creating or deleting topics.
const TIMEOUT_MS: i32 = 30_000;
/// The config source code of a topic override.
const OF_TOPIC: i8 = 1;
/// Only the rows of tiered topics have these columns.
const TIER_COLUMNS: [&str; 3] = ["local_bytes", "remote_bytes", "upload_lag_bytes"];

#[derive(Debug, Args)]
pub struct Topics {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List all topics, or those whose names contain a match for a regular expression
    List {
        /// A regular expression to filter by
        pattern: Option<Regex>,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Show partitions with their leaders, replicas and offsets, and the options set on the topic
    Describe {
        /// The topic names
        #[arg(required = true)]
        topics: Vec<String>,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Create topics
    Create {
        /// The topic names
        #[arg(required = true)]
        topics: Vec<String>,
        /// The number of partitions [default: the brokers' num.partitions]
        #[arg(long, short = 'p', value_name = "COUNT")]
        partitions: Option<i32>,
        /// The replication factor [default: the brokers' default.replication.factor]
        #[arg(
            long,
            short = 'r',
            value_name = "COUNT",
            visible_alias = "replication-factor"
        )]
        replicas: Option<i16>,
        /// A topic option, for example retention.ms=7d. May be repeated
        #[arg(long, short = 'c', value_name = "KEY=VALUE")]
        config: Vec<String>,
        /// Skip topics that already exist
        #[arg(long)]
        if_not_exists: bool,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Delete topics and all of their records. By default, `dohle topics restore` can undo that for a day
    Delete {
        /// The topic names
        #[arg(required = true)]
        topics: Vec<String>,
        /// Skip topics that do not exist
        #[arg(long)]
        if_exists: bool,
        /// Also delete internal topics, which hold group offsets, transactions, schemas or the audit log
        #[arg(long)]
        internal: bool,
    },
    /// Delete all records of a topic, and keep the topic and its options
    #[command(visible_alias = "empty")]
    Truncate {
        /// The topic name
        topic: String,
        /// Delete the records. Without this flag, their offsets are only shown
        #[arg(long, short = 'y')]
        yes: bool,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Undo a deletion, restore a topic from the backup in the bucket, or list the topics that can be restored
    Restore(dohle_restore_commands::RestoreArgs),
    /// End the grace period of a topic's deleted records, so that they leave the disks and the bucket
    Purge(dohle_restore_commands::PurgeArgs),
    /// Add partitions, or change options
    Alter {
        /// The topic name
        topic: String,
        /// The new total number of partitions. Adding partitions changes which partition a key maps to
        #[arg(long, short = 'p', value_name = "COUNT")]
        partitions: Option<i32>,
        /// An option to set. May be repeated
        #[arg(long, short = 'c', value_name = "KEY=VALUE")]
        config: Vec<String>,
        /// An option to reset to its default. May be repeated
        #[arg(long, value_name = "KEY")]
        reset: Vec<String>,
        /// Apply the change even if it deletes records
        #[arg(long, short = 'y')]
        yes: bool,
    },
}

pub fn run(topics: Topics, cluster: &Cluster) -> Result<()> {
    match topics.action {
        Action::List { pattern, output } => {
            cluster.run(async |client| list(client, pattern, output).await)
        }
        Action::Describe { topics, output } => {
            cluster.run(async |client| describe(client, &topics, output).await)
        }
        Action::Create {
            topics,
            partitions,
            replicas,
            config,
            if_not_exists,
            output,
        } => {
            configs::check_units(&config)?;
            let requested = CreatableTopic::default()
                .with_num_partitions(partitions.unwrap_or(-1))
                .with_replication_factor(replicas.unwrap_or(-1))
                .with_configs(creatable(&config)?);
            cluster
                .run(async |client| create(client, &topics, requested, if_not_exists, output).await)
        }
        Action::Delete {
            topics,
            if_exists,
            internal,
        } => {
            let protected = topics.iter().find_map(|name| internal_topics::find(name));
            if let Some(topic) = protected.filter(|_| !internal) {
                bail!(
                    "{} is an internal topic, which holds the cluster's own state, so nothing was deleted; to delete it, add --internal",
                    topic.name
                );
            }
            cluster.run(async |client| delete(client, &topics, if_exists).await)
        }
        Action::Truncate { topic, yes, output } => cluster
            .run(async |client| crate::storage::log::truncate(client, &topic, yes, output).await),
        Action::Restore(args) => {
            cluster.run(async |client| dohle_restore_commands::restore(client, args).await)
        }
        Action::Purge(args) => {
            cluster.run(async |client| dohle_restore_commands::purge(client, args).await)
        }
        Action::Alter {
            topic,
            partitions,
            config,
            reset,
            yes,
        } => {
            configs::check_units(&config)?;
            let changes = configs::changes(&config, &reset)?;
            if partitions.is_none() && changes.is_empty() {
                bail!("nothing to change: specify --partitions, --config or --reset");
            }
            cluster.run(async |client| alter(client, &topic, partitions, changes, yes).await)
        }
    }
}

fn topic_name(name: &str) -> TopicName {
    TopicName(text(name))
}

fn creatable(configs: &[String]) -> Result<Vec<CreatableTopicConfig>> {
    let config = |config: &String| {
        let (key, value) = configs::pair(config)?;
        let config = CreatableTopicConfig::default().with_name(text(key));
        Ok(config.with_value(Some(text(&value))))
    };
    configs.iter().map(config).collect()
}

fn name_of(topic: &MetadataResponseTopic) -> &str {
    topic.name.as_ref().map_or("", |name| name.as_str())
}

async fn list(client: &Client, pattern: Option<Regex>, output: OutputArgs) -> Result<()> {
    let mut topics = client.metadata(None, false).await?.topics;
    topics.cold_sort_by(|a, b| name_of(a).cmp(name_of(b)));
    let is_wanted = |topic: &&MetadataResponseTopic| {
        let mut pattern = pattern.iter();
        pattern.all(|pattern| pattern.is_match(name_of(topic)))
    };
    let mut tiers = facts::tier_usages(client, None).await;
    tiers.retain(|name, _| pattern.iter().all(|pattern| pattern.is_match(name)));
    listed(topics.iter().filter(is_wanted), &tiers).print(output);
    Ok(())
}

fn tier_cells(usage: Usage) -> [Value; 3] {
    [
        json!(usage.local_bytes),
        json!(usage.remote_bytes),
        json!(usage.upload_lag_bytes),
    ]
}

fn listed<'a>(topics: impl Iterator<Item = &'a MetadataResponseTopic>, tiers: &Usages) -> Rows {
    let mut columns = vec![
        "topic",
        "partitions",
        "replicas",
        "under_replicated",
        "without_leader",
        "internal",
    ];
    if !tiers.is_empty() {
        columns.extend(TIER_COLUMNS);
    }
    let mut rows = Rows::new(&columns);
    for topic in topics {
        let partitions = &topic.partitions;
        let count = |is: fn(&MetadataResponsePartition) -> bool| {
            partitions.iter().filter(|partition| is(partition)).count()
        };
        let mut row = vec![
            json!(name_of(topic)),
            json!(partitions.len()),
            json!(
                partitions
                    .first()
                    .map_or(0, |partition| partition.replica_nodes.len())
            ),
            json!(count(
                |partition| partition.isr_nodes.len() < partition.replica_nodes.len()
            )),
            json!(count(|partition| partition.leader_id.0 < 0)),
            json!(topic.is_internal),
        ];
        if let Some(usages) = tiers.get(name_of(topic)) {
            row.extend(tier_cells(Usage::total(usages)));
        }
        rows.push(row);
    }
    rows
}

async fn describe(client: &Client, topics: &[String], output: OutputArgs) -> Result<()> {
    let names: Vec<&str> = topics.iter().map(String::as_str).collect();
    let response = client.metadata(Some(&names), false).await?;
    let mut failed = Vec::new();
    let mut found = Vec::new();
    for mut topic in response.topics {
        match Refusal::of(topic.error_code, None) {
            Some(refusal) => failed.push(
                refusal
                    .about(format!("topic {}", name_of(&topic)))
                    .to_string(),
            ),
            None => {
                topic
                    .partitions
                    .cold_sort_by_key(|partition| partition.partition_index);
                found.push(topic);
            }
        }
    }
    let mut leaders = BTreeMap::new();
    for topic in &found {
        for state in &topic.partitions {
            let partition = TopicPartition::new(name_of(topic), state.partition_index);
            leaders.insert(partition, state.leader_id.0);
        }
    }
    let offsets = Offsets {
        starts: client.offsets(&leaders, When::Start, false).await?,
        ends: client.offsets(&leaders, When::End, false).await?,
    };
    let tiers = facts::tier_usages(client, Some(topics.iter().cloned().collect())).await;
    for (at, topic) in found.iter().enumerate() {
        if !output.json {
            let gap = if at > 0 { "\n" } else { "" };
            // A user without permission to describe the configs still gets the rest of the description.
            let configs = configs::describe(client, &Resource::topic(name_of(topic))).await;
            let configs = configs.unwrap_or_default();
            print_text(&format!("{gap}{}\n", head(topic, &configs)));
        }
        partitions(topic, &offsets, &tiers).print(output);
    }
    let mut unknown = offsets.ends.iter().filter_map(|(partition, end)| {
        let has_leader = leaders.get(partition).is_some_and(|id| *id >= 0);
        Some((partition, end.as_ref().err().filter(|_| has_leader)?))
    });
    if let Some((partition, refusal)) = unknown.next() {
        let count = counted(1 + unknown.count(), "partition");
        print_warning(&format!(
            "the end offset is unknown for {count}; {partition}: {refusal}"
        ));
    }
    fail_if_any(&failed)
}

struct Offsets {
    starts: FoundOffsets,
    ends: FoundOffsets,
}

/// The heading of a topic's description, including its config overrides.
fn head(topic: &MetadataResponseTopic, configs: &[DescribeConfigsResourceResult]) -> String {
    let set = configs.iter();
    let set = set.filter(|config| config.config_source == OF_TOPIC || is_topic_default(config));
    let set = set.map(|config| {
        let value = configs::readable_value(config).unwrap_or_default();
        format!("  {}={value}", config.name.as_str())
    });
    let set: String = set.collect();
    format!("{}  id {}{set}", name_of(topic), TopicId(topic.topic_id))
}

fn partitions(topic: &MetadataResponseTopic, offsets: &Offsets, tiers: &Usages) -> Rows {
    let mut columns = vec![
        "topic",
        "partition",
        "leader",
        "replicas",
        "in_sync",
        "offline",
        "start",
        "end",
    ];
    let usages = tiers.get(name_of(topic));
    if usages.is_some() {
        columns.push("local_start");
        columns.extend(TIER_COLUMNS);
    }
    let mut rows = Rows::new(&columns);
    let ids = |brokers: &[BrokerId]| json!(brokers.iter().map(|id| id.0).collect::<Vec<_>>());
    for state in &topic.partitions {
        let partition = TopicPartition::new(name_of(topic), state.partition_index);
        let offset = |found: &FoundOffsets| match found.get(&partition) {
            Some(Ok(found)) => json!(found.offset),
            _ => Value::Null,
        };
        let mut row = vec![
            json!(name_of(topic)),
            json!(state.partition_index),
            match state.leader_id.0 {
                -1 => Value::Null,
                id => json!(id),
            },
            ids(&state.replica_nodes),
            ids(&state.isr_nodes),
            ids(&state.offline_replicas),
            offset(&offsets.starts),
            offset(&offsets.ends),
        ];
        if let Some(usage) = usages.and_then(|all| all.get(&state.partition_index)) {
            row.push(json!(usage.local_start));
            row.extend(tier_cells(*usage));
        }
        rows.push(row);
    }
    rows
}

async fn create(
    client: &Client,
    topics: &[String],
    requested: CreatableTopic,
    if_not_exists: bool,
    output: OutputArgs,
) -> Result<()> {
    let topics = topics
        .iter()
        .map(|name| requested.clone().with_name(topic_name(name)));
    let request = CreateTopicsRequest::default()
        .with_topics(topics.collect())
        .with_timeout_ms(TIMEOUT_MS);
    let response = client.call(To::Controller, &request).await?;
    let mut rows = Rows::new(&["created", "partitions", "replicas"]);
    let mut failed = Vec::new();
    for topic in response.topics {
        use dohle_base::error::ErrorCode::TopicAlreadyExists;
        match Refusal::of(topic.error_code, topic.error_message.as_deref()) {
            Some(refusal) if if_not_exists && refusal.code == TopicAlreadyExists => {}
            Some(refusal) => failed.push(
                refusal
                    .about(format!("topic {}", topic.name.as_str()))
                    .to_string(),
            ),
            None => rows.push(vec![
                json!(topic.name.as_str()),
                known(topic.num_partitions.into()),
                known(topic.replication_factor.into()),
            ]),
        }
    }
    if !rows.is_empty() {
        rows.print(output);
    }
    fail_if_any(&failed)
}

/// Brokers return -1 to a user who may not describe the topic's configs.
fn known(count: i64) -> Value {
    match count {
        -1 => Value::Null,
        count => json!(count),
    }
}

async fn delete(client: &Client, topics: &[String], if_exists: bool) -> Result<()> {
    let only_topic = topics.first().filter(|_| topics.len() == 1);
    let warnings = facts::services::deletion_warnings(client, only_topic.map(String::as_str)).await;
    let request = DeleteTopicsRequest::default()
        .with_topic_names(topics.iter().map(|name| topic_name(name)).collect())
        .with_timeout_ms(TIMEOUT_MS);
    let response = client.call(To::Controller, &request).await?;
    let mut failed = Vec::new();
    for topic in response.responses {
        use dohle_base::error::ErrorCode::UnknownTopicOrPartition;
        let name = topic.name.as_ref().map_or("", |name| name.as_str());
        match Refusal::of(topic.error_code, topic.error_message.as_deref()) {
            Some(refusal) if if_exists && refusal.code == UnknownTopicOrPartition => {}
            Some(refusal) => failed.push(refusal.about(format!("topic {name}")).to_string()),
            None => {
                let note = match is_attended() {
                    true => dohle_restore_commands::deletion_note(client, name).await,
                    false => None,
                };
                let note = note.map_or(String::new(), |note| format!("; {note}"));
                print_result(&format!("deleted {name}{note}"), json!({"deleted": name}));
                for (_, warning) in warnings.iter().filter(|(topic, _)| topic == name) {
                    dohle_command::terminal::print_error(&format!("warning: {warning}"));
                }
            }
        }
    }
    fail_if_any(&failed)
}

async fn alter(
    client: &Client,
    topic: &str,
    partitions: Option<i32>,
    changes: Vec<AlterableConfig>,
    yes: bool,
) -> Result<()> {
    let grow = async |validate_only: bool| -> Result<()> {
        let Some(count) = partitions else {
            return Ok(());
        };
        let requested = CreatePartitionsTopic::default()
            .with_name(topic_name(topic))
            .with_count(count)
            .with_assignments(None);
        let request = CreatePartitionsRequest::default()
            .with_topics(vec![requested])
            .with_validate_only(validate_only)
            .with_timeout_ms(TIMEOUT_MS);
        let response = client.call(To::Controller, &request).await?;
        let mut results = response.results.iter();
        match results
            .find_map(|result| Refusal::of(result.error_code, result.error_message.as_deref()))
        {
            Some(refusal) => Err(refusal.about(format!("topic {topic}")).into()),
            None => Ok(()),
        }
    };
    if !changes.is_empty() {
        // Validate the partition change first, so that neither change is applied if one is rejected.
        grow(true).await?;
        let resource = Resource::topic(topic);
        super::config_checks::confirm_deletions(client, &resource, &changes, yes).await?;
        configs::alter_explicitly(client, &resource, changes).await?;
    }
    grow(false).await?;
    print_result(&format!("updated topic {topic}"), json!({"updated": topic}));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tiered_topics_get_the_columns_of_tiers() {
        let topics = ["plain", "tiered"]
            .map(|name| MetadataResponseTopic::default().with_name(Some(topic_name(name))));
        let usage = Usage {
            remote_bytes: 7,
            ..Usage::default()
        };
        let tiers = Usages::from([("tiered".to_owned(), BTreeMap::from([(0, usage)]))]);
        let json = listed(topics.iter(), &tiers).json();
        let lines: Vec<&str> = json.lines().collect();
        assert!(lines[0].ends_with(r#""internal":false}"#), "{json}");
        let added = r#""local_bytes":null,"remote_bytes":7,"upload_lag_bytes":null}"#;
        assert!(lines[1].ends_with(added), "{json}");
        let table = listed(topics.iter(), &Usages::new()).table();
        assert!(!table.contains("bytes"), "{table}");
    }
}
