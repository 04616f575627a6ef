//! The topology of a streams group, and the active, standby and warm-up tasks of its members.

use maud::{Html, html};
use serde::Serialize;

use crate::admission::viewer::Viewer;
use crate::topics::topic_pages;
use dohle_base::cold::ColdSort;
use dohle_client::facts::soon;
use dohle_client::{Client, Group, To};
use dohle_pages::components::grouped;
use dohle_protocol::messages::streams_group_describe_response::{
    DescribedGroup, Member, TaskIds, TaskOffset, TopicInfo,
};
use dohle_protocol::messages::{GroupId, StrBytes, StreamsGroupDescribeRequest, TopicName};

#[derive(Debug, Serialize)]
pub(super) struct Streams {
    topology_epoch: Option<i32>,
    subtopologies: Vec<Subtopology>,
    tasks: Vec<Task>,
}

#[derive(Debug, Serialize)]
struct Subtopology {
    id: String,
    source_topics: Vec<String>,
    repartition_source_topics: Vec<String>,
    repartition_sink_topics: Vec<String>,
    changelog_topics: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Task {
    subtopology: String,
    partition: i32,
    /// `active`, `standby` or `warm-up`.
    role: &'static str,
    client_id: String,
    process_id: String,
    /// The changelog records that the task has yet to restore. `None` if the member has not reported its offsets.
    changelog_lag: Option<i64>,
}

/// `None` if the group is not a streams group.
pub(super) async fn describe(client: &Client, group: &Group, viewer: &Viewer) -> Option<Streams> {
    let request = StreamsGroupDescribeRequest {
        group_ids: vec![GroupId(StrBytes::from_string(group.group.clone()))],
        ..StreamsGroupDescribeRequest::default()
    };
    let response = soon(client.call(To::Broker(group.coordinator), &request))
        .await
        .ok()?;
    let described = response.groups.iter().find(|group| group.error_code == 0)?;
    Some(convert(described, &|topic: &str| {
        viewer.may_describe(topic)
    }))
}

fn convert(group: &DescribedGroup, may_describe: &dyn Fn(&str) -> bool) -> Streams {
    let visible =
        |topic: &TopicName| may_describe(topic.as_str()).then(|| topic.as_str().to_owned());
    let names =
        |topics: &[TopicName]| -> Vec<String> { topics.iter().filter_map(visible).collect() };
    let internal = |topics: &[TopicInfo]| -> Vec<String> {
        topics
            .iter()
            .filter_map(|topic| visible(&topic.name))
            .collect()
    };
    let parts = group
        .topology
        .iter()
        .flat_map(|topology| topology.subtopologies.iter().flatten());
    let subtopologies = parts.map(|part| Subtopology {
        id: part.subtopology_id.to_string(),
        source_topics: names(&part.source_topics),
        repartition_source_topics: internal(&part.repartition_source_topics),
        repartition_sink_topics: names(&part.repartition_sink_topics),
        changelog_topics: internal(&part.state_changelog_topics),
    });
    let mut tasks = Vec::new();
    for member in &group.members {
        add_tasks(
            &mut tasks,
            member,
            "active",
            &member.assignment.active_tasks,
        );
        add_tasks(
            &mut tasks,
            member,
            "standby",
            &member.assignment.standby_tasks,
        );
        add_tasks(
            &mut tasks,
            member,
            "warm-up",
            &member.assignment.warmup_tasks,
        );
    }
    // Sort subtopology ids as numbers, so that 10 follows 9.
    tasks.cold_sort_by(|a, b| {
        let [a, b] = [a, b].map(|task| {
            (
                task.subtopology.len(),
                &task.subtopology,
                task.partition,
                task.role,
            )
        });
        a.cmp(&b)
    });
    Streams {
        topology_epoch: group.topology.as_ref().map(|topology| topology.epoch),
        subtopologies: subtopologies.collect(),
        tasks,
    }
}

fn add_tasks(tasks: &mut Vec<Task>, member: &Member, role: &'static str, assigned: &[TaskIds]) {
    for ids in assigned {
        for &partition in &ids.partitions {
            // Kafka Streams reports a negative offset or the maximum if it does not know the offset.
            let offset = |offsets: &[TaskOffset]| {
                let mut offsets = offsets.iter();
                let found = offsets.find(|task_offset| {
                    task_offset.subtopology_id == ids.subtopology_id
                        && task_offset.partition == partition
                });
                found
                    .map(|task_offset| task_offset.offset)
                    .filter(|offset| (0..i64::MAX).contains(offset))
            };
            let offsets = offset(&member.task_offsets).zip(offset(&member.task_end_offsets));
            tasks.push(Task {
                subtopology: ids.subtopology_id.to_string(),
                partition,
                role,
                client_id: member.client_id.to_string(),
                process_id: member.process_id.to_string(),
                changelog_lag: offsets.map(|(restored, end)| (end - restored).max(0)),
            });
        }
    }
}

fn topic_links(topics: &[String]) -> Html {
    html! { @for topic in topics { div { a href=(topic_pages::path(topic, "")) { (topic) } } } }
}

pub(super) fn template(streams: &Streams) -> Html {
    html! {
        h2 { "Topology" @if let Some(epoch) = streams.topology_epoch { " " small { "epoch " (epoch) } } }
        div.wide { table {
            thead { tr { th { "Subtopology" } th { "Sources" } th { "Repartition sources" } th { "Repartition sinks" } th { "Changelogs" } } }
            tbody { @for part in &streams.subtopologies { tr {
                td { (part.id) }
                td { (topic_links(&part.source_topics)) }
                td { (topic_links(&part.repartition_source_topics)) }
                td { (topic_links(&part.repartition_sink_topics)) }
                td { (topic_links(&part.changelog_topics)) }
            } } }
        } }
        h2 { "Tasks" }
        @if streams.tasks.is_empty() { p.quiet { "No tasks are assigned." } } @else { div.wide { table {
            thead { tr { th { "Task" } th { "Role" } th { "Client id" } th { "Process" } th.number { "Changelog lag" } } }
            tbody { @for task in &streams.tasks { tr {
                td { (task.subtopology) "_" (task.partition) }
                td { (task.role) } td { (task.client_id) } td { code { (task.process_id) } }
                td.number { (task.changelog_lag.map_or_else(|| "–".to_owned(), grouped)) }
            } } }
        } } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_protocol::messages::streams_group_describe_response as response;

    #[test]
    fn tasks_have_roles_and_hidden_topics_are_omitted() {
        let text = StrBytes::from_static_str;
        let task = |partition: i32| TaskIds {
            subtopology_id: text("0"),
            partitions: vec![partition],
            ..TaskIds::default()
        };
        let offset = |offset: i64| TaskOffset {
            subtopology_id: text("0"),
            offset,
            ..TaskOffset::default()
        };
        let member = Member {
            client_id: text("<script>"),
            task_offsets: vec![offset(30)],
            task_end_offsets: vec![offset(100)],
            assignment: response::Assignment {
                active_tasks: vec![task(1)],
                standby_tasks: vec![task(0)],
                ..response::Assignment::default()
            },
            ..Member::default()
        };
        let part = response::Subtopology {
            source_topics: vec![TopicName(text("orders")), TopicName(text("secret"))],
            ..response::Subtopology::default()
        };
        let group = DescribedGroup {
            members: vec![member],
            topology: Some(response::Topology {
                subtopologies: Some(vec![part]),
                ..response::Topology::default()
            }),
            ..DescribedGroup::default()
        };
        let streams = convert(&group, &|topic: &str| topic != "secret");
        let tasks = streams.tasks.iter();
        let tasks: Vec<_> = tasks.map(|task| (task.role, task.changelog_lag)).collect();
        assert_eq!(tasks, [("standby", Some(70)), ("active", None)]);
        let markup = template(&streams).into_string();
        assert!(
            markup.contains("orders") && !markup.contains("secret"),
            "{markup}"
        );
        assert!(!markup.contains("<script"), "{markup}");
    }
}
