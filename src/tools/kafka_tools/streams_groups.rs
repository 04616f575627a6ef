//! `kafka-streams-groups`: lists, describes and deletes streams groups, and resets or deletes their offsets.

use std::collections::BTreeSet;

use dohle_base::cold::CollectMap;
use dohle_base::error::ErrorCode;
use dohle_client::{Client, Group, To, When};
use dohle_command::admin::groups::{ends, progress};
use dohle_command::terminal::{print_text, println_line};
use dohle_protocol::messages::streams_group_describe_response::{
    Assignment, DescribedGroup, Subtopology,
};
use dohle_protocol::messages::{
    DeleteTopicsRequest, GroupId, StrBytes, StreamsGroupDescribeRequest, TopicName,
};

use super::flags::{Arity, ToolArgs};
use super::reset_offsets::{self, Plan};
use super::typed_groups::{self, GroupType, or_dash};
use super::{
    ToolExit, check_response, client, consumer_groups, joined, print_plain_error, run_async, table,
};

const ALL_INPUTS: &str = "all-input-topics";
const DELETE_INTERNAL: &str = "delete-internal-topic";
const DELETE_ALL_INTERNAL: &str = "delete-all-internal-topics";
const DELETE_TIMEOUT_MS: i32 = 30_000;

pub const FLAGS: &[(&str, Arity)] = &[
    ("bootstrap-server", Arity::Value),
    ("command-config", Arity::Value),
    ("timeout", Arity::Value),
    ("list", Arity::Nothing),
    ("describe", Arity::Nothing),
    ("delete", Arity::Nothing),
    ("reset-offsets", Arity::Nothing),
    ("delete-offsets", Arity::Nothing),
    ("group", Arity::Value),
    ("all-groups", Arity::Nothing),
    ("input-topic", Arity::Value),
    (ALL_INPUTS, Arity::Nothing),
    (DELETE_INTERNAL, Arity::Value),
    (DELETE_ALL_INTERNAL, Arity::Nothing),
    ("members", Arity::Nothing),
    ("offsets", Arity::Nothing),
    ("state", Arity::OptionalValue),
    ("verbose", Arity::Nothing),
    ("dry-run", Arity::Nothing),
    ("execute", Arity::Nothing),
    ("export", Arity::Nothing),
    ("to-offset", Arity::Value),
    ("to-datetime", Arity::Value),
    ("by-duration", Arity::Value),
    ("to-earliest", Arity::Nothing),
    ("to-latest", Arity::Nothing),
    ("to-current", Arity::Nothing),
    ("shift-by", Arity::Value),
    ("from-file", Arity::Value),
];

const STREAMS: GroupType = GroupType {
    name: "streams",
    states: &[
        "Stable",
        "Dead",
        "Empty",
        "Assigning",
        "Reconciling",
        "NotReady",
    ],
};

pub fn run(args: &ToolArgs) -> Result<(), ToolExit> {
    let action = typed_groups::action(args, &["input-topic", ALL_INPUTS])?;
    for option in [DELETE_INTERNAL, DELETE_ALL_INTERNAL] {
        args.check_exclusive(option, &["list", "describe", "delete-offsets", "dry-run"])?;
    }
    args.check_exclusive(DELETE_INTERNAL, &["delete", DELETE_ALL_INTERNAL])?;
    let client = client(args)?;
    let outcome = run_async(async {
        let ids = STREAMS.selected(&client, args).await?;
        match action {
            "list" => STREAMS.list(&client, args).await,
            "delete" => delete(&client, &ids, args).await,
            "reset-offsets" => reset(&client, &ids, args).await,
            _ => {
                for id in &ids {
                    let found = StreamsGroup::find(&client, id).await?;
                    if action == "describe" {
                        describe(&client, &found, args).await?;
                    } else {
                        let args = args.with_values("topic", found.selected_inputs(args));
                        consumer_groups::delete_offsets(&client, &args).await?;
                    }
                }
                Ok(())
            }
        }
    });
    STREAMS.report(outcome, 1)
}

struct StreamsGroup {
    /// The offsets, and the partitions of the active tasks.
    group: Group,
    description: DescribedGroup,
}

impl StreamsGroup {
    async fn find(client: &Client, id: &str) -> Result<Self, ToolExit> {
        let group = client.group(id).await?;
        let request = StreamsGroupDescribeRequest {
            group_ids: vec![GroupId(StrBytes::from_string(id.to_owned()))],
            ..StreamsGroupDescribeRequest::default()
        };
        let response = client.call(To::Broker(group.coordinator), &request).await?;
        let Some(description) = response.groups.into_iter().next() else {
            return Err(ToolExit::failed(format!(
                "Streams group '{id}' does not exist."
            )));
        };
        check_response(description.error_code, description.error_message.as_deref())?;
        Ok(Self { group, description })
    }

    fn subtopologies(&self) -> &[Subtopology] {
        let topology = self.description.topology.as_ref();
        let parts = topology.and_then(|topology| topology.subtopologies.as_deref());
        parts.unwrap_or_default()
    }

    fn is_input(&self, topic: &str) -> bool {
        let parts = self.subtopologies().iter();
        let mut sources = parts.flat_map(|part| &part.source_topics);
        sources.any(|source| source.as_str() == topic)
    }

    /// `input` is `topic` or `topic:partitions`.
    fn reads(&self, input: &str) -> bool {
        let topic = input.split_once(':').map_or(input, |(topic, _)| topic);
        let mut committed = self.group.committed.keys();
        self.is_input(topic) || committed.any(|key| &*key.topic == topic)
    }

    /// The selected input topics, each as `topic` or `topic:partition`.
    fn selected_inputs(&self, args: &ToolArgs) -> Vec<String> {
        if !args.has(ALL_INPUTS) {
            return args.all("input-topic").to_vec();
        }
        let inputs = self.group.committed.keys();
        let inputs = inputs.filter(|key| self.is_input(&key.topic));
        let inputs = inputs.map(|key| format!("{}:{}", key.topic, key.partition.0));
        inputs.collect()
    }

    /// The internal topics that the options select for deletion.
    fn selected_internal_topics(&self, args: &ToolArgs) -> Result<BTreeSet<String>, ToolExit> {
        let id = &self.group.group;
        let topics = self.subtopologies().iter().flat_map(|part| {
            let changelogs = part.state_changelog_topics.iter();
            changelogs.chain(&part.repartition_source_topics)
        });
        let topics = topics.map(|topic| topic.name.to_string());
        // An input topic can also serve as a changelog topic, but must not be deleted.
        let topics = topics
            .filter(|topic| !self.is_input(topic) && has_internal_name(id, topic))
            .collect_set();
        if args.has(DELETE_ALL_INTERNAL) {
            return Ok(topics);
        }
        let named = args.all(DELETE_INTERNAL);
        match named.iter().find(|topic| !topics.contains(*topic)) {
            Some(topic) => Err(ToolExit::failed(format!(
                "'{topic}' is not an internal topic of the group '{id}'."
            ))),
            None => Ok(named.iter().cloned().collect()),
        }
    }
}

/// Whether `topic` is a name that Kafka Streams generates for the application's internal topics.
fn has_internal_name(application: &str, topic: &str) -> bool {
    const ENDINGS: [&str; 4] = [
        "-changelog",
        "-repartition",
        "-subscription-registration-topic",
        "-subscription-response-topic",
    ];
    let is_join = topic.contains("-KTABLE-FK-JOIN-SUBSCRIPTION-") && topic.ends_with("-topic");
    topic.starts_with(&format!("{application}-"))
        && (is_join || ENDINGS.iter().any(|ending| topic.ends_with(ending)))
}

async fn delete_topics(client: &Client, topics: BTreeSet<String>) -> Result<(), ToolExit> {
    if topics.is_empty() {
        return Ok(());
    }
    let names = topics.into_iter().map(StrBytes::from_string).map(TopicName);
    let request = DeleteTopicsRequest::default()
        .with_topic_names(names.collect())
        .with_timeout_ms(DELETE_TIMEOUT_MS);
    for topic in client.call(To::Controller, &request).await?.responses {
        if topic.error_code != ErrorCode::UnknownTopicOrPartition.code() {
            check_response(topic.error_code, topic.error_message.as_deref())?;
        }
    }
    Ok(())
}

async fn delete(client: &Client, ids: &[String], args: &ToolArgs) -> Result<(), ToolExit> {
    // The topology is deleted with the group, so it is read first.
    let mut internal = Vec::new();
    if args.has(DELETE_ALL_INTERNAL) {
        for id in ids {
            let found = StreamsGroup::find(client, id).await?;
            internal.push((id, found.selected_internal_topics(args)?));
        }
    }
    let deleted = STREAMS.delete(client, ids).await?;
    for (id, topics) in internal {
        if deleted.contains(id) && !topics.is_empty() {
            delete_topics(client, topics).await?;
            println_line(&format!(
                "Deletion of associated internal topics of the streams groups ('{id}') was successful."
            ));
        }
    }
    Ok(())
}

async fn reset(client: &Client, ids: &[String], args: &ToolArgs) -> Result<(), ToolExit> {
    let scopes = ["input-topic", ALL_INPUTS, "from-file"];
    if !scopes.iter().any(|scope| args.has(scope)) {
        return Err(ToolExit::usage(
            "One of the reset scopes should be defined: --all-input-topics, --input-topic.",
        ));
    }
    let mut plan = Plan::new();
    for id in ids {
        let found = StreamsGroup::find(client, id).await?;
        if !found.group.members.is_empty() {
            println_line(&format!(
                "\nError: Assignments can only be reset if the group '{id}' is inactive, but the current state is {}.",
                found.group.state
            ));
            continue;
        }
        let internal = found.selected_internal_topics(args)?;
        let inputs = found.selected_inputs(args);
        if !inputs.iter().all(|input| found.reads(input)) {
            println_line(&format!(
                "\nError: One or more topics are not part of the group '{id}'."
            ));
            continue;
        }
        if !inputs.is_empty() || args.has("from-file") {
            let args = args.with_values("topic", inputs);
            plan.extend(reset_offsets::apply(client, std::slice::from_ref(id), &args).await?);
        }
        if args.has("execute") {
            delete_topics(client, internal).await?;
        }
    }
    if args.has("export") {
        print_text(&reset_offsets::exported(&plan));
        return Ok(());
    }
    let mut rows = Vec::new();
    for (id, offsets) in &plan {
        rows.extend(offsets.iter().map(|(key, offset)| {
            vec![
                (*id).to_owned(),
                key.topic.to_string(),
                key.partition.0.to_string(),
                offset.to_string(),
            ]
        }));
    }
    let columns = [
        ("GROUP", 30),
        ("TOPIC", 30),
        ("PARTITION", 10),
        ("NEW-OFFSET", 15),
    ];
    print_text(&format!("\n{}", table::spaces(&columns, &rows)));
    Ok(())
}

async fn describe(client: &Client, found: &StreamsGroup, args: &ToolArgs) -> Result<(), ToolExit> {
    let (group, is_verbose) = (&found.group, args.has("verbose"));
    if group.members.is_empty() {
        let id = &group.group;
        let notice = format!("Streams group '{id}' has no active members.");
        match args.has("state") {
            true => println_line(&format!("\nError: {notice}")),
            false => print_plain_error(&notice),
        }
    }
    if args.has("state") {
        let address = typed_groups::address(client, group.coordinator).await?;
        print_text(&state(found, &address, is_verbose));
    } else if !args.has("members") {
        print_text(&offsets(client, group, is_verbose).await?);
    } else if !group.members.is_empty() {
        print_text(&members(&found.description, is_verbose));
    }
    Ok(())
}

fn state(found: &StreamsGroup, address: &str, is_verbose: bool) -> String {
    let columns = [
        ("GROUP", 15),
        ("COORDINATOR (ID)", 25),
        ("STATE", 25),
        ("GROUP-EPOCH", 15),
        ("TARGET-ASSIGNMENT-EPOCH", 25),
        ("#MEMBERS", 0),
    ];
    let row = vec![
        found.group.group.clone(),
        format!("{address} ({})", found.group.coordinator),
        found.group.state.clone(),
        found.description.group_epoch.to_string(),
        found.description.assignment_epoch.to_string(),
        found.group.members.len().to_string(),
    ];
    let hidden: &[&str] = match is_verbose {
        true => &[],
        false => &["GROUP-EPOCH", "TARGET-ASSIGNMENT-EPOCH"],
    };
    table::spaces_without(hidden, &columns, &[row])
}

/// For example `ACTIVE: 0:[0,1]; STANDBY: 1:[2]; `.
fn tasks(prefix: &str, assignment: &Assignment) -> String {
    let mut text = String::new();
    for (role, tasks) in [
        ("ACTIVE", &assignment.active_tasks),
        ("STANDBY", &assignment.standby_tasks),
        ("WARMUP", &assignment.warmup_tasks),
    ] {
        if !tasks.is_empty() {
            text += &format!("{prefix}{role}: ");
        }
        for ids in tasks {
            let partitions = joined(&ids.partitions, ",");
            text += &format!("{}:[{partitions}]; ", ids.subtopology_id.as_str());
        }
    }
    text
}

fn members(group: &DescribedGroup, is_verbose: bool) -> String {
    let columns = [
        ("GROUP", 15),
        ("TARGET-ASSIGNMENT-EPOCH", 25),
        ("TOPOLOGY-EPOCH", 14),
        ("MEMBER", 15),
        ("MEMBER-PROTOCOL", 15),
        ("MEMBER-EPOCH", 15),
        ("PROCESS", 15),
        ("CLIENT-ID", 15),
        ("ASSIGNMENTS", 0),
    ];
    let topology_epoch = group
        .topology
        .as_ref()
        .map(|topology| i64::from(topology.epoch));
    let rows = group.members.iter().map(|member| {
        let mut assignments = tasks("", &member.assignment);
        if is_verbose {
            assignments += &tasks("TARGET-", &member.target_assignment);
        }
        let protocol = if member.is_classic {
            "classic"
        } else {
            "streams"
        };
        vec![
            group.group_id.to_string(),
            group.assignment_epoch.to_string(),
            or_dash(topology_epoch),
            member.member_id.to_string(),
            protocol.to_owned(),
            member.member_epoch.to_string(),
            member.process_id.to_string(),
            member.client_id.to_string(),
            assignments,
        ]
    });
    let hidden: &[&str] = match is_verbose {
        true => &[],
        false => &[
            "TARGET-ASSIGNMENT-EPOCH",
            "TOPOLOGY-EPOCH",
            "MEMBER-PROTOCOL",
            "MEMBER-EPOCH",
        ],
    };
    table::spaces_without(hidden, &columns, &rows.collect::<Vec<_>>())
}

async fn offsets(client: &Client, group: &Group, is_verbose: bool) -> Result<String, ToolExit> {
    let ends = ends(client, group).await?;
    let leaders = client.leaders_of(ends.keys()).await?;
    let starts = client.offsets(&leaders, When::Start, false).await?;
    let rows = progress(group, &ends).into_iter().map(|row| {
        let start = starts
            .get(&row.partition)
            .and_then(|result| result.as_ref().ok());
        // Kafka Streams reads a partition without a committed offset from its start.
        let position = row.committed.or(start.map(|start| start.offset));
        let epoch = group.leader_epochs.get(&row.partition).copied();
        vec![
            group.group.clone(),
            row.partition.topic.to_string(),
            row.partition.partition.0.to_string(),
            or_dash(row.committed),
            or_dash(epoch.map(i64::from)),
            or_dash(row.end),
            or_dash(row.end.zip(position).map(|(end, position)| end - position)),
        ]
    });
    let rows: Vec<Vec<String>> = rows.collect();
    let columns = [
        ("GROUP", 15),
        ("TOPIC", 15),
        ("PARTITION", 10),
        ("CURRENT-OFFSET", 15),
        ("LEADER-EPOCH", 15),
        ("LOG-END-OFFSET", 15),
        ("OFFSET-LAG", if is_verbose { 15 } else { 0 }),
    ];
    let hidden: &[&str] = match is_verbose {
        true => &[],
        false => &["CURRENT-OFFSET", "LEADER-EPOCH", "LOG-END-OFFSET"],
    };
    Ok(table::spaces_without(hidden, &columns, &rows))
}

#[cfg(test)]
mod tests {
    use dohle_protocol::messages::streams_group_describe_response::TaskIds;

    use super::*;

    #[test]
    fn only_generated_names_are_internal() {
        assert!(has_internal_name("app", "app-counts-changelog"));
        assert!(!has_internal_name("app", "other-counts-changelog"));
        assert!(!has_internal_name("app", "app-orders"));
    }

    #[test]
    fn a_topic_that_the_group_has_never_read_is_not_reset() {
        let committed = [(dohle_base::types::TopicPartition::new("orders", 0), 5)];
        let found = StreamsGroup {
            group: Group {
                committed: committed.into_iter().collect(),
                ..Group::default()
            },
            description: DescribedGroup::default(),
        };
        assert!(found.reads("orders") && found.reads("orders:0,1"));
        assert!(!found.reads("order"));
    }

    #[test]
    fn tasks_are_listed_by_role() {
        let ids = |partitions: &[i32]| TaskIds {
            subtopology_id: StrBytes::from_static_str("0"),
            partitions: partitions.to_vec(),
            ..TaskIds::default()
        };
        let assignment = Assignment {
            active_tasks: vec![ids(&[0, 1])],
            warmup_tasks: vec![ids(&[2])],
            ..Assignment::default()
        };
        assert_eq!(tasks("", &assignment), "ACTIVE: 0:[0,1]; WARMUP: 0:[2]; ");
    }
}
