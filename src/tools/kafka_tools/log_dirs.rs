//! `kafka-log-dirs`: prints the contents of the brokers' log directories as one JSON object.

use std::collections::BTreeSet;

use dohle_client::Refusal;
use dohle_command::terminal::println_line;
use dohle_protocol::messages::describe_log_dirs_response::DescribeLogDirsResult;
use serde::Serialize;

use super::flags::{Arity, ToolArgs};
use super::{ToolExit, client, java, joined, run_async};

pub const FLAGS: &[(&str, Arity)] = &[
    ("bootstrap-server", Arity::Value),
    ("command-config", Arity::Value),
    ("describe", Arity::Nothing),
    ("topic-list", Arity::Value),
    ("broker-list", Arity::Value),
];

/// The fields are in the same order as in Kafka's tool.
#[derive(Debug, Serialize)]
struct LogDirsOutput {
    brokers: Vec<Broker>,
    version: i32,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Broker {
    broker: i32,
    log_dirs: Vec<Dir>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Dir {
    partitions: Vec<Partition>,
    error: Option<String>,
    log_dir: String,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Partition {
    partition: String,
    size: i64,
    offset_lag: i64,
    is_future: bool,
}

fn words<'a>(args: &'a ToolArgs, name: &str) -> impl Iterator<Item = &'a str> {
    let list = args.text(name).unwrap_or_default();
    list.split(',').filter(|word| !word.is_empty())
}

pub fn run(args: &ToolArgs) -> Result<(), ToolExit> {
    args.needs(&["bootstrap-server", "describe"])?;
    let topics: BTreeSet<&str> = words(args, "topic-list").collect();
    let named = words(args, "broker-list").map(|id| {
        let wrong = || ToolExit::failed(format!("For input string: \"{id}\""));
        id.parse().map_err(|_| wrong())
    });
    let named: BTreeSet<i32> = named.collect::<Result<_, _>>()?;
    let client = client(args)?;
    run_async(async {
        let brokers = client.live_brokers().await?;
        let all: BTreeSet<i32> = brokers.iter().map(|broker| broker.node_id.0).collect();
        let missing: Vec<&i32> = named.difference(&all).collect();
        if !missing.is_empty() {
            return Err(ToolExit::failed(format!(
                "ERROR: The given brokers do not exist from --broker-list: {}. Current existent brokers: {}",
                joined(missing, ","),
                joined(&all, ",")
            )));
        }
        let requested = if named.is_empty() { all } else { named };
        println_line("Querying brokers for log directories information");
        let mut brokers = Vec::new();
        for broker in &requested {
            let dirs = client.log_dirs(*broker).await?;
            let log_dirs = dirs.into_iter().map(|dir| shown(dir, &topics));
            brokers.push(Broker {
                broker: *broker,
                log_dirs: log_dirs.collect(),
            });
        }
        let requested = joined(&requested, ",");
        println_line(&format!(
            "Received log directory information from brokers {requested}"
        ));
        let shown = LogDirsOutput {
            brokers,
            version: 1,
        };
        let shown = serde_json::to_string(&shown);
        println_line(&shown.map_err(|error| ToolExit::failed(error.to_string()))?);
        Ok(())
    })
}

fn shown(dir: DescribeLogDirsResult, topics: &BTreeSet<&str>) -> Dir {
    let mut partitions = Vec::new();
    for topic in &dir.topics {
        let name = topic.name.as_str();
        if topics.is_empty() || topics.contains(name) {
            partitions.extend(topic.partitions.iter().map(|partition| Partition {
                partition: format!("{name}-{}", partition.partition_index),
                size: partition.partition_size,
                offset_lag: partition.offset_lag,
                is_future: partition.is_future_key,
            }));
        }
    }
    Dir {
        partitions,
        error: Refusal::of(dir.error_code, None).map(|refusal| java::class(refusal.code)),
        log_dir: dir.log_dir.to_string(),
    }
}
