//! The consumer group pages: the list of groups with their lag, and one group's members, partitions and lag history.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Extension;
use axum::Router;
use axum::extract::{Path, State};
use axum::response::Response;
use axum::routing::get;
use futures_util::future::join_all;
use maud::{Markup, html};
use serde::Serialize;

use crate::layout::{
    Section, Tone, badge, empty, finder, grouped, more, or_dash, page, segment, tile,
};
use crate::plots::{Unit, plot};
use crate::response::{PageError, Params, html_response, json_response};
use crate::state::ConsoleState;
use crate::viewer::Viewer;
use dohle_base::types::{NodeId, PartitionId, TopicPartition};
use dohle_client::facts::soon;
use dohle_client::{Client, ListedGroup, When};
use dohle_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use dohle_protocol::messages::{GroupId, OffsetFetchRequest, StrBytes};
use dohle_runtime::Node;

pub(crate) fn routes() -> Router<ConsoleState> {
    Router::new()
        .route("/console/groups", get(all))
        .route("/groups", get(all_json))
        .route("/console/groups/{group}", get(one))
        .route("/groups/{group}", get(one_json))
}

/// Rows of one page.
const PAGE: usize = 100;

#[derive(Debug, Serialize, PartialEq, Eq)]
struct Row {
    group: String,
    state: String,
    kind: String,
    /// The broker that keeps its offsets.
    coordinator: i32,
    /// Records that it has not read; `None` where that could not be found out.
    lag: Option<u64>,
}

#[derive(Debug, Serialize)]
struct GroupList {
    groups: Vec<Row>,
    next: Option<String>,
}

async fn list(
    state: &ConsoleState,
    viewer: &Viewer,
    asked: &Params,
) -> Result<GroupList, PageError> {
    let word = |name: &str| asked.get(name).map_or("", |word| word.trim());
    let (find, from) = (word("find"), word("from"));
    let (node, client) = (state.node()?, state.client()?);
    let found = soon(client.groups()).await?.into_iter();
    let found = found.filter(|one| {
        one.group.as_str() >= from
            && one.group.contains(find)
            && viewer.may_describe_group(&one.group)
    });
    let mut found = found.peekable();
    let shown: Vec<_> = found.by_ref().take(PAGE).collect();
    let next = found.next().map(|group| group.group);
    let (shared, others): (Vec<_>, Vec<_>) = shown.iter().partition(|one| one.kind == "share");
    let names = others
        .iter()
        .map(|group| (group.group.as_str(), group.coordinator));
    let mut lags = lags((node, &client), viewer, names.collect()).await;
    let shared = shared.iter().map(|one| share_lag(&client, viewer, one));
    lags.extend(join_all(shared).await.into_iter().flatten());
    let rows = shown.into_iter().map(|group| Row {
        lag: lags.get(&group.group).copied(),
        group: group.group,
        state: group.state,
        kind: group.kind,
        coordinator: group.coordinator,
    });
    Ok(GroupList {
        groups: rows.collect(),
        next,
    })
}

/// Of groups with their coordinators, a request for each broker. Topics that the viewer may not see do not count.
async fn lags(
    (node, client): (&Node, &Client),
    viewer: &Viewer,
    groups: Vec<(&str, i32)>,
) -> BTreeMap<String, u64> {
    let mut lags = BTreeMap::new();
    let mut elsewhere: BTreeMap<i32, Vec<&str>> = BTreeMap::new();
    for (group, coordinator) in groups {
        elsewhere.entry(coordinator).or_default().push(group);
    }
    let asked = elsewhere.into_iter().map(|(coordinator, groups)| {
        let groups = groups.into_iter().map(|group| OffsetFetchRequestGroup {
            group_id: GroupId(StrBytes::from_string(group.to_owned())),
            topics: None,
            ..OffsetFetchRequestGroup::default()
        });
        let request = OffsetFetchRequest {
            groups: groups.collect(),
            ..OffsetFetchRequest::default()
        };
        async move { node.ask_broker(NodeId(coordinator), &request).await }
    });
    let mut committed: BTreeMap<String, Vec<(TopicPartition, i64)>> = BTreeMap::new();
    for answer in join_all(asked).await.into_iter().flatten() {
        for group in answer
            .groups
            .into_iter()
            .filter(|group| group.error_code == 0)
        {
            let offsets = committed.entry(group.group_id.to_string()).or_default();
            let topics = group.topics.into_iter();
            for topic in topics.filter(|topic| viewer.may_describe(&topic.name)) {
                let name: Arc<str> = topic.name.as_str().into();
                offsets.extend(topic.partitions.into_iter().map(|one| {
                    let partition = TopicPartition::new(Arc::clone(&name), one.partition_index);
                    (partition, one.committed_offset)
                }));
            }
        }
    }
    let partitions = committed.values().flatten().map(|(partition, _)| partition);
    let ends = ends(node, client, partitions.cloned().collect()).await;
    for (group, offsets) in committed {
        let left = offsets.iter().map(|(partition, offset)| {
            let end = ends.get(partition).copied().unwrap_or(*offset);
            u64::try_from(end - offset).unwrap_or(0)
        });
        lags.insert(group, left.sum());
    }
    lags
}

/// With the group's name. Topics that the viewer may not see do not count.
async fn share_lag(client: &Client, viewer: &Viewer, group: &ListedGroup) -> Option<(String, u64)> {
    let positions = soon(client.share_positions(&group.group, group.coordinator));
    let positions = positions.await.ok()?.into_iter();
    let seen = positions.filter(|(partition, _)| viewer.may_describe(&partition.topic));
    let lags = seen.filter_map(|(_, at)| u64::try_from(at.lag?).ok());
    Some((group.group.clone(), lags.sum()))
}

/// Where these partitions end: what is here is looked up, the rest asked for.
async fn ends(
    node: &Node,
    client: &Client,
    partitions: Vec<TopicPartition>,
) -> BTreeMap<TopicPartition, i64> {
    let image = node.metadata();
    let (mut ends, mut elsewhere) = (BTreeMap::new(), BTreeMap::new());
    for partition in partitions {
        let index = PartitionId(partition.partition.0);
        match node.end_of(&partition.topic, index) {
            Some(end) => drop(ends.insert(partition, end.0)),
            None => {
                if let Some(state) = image.partition(&partition.topic, index) {
                    elsewhere.insert(partition, state.leader.0);
                }
            }
        }
    }
    if !elsewhere.is_empty()
        && let Ok(found) = soon(client.offsets(&elsewhere, When::End, false)).await
    {
        let found = found.into_iter();
        ends.extend(found.filter_map(|(partition, end)| Some((partition, end.ok()?.offset))));
    }
    ends
}

async fn all_json(
    State(state): State<ConsoleState>,
    Extension(viewer): Extension<Viewer>,
    asked: Params,
) -> Response {
    json_response(list(&state, &viewer, &asked).await)
}

async fn all(
    State(state): State<ConsoleState>,
    Extension(viewer): Extension<Viewer>,
    asked: Params,
) -> Response {
    let find = asked.get("find").map_or("", |find| find.trim());
    let listed = list(&state, &viewer, &asked).await;
    let made = listed.map(|listed| all_template(&viewer, &listed, find));
    html_response(&viewer, Section::Groups, made)
}

fn tone(state: &str) -> Tone {
    match state {
        "Stable" => Tone::Good,
        "Dead" => Tone::Bad,
        "Empty" => Tone::Plain,
        _ => Tone::Warn,
    }
}

fn path(group: &str) -> String {
    format!("/console/groups/{}", segment(group))
}

fn all_template(viewer: &Viewer, listed: &GroupList, find: &str) -> Markup {
    let body = html! {
        (finder("Name contains", find))
        @if listed.groups.is_empty() {
            (empty("No groups found.", "A group is created when its first consumer joins. Only groups that you are authorized to describe are listed."))
        } @else { div.wide { table {
            thead { tr { th { "Group" } th { "State" } th.number { "Lag" } th { "Type" } th.number { "Coordinator" } } }
            tbody { @for row in &listed.groups { tr {
                td { a href=(path(&row.group)) { (row.group) } }
                td { (badge(tone(&row.state), &row.state)) }
                td.number { (or_dash(row.lag)) }
                td { (row.kind) }
                td.number { (row.coordinator) }
            } } }
        } } }
        (more(find, listed.next.as_ref()))
    };
    page(viewer, Section::Groups, "Consumer groups", body)
}

#[derive(Debug, Serialize)]
struct Position {
    topic: String,
    partition: i32,
    committed: Option<i64>,
    end: Option<i64>,
    lag: Option<i64>,
    /// The client id of who reads it, and where that runs.
    client: Option<String>,
    host: Option<String>,
}

#[derive(Debug, Serialize)]
struct Member {
    client_id: String,
    host: String,
    instance: Option<String>,
    partitions: usize,
}

#[derive(Debug, Serialize)]
struct Group {
    group: String,
    state: String,
    assignor: String,
    coordinator: i32,
    lag: i64,
    members: Vec<Member>,
    partitions: Vec<Position>,
    /// The whole lag of the last hour, the latest at the end.
    lag_past: Vec<u64>,
}

async fn describe(state: &ConsoleState, viewer: &Viewer, name: &str) -> Result<Group, PageError> {
    if !viewer.may_describe_group(name) {
        return Err(PageError::NotFound(format!("group {name}")));
    }
    let (node, client) = (state.node()?, state.client()?);
    let found = soon(client.any_group(name)).await;
    let (found, _) = found.map_err(|error| viewer.filter_error(error))?;
    let mut owners = BTreeMap::new();
    for member in &found.members {
        owners.extend(
            member
                .owns
                .iter()
                .map(|partition| (partition.clone(), member)),
        );
    }
    let mut all: Vec<TopicPartition> = found
        .committed
        .keys()
        .chain(owners.keys())
        .cloned()
        .collect();
    all.sort();
    all.dedup();
    let sees_all = all
        .iter()
        .all(|partition| viewer.may_describe(&partition.topic));
    all.retain(|partition| viewer.may_describe(&partition.topic));
    let ends = ends(node, &client, all.clone()).await;
    let partitions: Vec<Position> = all
        .into_iter()
        .map(|partition| {
            let (committed, end) = (
                found.committed.get(&partition).copied(),
                ends.get(&partition).copied(),
            );
            let owner = owners.get(&partition);
            Position {
                topic: partition.topic.to_string(),
                partition: partition.partition.0,
                committed,
                end,
                lag: committed
                    .zip(end)
                    .map(|(committed, end)| (end - committed).max(0)),
                client: owner.map(|owner| owner.client_id.clone()),
                host: owner.map(|owner| owner.host.trim_start_matches('/').to_owned()),
            }
        })
        .collect();
    let lag = partitions.iter().filter_map(|one| one.lag).sum();
    if sees_all && found.coordinator != node.id.0 {
        node.group_lag
            .note(name, node.now().0, u64::try_from(lag).unwrap_or(0));
    }
    // What is remembered is the lag in all of its topics.
    let past = node.group_lag.past(name).into_iter().filter(|_| sees_all);
    let members = found.members.iter().map(|member| Member {
        client_id: member.client_id.clone(),
        host: member.host.trim_start_matches('/').to_owned(),
        instance: member.instance.clone(),
        partitions: member.owns.len(),
    });
    Ok(Group {
        members: members.collect(),
        group: found.group,
        state: found.state,
        assignor: found.assignor,
        coordinator: found.coordinator,
        lag,
        partitions,
        lag_past: past.map(|(_, lag)| lag).collect(),
    })
}

async fn one_json(
    State(state): State<ConsoleState>,
    Extension(viewer): Extension<Viewer>,
    Path(group): Path<String>,
) -> Response {
    json_response(describe(&state, &viewer, &group).await)
}

async fn one(
    State(state): State<ConsoleState>,
    Extension(viewer): Extension<Viewer>,
    Path(group): Path<String>,
) -> Response {
    let made = match describe(&state, &viewer, &group).await {
        Ok(found) => {
            let here = state.node().map_or(0, |node| node.id.0);
            let findings =
                crate::findings::part(&["group", &group], "Explain this group's lag", &[]);
            Ok(template(&viewer, &found, here, findings))
        }
        Err(why) => Err(why),
    };
    html_response(&viewer, Section::Groups, made)
}

fn template(viewer: &Viewer, found: &Group, here: i32, findings: Markup) -> Markup {
    let live = format!("/groups/{}", segment(&found.group));
    let body = html! {
        (crate::actions::group_buttons(viewer, &found.group))
        div data-live=(live) {
            dl.tiles {
                (tile("state", &found.state, tone(&found.state), "state"))
                (tile("lag (records)", &grouped(found.lag), Tone::Plain, "lag"))
                (tile("members", &grouped(found.members.len()), Tone::Plain, ""))
                (tile("coordinator", &found.coordinator.to_string(), Tone::Plain, "coordinator"))
            }
            (findings)
            div.plots { (plot("Lag", Unit::Count, &[])) }
            @if found.coordinator != here {
                p.quiet { "Broker " (found.coordinator) " coordinates this group and has its lag history for the last hour. This broker records the lag only while the group is being viewed." }
            }
            h2 { "Partitions" }
            @if found.partitions.is_empty() { (empty("This group has no committed offsets and no assigned partitions.", "")) } @else { div.wide { table {
                thead { tr {
                    th { "Topic" } th.number { "Partition" } th.number { "Committed" } th.number { "End" } th.number { "Lag" } th { "Consumer" }
                } }
                tbody { @for (at, row) in found.partitions.iter().enumerate() { tr {
                    td { a href={ "/console/topics/" (segment(&row.topic)) } { (row.topic) } }
                    td.number { (row.partition) }
                    td.number data-field={ "partitions." (at) ".committed" } { (or_dash(row.committed)) }
                    td.number data-field={ "partitions." (at) ".end" } { (or_dash(row.end)) }
                    td.number data-field={ "partitions." (at) ".lag" } { (or_dash(row.lag)) }
                    td { @match (&row.client, &row.host) { (Some(client), Some(host)) => { (client) " " small { (host) } } _ => { span.quiet { "unassigned" } } } }
                } } }
            } } }
            h2 { "Members" }
            @if found.members.is_empty() { (empty("This group has no active members.", "Its offsets are kept for offsets.retention.minutes after the last member leaves.")) } @else { div.wide { table {
                thead { tr { th { "Client id" } th { "Host" } th { "Instance" } th.number { "Partitions" } } }
                tbody { @for member in &found.members { tr {
                    td { (member.client_id) } td { (member.host) }
                    td { (member.instance.as_deref().unwrap_or("–")) } td.number { (member.partitions) }
                } } }
            } } }
        }
    };
    page(viewer, Section::Groups, &found.group, body)
}
