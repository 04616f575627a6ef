//! `dohle configs`: shows and changes the options of topics, brokers, groups and the cluster at runtime.

use std::str::FromStr;

use clap::{Args, Subcommand};
use dohle_base::config::table_options::is_table_option;
use dohle_base::config::topic_defaults::is_unknown_to_kafka;
use dohle_client::config_units::{readable, to_kafka_value};
pub use dohle_client::configs::GROUP;
use dohle_client::configs::{BROKER, TOPIC, discarding_default, is_topic_default};
use dohle_client::{Client, ClientError, To};
use dohle_protocol::messages::StrBytes;
use dohle_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use dohle_protocol::messages::incremental_alter_configs_request::AlterableConfig;
use serde_json::{Value, json};

use crate::println_line;
use crate::selection::Cluster;
use crate::terminal::output::{OutputArgs, Rows};
use crate::terminal::secrets;

const SET: i8 = 0;
const DELETE: i8 = 1;

/// A config resource: `topic/orders`, `broker/1`, `broker` for all brokers, `group/readers`, `logger/1` or `client-metrics/x`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resource {
    /// Kafka's resource type code.
    pub kind: i8,
    pub name: String,
}

pub const LOGGER: i8 = 8;
pub const CLIENT_METRICS: i8 = 16;

const KINDS: [(&str, i8); 5] = [
    ("topic", TOPIC),
    ("broker", BROKER),
    ("logger", LOGGER),
    ("client-metrics", CLIENT_METRICS),
    ("group", GROUP),
];

impl FromStr for Resource {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (kind, name) = text.split_once('/').unwrap_or((text, ""));
        let found = KINDS.iter().find(|(known, _)| *known == kind);
        let known = || {
            "expected topic/NAME, broker/ID, broker (all brokers), group/NAME, logger/ID or client-metrics/NAME"
                .to_owned()
        };
        let (_, kind) = found.ok_or_else(known)?;
        if name.is_empty() && *kind != BROKER {
            return Err(known());
        }
        Ok(Self {
            kind: *kind,
            name: name.to_owned(),
        })
    }
}

impl std::fmt::Display for Resource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kind = KINDS.iter().find(|(_, kind)| *kind == self.kind);
        let kind = kind.map_or("", |(kind, _)| kind);
        match self.name.as_str() {
            "" => write!(f, "all {kind}s"),
            name => write!(f, "{kind} {name}"),
        }
    }
}

impl Resource {
    pub fn topic(name: &str) -> Self {
        Self {
            kind: TOPIC,
            name: name.to_owned(),
        }
    }

    /// Requests for a broker's configs or loggers must go to that broker.
    fn to(&self, otherwise: To) -> To {
        let is_own = [BROKER, LOGGER].contains(&self.kind);
        let id = self.name.parse().ok().filter(|_| is_own);
        id.map_or(otherwise, To::Broker)
    }
}

#[derive(Debug, Args)]
pub struct Configs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show options with their values and sources
    Describe {
        /// topic/NAME, broker/ID, broker (the defaults for all brokers), group/NAME, logger/ID or client-metrics/NAME
        resource: Resource,
        /// Also show default values and options from the broker's configuration file
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Set options; the changes take effect immediately
    Set {
        /// topic/NAME, broker/ID, broker (the defaults for all brokers), group/NAME, logger/ID or client-metrics/NAME
        resource: Resource,
        /// The options to change. Sizes and durations may have a unit: retention.ms=7d, retention.bytes=10GiB
        #[arg(required = true, value_name = "KEY=VALUE")]
        configs: Vec<String>,
    },
    /// Reset options to their defaults
    Reset {
        /// topic/NAME, broker/ID, broker (the defaults for all brokers), group/NAME, logger/ID or client-metrics/NAME
        resource: Resource,
        /// The options to change
        #[arg(required = true, value_name = "KEY")]
        configs: Vec<String>,
    },
}

pub fn run(configs: Configs, cluster: &Cluster) -> Result<(), String> {
    match configs.action {
        Action::Describe {
            resource,
            all,
            output,
        } => cluster.run(async |client| {
            let configs = describe(client, &resource).await?;
            rows(&configs, all, output).print(output);
            Ok(())
        }),
        Action::Set { resource, configs } => change(cluster, &resource, changes(&configs, &[])?),
        Action::Reset { resource, configs } => change(cluster, &resource, changes(&[], &configs)?),
    }
}

fn change(
    cluster: &Cluster,
    resource: &Resource,
    changes: Vec<AlterableConfig>,
) -> Result<(), String> {
    for change in &changes {
        let name = change.name.as_str();
        // As in Kafka, a broker stores unknown options.
        if resource.kind == BROKER && change.config_operation == SET && is_table_option(name) {
            return Err(format!("{name} is a topic option: set it on topic/NAME"));
        }
    }
    cluster.run(async |client| {
        alter_explicitly(client, resource, changes).await?;
        println_line(&format!("updated the configuration of {resource}"));
        Ok(())
    })
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Splits `KEY=VALUE`, and converts a value such as `7d` to the option's own unit.
pub fn pair(config: &str) -> Result<(&str, String), String> {
    let pair = config.split_once('=');
    let (key, value) = pair.ok_or_else(|| format!("{config}: expected KEY=VALUE"))?;
    Ok((key.trim(), to_kafka_value(key.trim(), value)?))
}

pub fn changes(set: &[String], reset: &[String]) -> Result<Vec<AlterableConfig>, String> {
    let mut changes = Vec::new();
    let mut follows_secret = false;
    for config in set {
        if follows_secret && !config.contains('=') {
            return Err("expected KEY=VALUE after a secret option: put quotation marks around a value that contains spaces".to_owned());
        }
        follows_secret = secrets::may_continue(config);
        let (key, value) = pair(config)?;
        let change = AlterableConfig::default().with_config_operation(SET);
        changes.push(change.with_name(text(key)).with_value(Some(text(&value))));
    }
    for key in reset {
        let change = AlterableConfig::default().with_config_operation(DELETE);
        changes.push(change.with_name(text(key)).with_value(None));
    }
    Ok(changes)
}

/// Like `alter`, but a reset may also discard a topic default.
pub(crate) async fn alter_explicitly(
    client: &Client,
    resource: &Resource,
    mut changes: Vec<AlterableConfig>,
) -> Result<(), ClientError> {
    for change in changes
        .iter_mut()
        .filter(|change| is_topic_reset(resource, change))
    {
        *change = discarding_default(change.clone());
    }
    alter_with_notes(client, resource, changes).await
}

/// Like `alter_explicitly`, but discards a default only if the topic has no config above it. A script that deletes the configs that
/// `kafka-configs.sh` lists therefore discards none.
pub(crate) async fn alter_for_kafka_tool(
    client: &Client,
    resource: &Resource,
    mut changes: Vec<AlterableConfig>,
) -> Result<(), ClientError> {
    if changes
        .iter()
        .any(|change| is_topic_reset(resource, change))
    {
        let inherited = inherited_configs(client, resource).await;
        for change in &mut changes {
            if inherited.iter().any(|config| config.name == change.name) {
                *change = discarding_default(change.clone());
            }
        }
    }
    alter_with_notes(client, resource, changes).await
}

fn is_topic_reset(resource: &Resource, change: &AlterableConfig) -> bool {
    resource.kind == TOPIC && change.config_operation == DELETE
}

/// Empty if the topic cannot be described.
async fn inherited_configs(
    client: &Client,
    topic: &Resource,
) -> Vec<DescribeConfigsResourceResult> {
    let configs = client.configs(To::Controller, (TOPIC, &topic.name)).await;
    configs
        .into_iter()
        .flatten()
        .filter(is_topic_default)
        .collect()
}

/// Reports each reset option that has a topic default afterward.
async fn alter_with_notes(
    client: &Client,
    resource: &Resource,
    changes: Vec<AlterableConfig>,
) -> Result<(), ClientError> {
    let resets = changes
        .iter()
        .filter(|change| is_topic_reset(resource, change));
    let resets: Vec<StrBytes> = resets.map(|change| change.name.clone()).collect();
    alter(client, resource, changes).await?;
    if resets.is_empty() {
        return Ok(());
    }
    for config in inherited_configs(client, resource).await {
        if resets.contains(&config.name) {
            let (name, value) = (
                config.name.as_str(),
                readable_value(&config).unwrap_or_default(),
            );
            crate::terminal::eprint_text(&format!(
                "note: {resource} has its inherited default {name}={value}\n"
            ));
        }
    }
    Ok(())
}

pub async fn alter(
    client: &Client,
    resource: &Resource,
    changes: Vec<AlterableConfig>,
) -> Result<(), ClientError> {
    let to = match resource.kind == BROKER && client.is_connected_to_controller().await? {
        true => To::Controller,
        false => resource.to(To::Controller),
    };
    let refused = client
        .alter_configs(to, (resource.kind, &resource.name), changes, false)
        .await?;
    refused.map_or(Ok(()), |refusal| Err(refusal.about(resource)))
}

pub async fn describe(
    client: &Client,
    resource: &Resource,
) -> Result<Vec<DescribeConfigsResourceResult>, ClientError> {
    let named = (resource.kind, resource.name.as_str());
    client.configs(resource.to(To::Any), named).await
}

/// Describes a Kafka config source code, and returns whether the source is dynamic.
fn source(code: i8) -> (&'static str, bool) {
    match code {
        1 => ("the topic", true),
        2 => ("the broker", true),
        3 => ("all brokers", true),
        4 => ("the broker's file", false),
        5 => ("default", false),
        6 => ("the logger", true),
        7 => ("client metrics", true),
        8 => ("the group", true),
        _ => ("unknown", false),
    }
}

/// Whether the value comes from a dynamic config.
pub fn is_dynamic(config: &DescribeConfigsResourceResult) -> bool {
    source(config.config_source).1 || is_topic_default(config)
}

/// The value with its unit, in a form that `dohle configs set` accepts.
pub fn readable_value(config: &DescribeConfigsResourceResult) -> Option<String> {
    let value = config.value.as_deref()?;
    Some(readable(config.name.as_str(), value).unwrap_or_else(|| value.to_owned()))
}

fn rows(configs: &[DescribeConfigsResourceResult], all: bool, output: OutputArgs) -> Rows {
    let mut rows = Rows::new(&["option", "value", "set_by", "read_only"]);
    for config in configs.iter().filter(|config| all || is_dynamic(config)) {
        let value = match output.json {
            true => config.value.as_deref().map(str::to_owned),
            false => readable_value(config),
        };
        rows.push(vec![
            json!(config.name.as_str()),
            match config.is_sensitive {
                true => json!("(hidden)"),
                false => value.map_or(Value::Null, |value| json!(value)),
            },
            match is_topic_default(config) {
                true if !output.json && crate::terminal::is_attended() => {
                    json!("inherited")
                }
                // Scripts expect the source that earlier releases print.
                true => json!("the topic"),
                false => json!(source(config.config_source).0),
            },
            // The broker flags these options only so that MirrorMaker skips them.
            json!(config.read_only && !is_unknown_to_kafka(&config.name)),
        ]);
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_has_options_is_named_by_its_kind() {
        let table = [
            ("topic/a", TOPIC, "a", "topic a"),
            ("broker/1", BROKER, "1", "broker 1"),
            ("broker", BROKER, "", "all brokers"),
            ("group/a/b", 32, "a/b", "group a/b"),
        ];
        for (text, kind, name, shown) in table {
            let resource: Resource = text.parse().unwrap();
            assert_eq!((resource.kind, resource.name.as_str()), (kind, name));
            assert_eq!(resource.to_string(), shown);
        }
        for text in ["topic", "topic/", "a", "", "user/a"] {
            assert!(text.parse::<Resource>().is_err(), "{text}");
        }
    }

    #[test]
    fn secrets_and_defaults_are_left_out() {
        let config = |name: &str, source| {
            DescribeConfigsResourceResult::default()
                .with_name(text(name))
                .with_value(Some(text("v")))
                .with_config_source(source)
        };
        let configs = [
            config("a", 1),
            config("b", 5),
            config("c", 2).with_is_sensitive(true),
        ];
        let expected = "\
option  value     set by      read only
a       v         the topic   -
c       (hidden)  the broker  -
";
        let output = OutputArgs::default();
        assert_eq!(rows(&configs, false, output).table(), expected);
        assert!(rows(&configs, true, output).table().contains("default"));
    }
}
