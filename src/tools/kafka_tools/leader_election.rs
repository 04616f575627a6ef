//! `kafka-leader-election`: triggers a preferred or unclean leader election.

use std::collections::BTreeMap;

use dohle_base::error::ErrorCode;
use dohle_base::types::TopicPartition;
use dohle_client::{Refusal, To};
use dohle_command::terminal::println_line;
use dohle_protocol::messages::elect_leaders_request::TopicPartitions;
use dohle_protocol::messages::{ElectLeadersRequest, StrBytes, TopicName};

use super::flags::{Arity, ToolArgs};
use super::{ToolExit, client, java, joined, json_file, run_async};

pub const FLAGS: &[(&str, Arity)] = &[
    ("bootstrap-server", Arity::Value),
    ("command-config", Arity::Value),
    ("admin.config", Arity::Value),
    ("election-type", Arity::Value),
    ("topic", Arity::Value),
    ("partition", Arity::Value),
    ("all-topic-partitions", Arity::Nothing),
    ("path-to-json-file", Arity::Value),
];

const TIMEOUT_MS: i32 = 30_000;
const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

fn check(args: &ToolArgs) -> Result<(), ToolExit> {
    let has = |name| args.has(name);
    let needed = ["bootstrap-server", "election-type"];
    let missing: Vec<&str> = needed.into_iter().filter(|name| !has(name)).collect();
    if !missing.is_empty() {
        let missing = missing.join(", ");
        return Err(ToolExit::failed(format!(
            "Missing required option(s): {missing}"
        )));
    }
    args.check_exclusive("admin.config", &["command-config"])?;
    let scopes = ["topic", "all-topic-partitions", "path-to-json-file"];
    if scopes.iter().filter(|name| has(name)).count() != 1 {
        let scopes = scopes.join(", ");
        return Err(ToolExit::failed(format!(
            "One and only one of the following options is required: {scopes}"
        )));
    }
    match (has("topic"), has("partition")) {
        (true, false) => Err(ToolExit::failed("Missing required option(s): partition")),
        (false, true) => Err(ToolExit::failed(
            "Option partition is only allowed if topic is used",
        )),
        _ => Ok(()),
    }
}

/// `None` means all partitions of the cluster.
fn partitions(args: &ToolArgs) -> Result<Option<Vec<TopicPartition>>, ToolExit> {
    if let (Some(topic), Some(partition)) = (args.text("topic"), args.number("partition")?) {
        return Ok(Some(vec![TopicPartition::new(topic, partition)]));
    }
    let Some(path) = args.text("path-to-json-file") else {
        return Ok(None);
    };
    let empty = || ToolExit::failed("Replica election data is empty");
    let file = json_file::read(path)?.ok_or_else(empty)?;
    let missing = || ToolExit::failed("Replica election data is missing \"partitions\" field");
    let list = file.get("partitions").and_then(|list| list.as_array());
    let list = list.ok_or_else(missing)?.iter().map(json_file::partition);
    let list: Vec<TopicPartition> = list.collect::<Result<_, _>>()?;
    let twice = json_file::duplicate_partitions(list.iter());
    match twice.is_empty() {
        true => Ok(Some(list)),
        false => Err(ToolExit::failed(format!(
            "Replica election data contains duplicate partitions: [{}]",
            twice.join(", ")
        ))),
    }
}

fn request(kind: i8, partitions: Option<Vec<TopicPartition>>) -> ElectLeadersRequest {
    let topics = partitions.map(|partitions| {
        let mut topics: BTreeMap<String, Vec<i32>> = BTreeMap::new();
        for TopicPartition { topic, partition } in partitions {
            let of_topic = topics.entry(topic.to_string()).or_default();
            of_topic.push(partition.0);
        }
        let topics = topics.into_iter().map(|(topic, partitions)| {
            TopicPartitions::default()
                .with_topic(TopicName(StrBytes::from_string(topic)))
                .with_partitions(partitions)
        });
        topics.collect()
    });
    ElectLeadersRequest::default()
        .with_election_type(kind)
        .with_topic_partitions(topics)
        .with_timeout_ms(TIMEOUT_MS)
}

pub fn run(args: &ToolArgs) -> Result<(), ToolExit> {
    let named = args.text("election-type").map(str::to_uppercase);
    let kind = match named.as_deref() {
        None | Some("PREFERRED") => PREFERRED,
        Some("UNCLEAN") => UNCLEAN,
        Some(_) => {
            let election_type = args.text("election-type").unwrap_or_default();
            return Err(ToolExit::failed(format!(
                "Cannot parse argument '{election_type}' of option election-type"
            )));
        }
    };
    check(args)?;
    if args.has("admin.config") {
        println_line(
            "Option --admin.config has been deprecated and will be removed in a future version. Use --command-config instead.",
        );
    }
    let named = named.unwrap_or_default();
    let request = request(kind, partitions(args)?);
    let client = client(args)?;
    run_async(async {
        let response = client.call(To::Controller, &request).await?;
        if let Some(refusal) = Refusal::of(response.error_code, None) {
            if refusal.code == ErrorCode::ClusterAuthorizationFailed {
                println_line("Not authorized to perform leader election");
            }
            return Err(refusal.about("the election").into());
        }
        let (mut elected, mut needless, mut failed) = (Vec::new(), Vec::new(), Vec::new());
        for topic in response.replica_election_results {
            for result in topic.partition_result {
                let partition = format!("{}-{}", topic.topic.as_str(), result.partition_id);
                match Refusal::of(result.error_code, result.error_message.as_deref()) {
                    None => elected.push(partition),
                    Some(refusal) if refusal.code == ErrorCode::ElectionNotNeeded => {
                        needless.push(partition);
                    }
                    Some(refusal) => failed.push((partition, refusal)),
                }
            }
        }
        if !elected.is_empty() {
            let elected = joined(elected, ", ");
            println_line(&format!(
                "Successfully completed leader election ({named}) for partitions {elected}"
            ));
        }
        if !needless.is_empty() {
            let needless = joined(needless, ", ");
            println_line(&format!(
                "Valid replica already elected for partitions {needless}"
            ));
        }
        for (partition, refusal) in &failed {
            let reason = java::exception(refusal);
            println_line(&format!(
                "Error completing leader election ({named}) for partition: {partition}: {reason}"
            ));
        }
        match failed.len() {
            0 => Ok(()),
            count => Err(ToolExit::failed(format!(
                "{count} replica(s) could not be elected"
            ))),
        }
    })
}
