//! The page of one consumer, share or streams group: its lag with one hour of history, its partitions and its members.

use std::collections::{BTreeMap, HashMap};

use axum::Extension;
use axum::extract::{Path, State};
use axum::response::Response;
use maud::{Html, html};
use serde::Serialize;

use super::streams::{self, Streams};
use super::{is_dot_segment, lag_text, tone};
use crate::actions;
use crate::admission::viewer::Viewer;
use crate::cluster::findings;
use crate::render::layout::{Section, html_response, page};
use crate::render::plots::{Point, Unit, plot};
use crate::state::ConsoleState;
use crate::topics::topic_pages;
use crate::traffic::{self, LagFields};
use dohle_base::types::TopicPartition;
use dohle_client::facts::soon;
use dohle_client::lag::{self, PartitionLags};
use dohle_client::{Group, GroupMember, Reads};
use dohle_node::Node;
use dohle_pages::components::{Tone, empty, grouped, or_dash, tile};
use dohle_pages::response::{PageError, Params, json_response};

const SHARE: &str = "share";

#[derive(Debug, Serialize)]
struct Partition {
    topic: String,
    partition: i32,
    /// The committed offset. For a share group, the offset at which a consumer group would have the same lag.
    committed: Option<i64>,
    /// A share group has completed all records before this offset.
    #[serde(skip_serializing_if = "Option::is_none")]
    start_offset: Option<i64>,
    end: Option<i64>,
    lag: Option<u64>,
    /// The client id and host of an assigned member.
    client: Option<String>,
    host: Option<String>,
    /// Only a share group assigns a partition to several members.
    members: usize,
}

#[derive(Debug, Serialize)]
struct Member {
    id: String,
    client_id: String,
    host: String,
    instance: Option<String>,
    partitions: usize,
    /// The assigned partitions of each topic.
    assignment: BTreeMap<String, Vec<i32>>,
}

#[derive(Debug, Serialize)]
struct Detail {
    group: String,
    /// `classic`, `consumer`, `share` or `streams`.
    kind: &'static str,
    state: String,
    assignor: String,
    coordinator: i32,
    #[serde(flatten)]
    lag: LagFields,
    members: Vec<Member>,
    partitions: Vec<Partition>,
    /// The exact values in `lag_history`.
    lag_past: Vec<u64>,
    /// `None` if the group reads a topic that the viewer may not describe, because the history covers all topics.
    lag_history: Option<Vec<Point>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    streams: Option<Streams>,
}

async fn describe(state: &ConsoleState, viewer: &Viewer, name: &str) -> Result<Detail, PageError> {
    if !viewer.may_describe_group(name) {
        return Err(PageError::NotFound(format!("group {name}")));
    }
    let (node, client) = (state.node()?, viewer.client()?);
    let described = soon(client.any_group(name)).await;
    let (group, reads) = described.map_err(|error| viewer.filter_error(error))?;
    let mut lags = lag::of_group(&client, &group, reads).await;
    let count = lags.len();
    lags.retain(|partition, _| viewer.may_describe(&partition.topic));
    let total = lag::total(&lags);
    let lag_history = match lags.len() == count {
        true => Some(history(node, &group, total.exact()).await),
        false => None,
    };
    let streams = match (reads, group.epochs) {
        (Reads::Partitions, Some(_)) => streams::describe(&client, &group, viewer).await,
        _ => None,
    };
    let exact = lag_history.iter().flatten().filter_map(|point| point.value);
    let lag_past = exact.map(|lag| lag as u64).collect();
    Ok(Detail {
        kind: match (reads, &streams, group.epochs) {
            (Reads::Records, _, _) => SHARE,
            (_, Some(_), _) => "streams",
            (_, _, Some(_)) => "consumer",
            _ => "classic",
        },
        members: group
            .members
            .iter()
            .map(|description| member(description, &|topic| viewer.may_describe(topic)))
            .collect(),
        partitions: partitions(&group, reads, &lags),
        group: group.group,
        state: group.state,
        assignor: group.assignor,
        coordinator: group.coordinator,
        lag: total.into(),
        lag_past,
        lag_history,
        streams,
    })
}

/// If the coordinator reports no history, this broker records the lag while the group is being viewed.
async fn history(node: &Node, group: &Group, current: Option<u64>) -> Vec<Point> {
    if let Some(points) = traffic::lag_history(node, &group.group, group.coordinator).await {
        return points;
    }
    if let Some(lag) = current {
        node.group_lag.note(&group.group, node.now().0, lag);
    }
    let samples = node.group_lag.past(&group.group).into_iter();
    samples
        .map(|(at, lag)| Point::new(at, lag as f64, true))
        .collect()
}

fn host(member: &GroupMember) -> String {
    member.host.trim_start_matches('/').to_owned()
}

fn member(member: &GroupMember, may_describe: &dyn Fn(&str) -> bool) -> Member {
    let mut assignment: BTreeMap<String, Vec<i32>> = BTreeMap::new();
    for owned in member
        .owns
        .iter()
        .filter(|topic| may_describe(&topic.topic))
    {
        assignment
            .entry(owned.topic.to_string())
            .or_default()
            .push(owned.partition.0);
    }
    Member {
        id: member.id.clone(),
        client_id: member.client_id.clone(),
        host: host(member),
        instance: member.instance.clone(),
        partitions: assignment.values().map(Vec::len).sum(),
        assignment,
    }
}

fn partitions(group: &Group, reads: Reads, lags: &PartitionLags) -> Vec<Partition> {
    let mut owners: HashMap<&TopicPartition, (&GroupMember, usize)> = HashMap::new();
    for member in &group.members {
        for partition in &member.owns {
            owners.entry(partition).or_insert((member, 0)).1 += 1;
        }
    }
    let rows = lags.iter().map(|(partition, state)| {
        let owner = owners.get(partition).copied();
        Partition {
            topic: partition.topic.to_string(),
            partition: partition.partition.0,
            committed: group.committed.get(partition).copied(),
            start_offset: state.offset.filter(|_| reads == Reads::Records),
            end: state.end,
            lag: state.lag,
            client: owner.map(|(owner, _)| owner.client_id.clone()),
            host: owner.map(|(owner, _)| host(owner)),
            members: owner.map_or(0, |(_, count)| count),
        }
    });
    rows.collect()
}

pub(super) async fn as_json(
    State(state): State<ConsoleState>,
    Extension(viewer): Extension<Viewer>,
    Path(group): Path<String>,
) -> Response {
    json_response(describe(&state, &viewer, &group).await)
}

pub(super) async fn show(
    State(state): State<ConsoleState>,
    Extension(viewer): Extension<Viewer>,
    Path(group): Path<String>,
    params: Params,
) -> Response {
    let name = params.get("name").filter(|name| is_dot_segment(name));
    let described = describe(&state, &viewer, name.unwrap_or(&group)).await;
    let markup = described.map(|group| template(&viewer, &group));
    html_response(&viewer, Section::Groups, markup)
}

fn template(viewer: &Viewer, group: &Detail) -> Html {
    let unknown = group.lag.unknown_partitions;
    let lag_tone = if unknown > 0 { Tone::Warn } else { Tone::Plain };
    let body = html! {
        (actions::group_buttons(viewer, &group.group))
        div id="summary" data-refresh {
            dl.tiles {
                (tile("type", group.kind, Tone::Plain, ""))
                (tile("state", &group.state, tone(&group.state), "state"))
                (tile("lag (records)", &lag_text(group.lag), lag_tone, "lag"))
                (tile("members", &grouped(group.members.len()), Tone::Plain, ""))
                (tile("coordinator", &group.coordinator.to_string(), Tone::Plain, "coordinator"))
            }
            @if unknown > 0 {
                p.incomplete { "The lag is unknown in " (grouped(unknown)) " of " (grouped(group.partitions.len())) " partitions, because they have no reachable leader or the group has no offset for them." }
            }
        }
        @if !is_dot_segment(&group.group) {
            (findings::part(&["group", &group.group], "Explain this group's lag", &[]))
        }
        div.plots id="history" data-refresh { @if let Some(points) = &group.lag_history { (plot("Lag", Unit::Count, points)) } }
        div id="members" data-refresh {
            h2 { "Partitions" }
            (partition_table(viewer, group))
            h2 { "Members" }
            (member_table(group))
            @if let Some(streams) = &group.streams { (streams::template(streams)) }
        }
    };
    page(viewer, Section::Groups, &group.group, body)
}

/// Links an offset to the record that the group reads next, or to the partition's last records if the group has no lag.
fn offset_cell(viewer: &Viewer, row: &Partition, offset: Option<i64>) -> Html {
    let Some(offset) = offset.filter(|offset| *offset >= 0 && viewer.may_read(&row.topic)) else {
        return html! { (or_dash(offset)) };
    };
    let partition = row.partition;
    let (target, title) = match row.end.is_some_and(|end| offset >= end) {
        true => (
            format!("?partition={partition}"),
            "No record has this offset yet. Show the last records",
        ),
        false => (
            format!("/records/{partition}-{offset}?missing=list"),
            "Show the record that the group reads next",
        ),
    };
    html! { a href=(topic_pages::path(&row.topic, &target)) title=(title) { (grouped(offset)) } }
}

fn partition_table(viewer: &Viewer, group: &Detail) -> Html {
    if group.partitions.is_empty() {
        return empty("This group has no offsets and no assigned partitions.", "");
    }
    let is_share = group.kind == SHARE;
    html! { div.wide { table {
        thead { tr {
            th { "Topic" } th.number { "Partition" }
            th.number { @if is_share { "Start offset" } @else { "Committed" } }
            th.number { "End" } th.number { "Lag" } th { "Assigned to" }
        } }
        tbody { @for row in &group.partitions { tr {
            td { a href=(topic_pages::path(&row.topic, "")) { (row.topic) } }
            td.number { (row.partition) }
            td.number { (offset_cell(viewer, row, if is_share { row.start_offset } else { row.committed })) }
            td.number { (or_dash(row.end)) }
            td.number { @match row.lag { Some(lag) => { (grouped(lag)) } None => { span.quiet { "unknown" } } } }
            td { @match (&row.client, &row.host) {
                (Some(client), Some(host)) => {
                    (client) " " small { (host) }
                    @if row.members > 1 { " and " (row.members - 1) " more" }
                }
                _ => { span.quiet { "unassigned" } }
            } }
        } } }
    } } }
}

fn member_table(group: &Detail) -> Html {
    if group.members.is_empty() {
        return empty(
            "This group has no active members.",
            "Start a consumer with this group id to continue from the offsets above.",
        );
    }
    html! { div.wide { table {
        thead { tr { th { "Client id" } th { "Host" } th { "Instance" } th.number { "Partitions" } th { "Assignment" } } }
        tbody { @for member in &group.members { tr {
            td title=(member.id) { (member.client_id) } td { (member.host) }
            td { (member.instance.as_deref().unwrap_or("–")) } td.number { (member.partitions) }
            td { @for (topic, partitions) in &member.assignment { div { (topic) ": " (topic_pages::ids(partitions)) } } }
        } } }
    } } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_members_partitions_in_hidden_topics_are_not_counted() {
        let owns = [("t", 0), ("t", 1), ("secret", 0)];
        let described = GroupMember {
            owns: owns
                .map(|(topic, index)| TopicPartition::new(topic, index))
                .into(),
            ..GroupMember::default()
        };
        let shown = member(&described, &|topic| topic != "secret");
        assert_eq!((shown.partitions, shown.assignment.len()), (2, 1));
    }
}
