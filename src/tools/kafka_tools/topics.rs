//! `kafka-topics`: lists, describes, creates, alters and deletes topics.

use std::collections::BTreeSet;

use dohle_base::cold::ColdSort;
use dohle_base::error::ErrorCode;
use dohle_base::types::TopicId;
use dohle_client::facts::soon;
use dohle_client::{Client, DescribedTopic, Refusal, To};
use dohle_command::admin::configs::{self, Resource};
use dohle_command::admin::reassignments::{Moving, moving};
use dohle_command::terminal::{print_text, println_line};
use dohle_protocol::messages::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsTopic,
};
use dohle_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use dohle_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use dohle_protocol::messages::describe_topic_partitions_response::DescribeTopicPartitionsResponsePartition as Partition;
use dohle_protocol::messages::{
    BrokerId, CreatePartitionsRequest, CreateTopicsRequest, DeleteTopicsRequest, TopicName, text,
};

use super::flags::{Arity, ToolArgs};
use super::{ToolExit, client, java, joined, print_plain_error, run_async, topic_pattern};

pub const FLAGS: &[(&str, Arity)] = &[
    ("bootstrap-server", Arity::Value),
    ("command-config", Arity::Value),
    ("list", Arity::Nothing),
    ("create", Arity::Nothing),
    ("delete", Arity::Nothing),
    ("alter", Arity::Nothing),
    ("describe", Arity::Nothing),
    ("topic", Arity::Value),
    ("topic-id", Arity::Value),
    ("config", Arity::Value),
    ("delete-config", Arity::Value),
    ("partitions", Arity::Value),
    ("replication-factor", Arity::Value),
    ("replica-assignment", Arity::Value),
    ("under-replicated-partitions", Arity::Nothing),
    ("unavailable-partitions", Arity::Nothing),
    ("under-min-isr-partitions", Arity::Nothing),
    ("at-min-isr-partitions", Arity::Nothing),
    ("topics-with-overrides", Arity::Nothing),
    ("if-exists", Arity::Nothing),
    ("if-not-exists", Arity::Nothing),
    ("exclude-internal", Arity::Nothing),
    ("partition-size-limit-per-response", Arity::Value),
];

const ACTIONS: [&str; 5] = ["list", "create", "delete", "alter", "describe"];
const TIMEOUT_MS: i32 = 30_000;
/// The config source code of a default value.
const DEFAULT: i8 = 5;

pub fn run(args: &ToolArgs) -> Result<(), ToolExit> {
    let mut actions = ACTIONS.iter().filter(|action| args.has(action));
    let (Some(action), None) = (actions.next(), actions.next()) else {
        return Err(ToolExit::usage(
            "Command must include exactly one action: --list, --describe, --create, --alter or --delete",
        ));
    };
    check(args, action)?;
    let client = client(args)?;
    let done = run_async(async {
        args.once(&[
            "topic",
            "topic-id",
            "partitions",
            "replication-factor",
            "replica-assignment",
        ])?;
        match *action {
            "list" => {
                let topics = topics(&client, args).await?;
                println_line(&topics.join("\n"));
                Ok(())
            }
            "create" => create(&client, args).await,
            "delete" => delete(&client, args).await,
            "alter" => alter(&client, args).await,
            _ => describe(&client, args).await,
        }
    });
    done.map_err(|ended| match ended.is_reported() {
        true => ended,
        // Print to standard output, as Kafka's tool does.
        false => {
            println_line(&format!(
                "Error while executing topic command : {}",
                ended.message
            ));
            ToolExit::quietly(1)
        }
    })
}

/// The options that filter the partitions of `--describe`.
const REPORTS: [&str; 4] = [
    "under-replicated-partitions",
    "under-min-isr-partitions",
    "at-min-isr-partitions",
    "unavailable-partitions",
];

/// Rejects options that would be ignored, so that `--delete --partitions 0` cannot delete a topic.
fn check(args: &ToolArgs, action: &str) -> Result<(), ToolExit> {
    if args.has("delete-config") {
        print_plain_error(
            "delete-config option is no longer supported and deprecated since version 4.0. The config will be fully removed in future releases.",
        );
    }
    if !args.has("bootstrap-server") {
        return Err(ToolExit::usage("--bootstrap-server must be specified"));
    }
    match action {
        "describe" if args.has("if-exists") && !args.has("topic") && !args.has("topic-id") => {
            return Err(ToolExit::usage(
                "--topic or --topic-id is required to describe a topic",
            ));
        }
        "alter" if args.has("config") => {
            return Err(ToolExit::usage(
                "Option combination \"[[config], [bootstrap-server]]\" can't be used with option \"[alter]\" (To alter topic configurations, the kafka-configs tool can be used.)",
            ));
        }
        "list" | "describe" => {}
        "alter" => args.needs(&["topic", "partitions"])?,
        _ => args.needs(&["topic"])?,
    }
    let of_actions: [(&[&str], &[&str]); 6] = [
        (
            &["config", "replication-factor", "if-not-exists"],
            &["create"],
        ),
        (&["partitions", "replica-assignment"], &["create", "alter"]),
        (&REPORTS, &["describe"]),
        (&["topics-with-overrides"], &["describe"]),
        (&["if-exists"], &["alter", "delete", "describe"]),
        (&["exclude-internal"], &["list", "describe"]),
    ];
    let foreign = of_actions
        .iter()
        .filter(|(_, actions)| !actions.contains(&action));
    for option in foreign.flat_map(|(options, _)| *options) {
        args.check_exclusive(option, &[action])?;
    }
    if action == "create" {
        args.check_exclusive("replica-assignment", &["partitions", "replication-factor"])?;
    }
    REPORTS
        .iter()
        .try_for_each(|report| args.check_exclusive(report, &["topics-with-overrides"]))
}

/// Fails with the broker's error message, or with the error's name if there is no message.
fn refused(refusal: Refusal) -> ToolExit {
    ToolExit::failed(refusal.told.unwrap_or_else(|| refusal.code.to_string()))
}

/// The topics whose whole names match the regular expression. Commas separate alternatives.
async fn topics(client: &Client, args: &ToolArgs) -> Result<Vec<String>, ToolExit> {
    let wanted = args.text("topic").map(topic_pattern).transpose()?;
    let without_internal = args.has("exclude-internal");
    let found = client.metadata(None, false).await?.topics;
    let names = found.iter().filter_map(|topic| {
        let name = topic.name.as_ref()?.as_str();
        let fits = wanted.iter().all(|wanted| wanted.is_match(name));
        (fits && !(without_internal && topic.is_internal)).then(|| name.to_owned())
    });
    let mut names: Vec<String> = names.collect();
    names.sort();
    Ok(names)
}

/// Like `topics`, for actions that require a matching topic.
async fn existing(client: &Client, args: &ToolArgs) -> Result<Vec<String>, ToolExit> {
    let found = topics(client, args).await?;
    match args.text("topic").filter(|topic| !topic.is_empty()) {
        Some(topic) if found.is_empty() && !args.has("if-exists") => Err(ToolExit::failed(
            format!("Topic '{topic}' does not exist as expected"),
        )),
        _ => Ok(found),
    }
}

/// Parses `1:2,2:3`, which lists the replicas of partition 0, partition 1, and so on.
fn assignment(args: &ToolArgs) -> Result<Vec<Vec<BrokerId>>, ToolExit> {
    let Some(text) = args
        .text("replica-assignment")
        .filter(|text| !text.is_empty())
    else {
        return Ok(Vec::new());
    };
    let mut partitions: Vec<Vec<BrokerId>> = Vec::new();
    for partition in text.split(',') {
        let ids = partition.split(':').map(|id| id.trim().parse::<i32>());
        let ids: Result<Vec<i32>, _> = ids.collect();
        let ids =
            ids.map_err(|_| ToolExit::failed(format!("For input string: \"{partition}\"")))?;
        let mut seen = BTreeSet::new();
        let twice: BTreeSet<i32> = ids.iter().copied().filter(|id| !seen.insert(*id)).collect();
        if !twice.is_empty() {
            return Err(ToolExit::failed(format!(
                "Partition replica lists may not contain duplicate entries: {}",
                joined(twice, ",")
            )));
        }
        if partitions
            .first()
            .is_some_and(|first| first.len() != ids.len())
        {
            let at = partitions.len();
            return Err(ToolExit::failed(format!(
                "Partition {at} has different replication factor: {ids:?}"
            )));
        }
        partitions.push(ids.into_iter().map(BrokerId).collect());
    }
    Ok(partitions)
}

async fn create(client: &Client, args: &ToolArgs) -> Result<(), ToolExit> {
    let name = args.text("topic").unwrap_or_default();
    if name.contains(['.', '_']) {
        println_line(
            "WARNING: Due to limitations in metric names, topics with a period ('.') or underscore ('_') could collide. \
             To avoid issues it is best to use either, but not both.",
        );
    }
    let partitions = args.number::<i32>("partitions")?;
    let replicas = args.number::<i16>("replication-factor")?;
    if partitions.is_some_and(|count| count < 1) {
        return Err(ToolExit::failed("The partitions must be greater than 0"));
    }
    if replicas.is_some_and(|count| count < 1) {
        return Err(ToolExit::failed(
            "The replication factor must be between 1 and 32767 inclusive",
        ));
    }
    let configs = args.all("config").iter().map(|config| {
        let pair = config.split_once('=');
        let (key, value) = pair.ok_or_else(|| {
            ToolExit::failed(
                "requirement failed: Invalid topic config: all configs to be added must be in the format \"key=val\".",
            )
        })?;
        let config = CreatableTopicConfig::default().with_name(text(key.trim()));
        Ok(config.with_value(Some(text(value.trim()))))
    });
    let assigned = assignment(args)?.into_iter().zip(0..);
    let assigned = assigned.map(|(brokers, index)| {
        let partition = CreatableReplicaAssignment::default().with_partition_index(index);
        partition.with_broker_ids(brokers)
    });
    let topic = CreatableTopic::default()
        .with_name(TopicName(text(name)))
        .with_num_partitions(partitions.unwrap_or(-1))
        .with_replication_factor(replicas.unwrap_or(-1))
        .with_assignments(assigned.collect())
        .with_configs(configs.collect::<Result<_, ToolExit>>()?);
    let request = CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(TIMEOUT_MS);
    let response = client.call(To::Controller, &request).await?;
    let mut results = response.topics.iter();
    let refusal =
        results.find_map(|result| Refusal::of(result.error_code, result.error_message.as_deref()));
    match refusal {
        None => println_line(&format!("Created topic {name}.")),
        Some(refusal) => {
            let exists = refusal.code == ErrorCode::TopicAlreadyExists;
            if !(exists && args.has("if-not-exists")) {
                return Err(refused(refusal));
            }
        }
    }
    Ok(())
}

async fn delete(client: &Client, args: &ToolArgs) -> Result<(), ToolExit> {
    let topics = existing(client, args).await?;
    if topics.is_empty() {
        return Ok(());
    }
    let names = topics.iter().map(|name| TopicName(text(name)));
    let request = DeleteTopicsRequest::default()
        .with_topic_names(names.collect())
        .with_timeout_ms(TIMEOUT_MS);
    let response = client.call(To::Controller, &request).await?;
    let mut results = response.responses.iter();
    let refusal =
        results.find_map(|result| Refusal::of(result.error_code, result.error_message.as_deref()));
    refusal.map_or(Ok(()), |refusal| Err(refused(refusal)))
}

async fn alter(client: &Client, args: &ToolArgs) -> Result<(), ToolExit> {
    let count = args.number::<i32>("partitions")?.unwrap_or_default();
    let assigned = assignment(args)?;
    let mut changed = Vec::new();
    for name in existing(client, args).await? {
        let there = client.topic(&name, false).await?.partitions.len();
        let new = assigned
            .iter()
            .skip(there)
            .map(|brokers| CreatePartitionsAssignment::default().with_broker_ids(brokers.clone()));
        let new: Vec<_> = new.collect();
        changed.push(
            CreatePartitionsTopic::default()
                .with_name(TopicName(text(&name)))
                .with_count(count)
                .with_assignments((!assigned.is_empty()).then_some(new)),
        );
    }
    if changed.is_empty() {
        return Ok(());
    }
    let request = CreatePartitionsRequest::default()
        .with_topics(changed)
        .with_timeout_ms(TIMEOUT_MS);
    let response = client.call(To::Controller, &request).await?;
    let mut results = response.results.iter();
    let refusal =
        results.find_map(|result| Refusal::of(result.error_code, result.error_message.as_deref()));
    refusal.map_or(Ok(()), |refusal| Err(refused(refusal)))
}

/// The filter for the partitions to describe.
struct PartitionFilter<'a> {
    given: &'a ToolArgs,
    live: BTreeSet<i32>,
    moving: Vec<Moving>,
}

impl PartitionFilter<'_> {
    fn moves(&self, topic: &str, state: &Partition) -> Option<&Moving> {
        let key = (topic, state.partition_index);
        let at = self.moving.binary_search_by_key(&key, |reassignment| {
            (reassignment.topic.as_str(), reassignment.partition)
        });
        self.moving.get(at.ok()?)
    }

    /// The partition's replication factor, excluding replicas that a reassignment is still adding.
    fn factor(&self, topic: &str, state: &Partition) -> usize {
        let adding = self.moves(topic, state).map(|moves| &moves.adding);
        let replicas = state.replica_nodes.iter();
        replicas
            .filter(|id| adding.is_none_or(|adding| !adding.contains(id)))
            .count()
    }
}

async fn describe(client: &Client, args: &ToolArgs) -> Result<(), ToolExit> {
    let id = args.text("topic-id");
    let names = match id.filter(|id| *id != TopicId::ZERO.to_string()) {
        Some(wanted) => {
            let found = client.metadata(None, false).await?.topics;
            let found = found
                .iter()
                .find(|topic| TopicId(topic.topic_id).to_string() == wanted);
            let name = found.and_then(|topic| Some(topic.name.as_ref()?.to_string()));
            if name.is_none() && !args.has("if-exists") {
                return Err(ToolExit::failed(format!(
                    "TopicId '{wanted}' does not exist as expected"
                )));
            }
            name.into_iter().collect()
        }
        None => existing(client, args).await?,
    };
    let brokers = client.live_brokers().await?;
    let wanted = PartitionFilter {
        given: args,
        live: brokers.iter().map(|broker| broker.node_id.0).collect(),
        // A user without permission to list reassignments still gets the rest of the description.
        moving: soon(moving(client)).await.unwrap_or_default(),
    };
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    for topic in client.describe_topics(&names).await? {
        let configs = configs::describe(client, &Resource::topic(&topic.name)).await?;
        print_text(&shown(&topic, &configs, &wanted));
    }
    Ok(())
}

fn ids(brokers: &[BrokerId]) -> String {
    let ids: Vec<String> = brokers.iter().map(|id| id.0.to_string()).collect();
    ids.join(",")
}

fn shown(
    topic: &DescribedTopic,
    configs: &[DescribeConfigsResourceResult],
    filter: &PartitionFilter<'_>,
) -> String {
    let only = |name| filter.given.has(name);
    let is_report = REPORTS.iter().any(|name| only(name));
    let set = configs.iter();
    let mut set: Vec<_> = set
        .filter(|config| config.config_source != DEFAULT)
        .collect();
    set.cold_sort_by_key(|config| java::place_in_map(config.name.as_str(), configs.len()));
    let set: Vec<String> = set
        .into_iter()
        .map(|config| {
            let value = config.value.as_ref().map_or("null", |value| value.as_str());
            format!("{}={value}", config.name.as_str())
        })
        .collect();
    let DescribedTopic {
        name,
        id,
        partitions,
    } = topic;
    let mut text = String::new();
    if !is_report && (!only("topics-with-overrides") || !set.is_empty()) {
        let factor = partitions
            .first()
            .map_or(0, |first| filter.factor(name, first));
        text += &format!(
            "Topic: {name}\tTopicId: {id}\tPartitionCount: {}\tReplicationFactor: {factor}\tConfigs: {}\n",
            partitions.len(),
            set.join(",")
        );
    }
    if only("topics-with-overrides") {
        return text;
    }
    let min_isr = configs
        .iter()
        .find(|config| config.name.as_str() == "min.insync.replicas");
    let min_isr = min_isr.and_then(|config| config.value.as_ref()?.parse().ok());
    let min_isr: usize = min_isr.unwrap_or(1);
    for state in partitions {
        let (leader, isr) = (state.leader_id.0, state.isr_nodes.len());
        let is_wanted = !is_report
            || (only("under-replicated-partitions") && isr < filter.factor(name, state))
            || (only("unavailable-partitions") && !filter.live.contains(&leader))
            || (only("under-min-isr-partitions") && (leader < 0 || isr < min_isr))
            || (only("at-min-isr-partitions") && isr == min_isr);
        if !is_wanted {
            continue;
        }
        let leader = match leader {
            0.. => leader.to_string(),
            _ => "none".to_owned(),
        };
        // Brokers before 4.0 do not report the ELR.
        let elr = |nodes: &Option<Vec<BrokerId>>| nodes.as_deref().map_or("N/A".to_owned(), ids);
        let moves = filter.moves(name, state).map_or(String::new(), |moves| {
            let (adding, removing) = (ids(&moves.adding), ids(&moves.removing));
            format!("\tAdding Replicas: {adding}\tRemoving Replicas: {removing}")
        });
        text += &format!(
            "\tTopic: {name}\tPartition: {}\tLeader: {leader}\tReplicas: {}\tIsr: {}{moves}\tElr: {}\tLastKnownElr: {}\n",
            state.partition_index,
            ids(&state.replica_nodes),
            ids(&state.isr_nodes),
            elr(&state.eligible_leader_replicas),
            elr(&state.last_known_elr),
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn given(words: &str) -> ToolArgs {
        let words: Vec<String> = words.split_whitespace().map(str::to_owned).collect();
        ToolArgs::parse(FLAGS, &words).unwrap()
    }

    fn described() -> (DescribedTopic, Vec<DescribeConfigsResourceResult>) {
        let partition = |index, leader: i32, isr: &[i32]| {
            Partition::default()
                .with_partition_index(index)
                .with_leader_id(BrokerId(leader))
                .with_replica_nodes(vec![BrokerId(1), BrokerId(2)])
                .with_isr_nodes(isr.iter().copied().map(BrokerId).collect())
                .with_eligible_leader_replicas(Some(Vec::new()))
                .with_last_known_elr(Some(Vec::new()))
        };
        let config = |name: &str, value: &str, source| {
            DescribeConfigsResourceResult::default()
                .with_name(text(name))
                .with_value(Some(text(value)))
                .with_config_source(source)
        };
        let topic = DescribedTopic {
            name: "a".to_owned(),
            id: TopicId::ZERO,
            partitions: vec![partition(0, 1, &[1, 2]), partition(1, -1, &[2])],
        };
        let configs = vec![
            config("cleanup.policy", "delete", 5),
            config("min.insync.replicas", "2", 3),
            config("retention.ms", "5", 1),
        ];
        (topic, configs)
    }

    /// The expected output is that of Kafka's tool.
    #[test]
    fn topics_are_described_as_by_kafka() {
        let head = "Topic: a\tTopicId: AAAAAAAAAAAAAAAAAAAAAA\tPartitionCount: 2\tReplicationFactor: 2\tConfigs: min.insync.replicas=2,retention.ms=5\n";
        let first =
            "\tTopic: a\tPartition: 0\tLeader: 1\tReplicas: 1,2\tIsr: 1,2\tElr: \tLastKnownElr: \n";
        let second = "\tTopic: a\tPartition: 1\tLeader: none\tReplicas: 1,2\tIsr: 2\tElr: \tLastKnownElr: \n";
        let table = [
            ("--describe", [head, first, second].concat()),
            ("--describe --topics-with-overrides", head.to_owned()),
            (
                "--describe --under-replicated-partitions",
                second.to_owned(),
            ),
            ("--describe --unavailable-partitions", second.to_owned()),
            ("--describe --under-min-isr-partitions", second.to_owned()),
            ("--describe --at-min-isr-partitions", first.to_owned()),
        ];
        for (words, expected) in table {
            let given = given(words);
            let wanted = PartitionFilter {
                given: &given,
                live: BTreeSet::from([1, 2]),
                moving: Vec::new(),
            };
            let (topic, configs) = described();
            assert_eq!(shown(&topic, &configs, &wanted), expected, "{words}");
        }
    }

    #[test]
    fn a_replica_that_is_being_added_is_not_missing() {
        let rendered = |words: &str| {
            let moves = Moving {
                topic: "a".to_owned(),
                partition: 1,
                replicas: vec![BrokerId(1), BrokerId(2)],
                adding: vec![BrokerId(1)],
                removing: Vec::new(),
            };
            let wanted = PartitionFilter {
                given: &given(words),
                live: BTreeSet::new(),
                moving: vec![moves],
            };
            let (topic, configs) = described();
            shown(&topic, &configs, &wanted)
        };
        assert_eq!(rendered("--describe --under-replicated-partitions"), "");
        assert!(
            rendered("--describe").contains("Isr: 2\tAdding Replicas: 1\tRemoving Replicas: \tElr")
        );
    }

    #[test]
    fn replicas_are_assigned_by_hand() {
        let assigned = |text: &str| assignment(&given(&format!("--replica-assignment {text}")));
        let ids = |ids: [i32; 2]| ids.map(BrokerId).to_vec();
        assert_eq!(assigned("1:2,2:3"), Ok(vec![ids([1, 2]), ids([2, 3])]));
        for (text, part) in [
            ("1:1", "duplicate"),
            ("1:2,3", "different replication factor"),
            ("1:x", "For input string"),
        ] {
            assert!(assigned(text).unwrap_err().message.contains(part), "{text}");
        }
    }
}
