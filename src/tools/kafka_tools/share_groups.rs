//! `kafka-share-groups`: lists, describes and deletes share groups, and resets or deletes their start offsets.
//!
//! Like Kafka's tool, it reports a failed request but exits with status 0.

use std::collections::BTreeMap;

use dohle_base::cold::{ColdSort, CollectMap};
use dohle_base::error::ErrorCode;
use dohle_client::{Client, Group, Reads, Refusal, To};
use dohle_command::terminal::{print_text, println_line};
use dohle_protocol::messages::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic;
use dohle_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use dohle_protocol::messages::{
    DeleteShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequest, GroupId, StrBytes, TopicName,
};

use super::consumer_groups::assignment;
use super::flags::{Arity, ToolArgs};
use super::typed_groups::{self, GroupType, or_dash};
use super::{
    ToolExit, check_response, client, java, print_plain_error, reset_offsets, run_async, table,
};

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
    ("topic", Arity::Value),
    ("all-topics", Arity::Nothing),
    ("members", Arity::Nothing),
    ("offsets", Arity::Nothing),
    ("state", Arity::OptionalValue),
    ("verbose", Arity::Nothing),
    ("dry-run", Arity::Nothing),
    ("execute", Arity::Nothing),
    ("to-datetime", Arity::Value),
    ("to-earliest", Arity::Nothing),
    ("to-latest", Arity::Nothing),
];

const SHARE: GroupType = GroupType {
    name: "share",
    states: &["Stable", "Empty", "Dead"],
};

pub fn run(args: &ToolArgs) -> Result<(), ToolExit> {
    let action = typed_groups::action(args, &["topic", "all-topics"])?;
    args.check_exclusive("delete-offsets", &["all-topics"])?;
    let client = client(args)?;
    let outcome = run_async(async {
        let ids = SHARE.selected(&client, args).await?;
        match (action, ids.as_slice()) {
            ("list", _) => SHARE.list(&client, args).await,
            ("delete", _) => SHARE.delete(&client, &ids).await.map(drop),
            ("describe", _) => {
                for id in &ids {
                    describe(&client, id, args).await?;
                }
                Ok(())
            }
            ("delete-offsets", [id]) => delete_offsets(&client, id, args).await,
            (_, [id]) if args.has("group") => reset(&client, id, args).await,
            _ => Err(ToolExit::usage(format!(
                "Option [{action}] takes one [group]"
            ))),
        }
    });
    SHARE.report(outcome, 0)
}

fn group_id(id: &str) -> GroupId {
    GroupId(StrBytes::from_string(id.to_owned()))
}

/// `None` if no group has this id.
async fn find(client: &Client, id: &str) -> Result<Option<Group>, ToolExit> {
    match client.any_group(id).await {
        Ok((group, Reads::Records)) => Ok(Some(group)),
        Ok(_) => Err(ToolExit::failed(format!(
            "{}: Group {id} is not a share group.",
            java::class(ErrorCode::GroupIdNotFound)
        ))),
        Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

async fn describe(client: &Client, id: &str, args: &ToolArgs) -> Result<(), ToolExit> {
    let Some(group) = find(client, id).await? else {
        let class = java::class(ErrorCode::GroupIdNotFound);
        return Err(ToolExit::failed(format!("{class}: Group {id} not found.")));
    };
    let hidden: &[&str] = match args.has("verbose") {
        true => &[],
        false => &[
            "LEADER-EPOCH",
            "MEMBER-EPOCH",
            "GROUP-EPOCH",
            "ASSIGNMENT-EPOCH",
        ],
    };
    if !args.has("members") && !args.has("state") {
        return print_offsets(client, &group, hidden).await;
    }
    if group.members.is_empty() {
        print_plain_error(&format!("\nShare group '{id}' has no active members."));
    }
    if args.has("state") {
        let address = typed_groups::address(client, group.coordinator).await?;
        print_text(&format!("\n{}", state(&group, &address, hidden)));
    } else if !group.members.is_empty() {
        print_text(&format!("\n{}", members(&group, hidden)));
    }
    Ok(())
}

fn state(group: &Group, address: &str, hidden: &[&str]) -> String {
    let columns = [
        ("GROUP", 15),
        ("COORDINATOR (ID)", 25),
        ("STATE", 15),
        ("GROUP-EPOCH", 12),
        ("ASSIGNMENT-EPOCH", 17),
        ("#MEMBERS", 0),
    ];
    let [group_epoch, assignment_epoch] = group.epochs.unwrap_or_default();
    let row = vec![
        group.group.clone(),
        format!("{address}  ({})", group.coordinator),
        group.state.clone(),
        group_epoch.to_string(),
        assignment_epoch.to_string(),
        group.members.len().to_string(),
    ];
    table::spaces_without(hidden, &columns, &[row])
}

fn members(group: &Group, hidden: &[&str]) -> String {
    let columns = [
        ("GROUP", 15),
        ("CONSUMER-ID", 15),
        ("HOST", 15),
        ("CLIENT-ID", 15),
        ("#PARTITIONS", 12),
        ("MEMBER-EPOCH", 13),
        ("ASSIGNMENT", 0),
    ];
    let rows = group.members.iter().map(|member| {
        vec![
            group.group.clone(),
            member.id.clone(),
            member.host.clone(),
            member.client_id.clone(),
            member.owns.len().to_string(),
            or_dash(member.epoch.map(i64::from)),
            assignment(Some(&member.owns)),
        ]
    });
    table::spaces_without(hidden, &columns, &rows.collect::<Vec<_>>())
}

async fn print_offsets(client: &Client, group: &Group, hidden: &[&str]) -> Result<(), ToolExit> {
    let id = &group.group;
    let request = DescribeShareGroupOffsetsRequest {
        groups: vec![DescribeShareGroupOffsetsRequestGroup {
            group_id: group_id(id),
            topics: None,
            ..Default::default()
        }],
        ..Default::default()
    };
    let response = client.call(To::Broker(group.coordinator), &request).await?;
    let known = |number: i64| or_dash((number >= 0).then_some(number));
    let mut rows = BTreeMap::new();
    for described in &response.groups {
        check_response(described.error_code, described.error_message.as_deref())?;
        for topic in &described.topics {
            let name = topic.topic_name.as_str();
            for partition in topic
                .partitions
                .iter()
                .filter(|entry| entry.error_code == 0)
            {
                let row = vec![
                    id.clone(),
                    name.to_owned(),
                    partition.partition_index.to_string(),
                    known(partition.leader_epoch.into()),
                    known(partition.start_offset),
                    known(partition.lag),
                ];
                rows.insert((name, partition.partition_index), row);
            }
        }
    }
    if rows.is_empty() {
        println_line(&format!("\nShare group '{id}' has no offset information."));
        return Ok(());
    }
    let columns = [
        ("GROUP", 15),
        ("TOPIC", 15),
        ("PARTITION", 10),
        ("LEADER-EPOCH", 13),
        ("START-OFFSET", 13),
        ("LAG", 0),
    ];
    let rows: Vec<Vec<String>> = rows.into_values().collect();
    let table = table::spaces_without(hidden, &columns, &rows);
    print_text(&format!("\n{table}"));
    Ok(())
}

async fn reset(client: &Client, id: &str, args: &ToolArgs) -> Result<(), ToolExit> {
    args.check_exclusive("to-datetime", &["to-earliest", "to-latest"])?;
    args.check_exclusive("to-earliest", &["to-latest"])?;
    if args.has("topic") == args.has("all-topics") {
        return Err(ToolExit::usage(
            "Option [reset-offsets] takes the option: [topic] or [all-topics]",
        ));
    }
    if !args.has("to-datetime") && !args.has("to-earliest") && !args.has("to-latest") {
        return Err(ToolExit::usage(
            "Option [reset-offsets] takes one of these options: [to-datetime], [to-earliest], [to-latest]",
        ));
    }
    let target = reset_offsets::target(args)?;
    let topics = reset_offsets::named(args.all("topic"))?;
    // The group need not exist: setting offsets creates it.
    let group = find(client, id).await?.unwrap_or_default();
    if !group.members.is_empty() {
        return Err(ToolExit::usage(format!("Share group '{id}' is not empty.")));
    }
    let offsets = reset_offsets::wanted(client, &group.committed, &topics, target).await?;
    if args.has("execute") && !offsets.is_empty() {
        client.set_share_offsets(id, &offsets).await?;
    }
    let plan = std::iter::once((id, offsets)).collect_map();
    print_text(&reset_offsets::planned(&plan));
    Ok(())
}

async fn delete_offsets(client: &Client, id: &str, args: &ToolArgs) -> Result<(), ToolExit> {
    let topics = args.all("topic").iter().map(|topic| {
        let name = TopicName(StrBytes::from_string(topic.clone()));
        DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(name)
    });
    let request = DeleteShareGroupOffsetsRequest::default()
        .with_group_id(group_id(id))
        .with_topics(topics.collect());
    let coordinator = client.coordinator(id).await?;
    let response = client.call(To::Broker(coordinator), &request).await?;
    let rows = response.responses.iter().map(|topic| {
        let status = match Refusal::of(topic.error_code, topic.error_message.as_deref()) {
            Some(refusal) => format!("Error: {}", java::message(&refusal)),
            None => "Successful".to_owned(),
        };
        vec![topic.topic_name.to_string(), status]
    });
    let mut rows: Vec<Vec<String>> = rows.collect();
    if let Some(refusal) = Refusal::of(response.error_code, response.error_message.as_deref()) {
        let status = format!("Error: {}", java::message(&refusal));
        println_line(&format!("\n{status}"));
        let topics = args.all("topic").iter();
        rows = topics
            .map(|topic| vec![topic.clone(), status.clone()])
            .collect();
    }
    rows.cold_sort();
    let table = table::spaces(&[("TOPIC", 15), ("STATUS", 0)], &rows);
    print_text(&format!("\n{table}"));
    Ok(())
}
