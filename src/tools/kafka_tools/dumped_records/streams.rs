//! Decodes the coordinator records of streams groups in the format of Kafka's tool.

use std::sync::Arc;

use dohle_group::streams::StreamsRecord;
use dohle_group::streams::records::{CurrentAssignment, GroupValue, MemberMetadata, NOT_VALIDATED};
use dohle_group::streams::task::{Duty, HeldDuties, Role, by_subtopology};
use dohle_group::streams::topology::{InternalTopic, Subtopology};

use super::{KeyAndValue, Record, key, list, object, optional_text, text, value};

type Fields = Vec<(&'static str, String)>;

const ASSIGNED: [&str; 3] = ["activeTasks", "standbyTasks", "warmupTasks"];
const REVOKED: [&str; 3] = [
    "activeTasksPendingRevocation",
    "standbyTasksPendingRevocation",
    "warmupTasksPendingRevocation",
];

pub(super) fn shown(record: &Record<'_>, group: &str, stored: &StreamsRecord) -> KeyAndValue {
    let (kind, member_id) = stored.key();
    let mut names = vec![("groupId", text(group))];
    names.extend(member_id.map(|id| ("memberId", text(id))));
    let data = match stored {
        StreamsRecord::Group(stored) => stored.as_deref().map(epoch),
        StreamsRecord::Member(_, stored) => stored.as_deref().map(member),
        StreamsRecord::TargetMetadata(stored) => stored.map(|target| {
            let mut data = vec![("assignmentEpoch", target.epoch.to_string())];
            if target.timestamp.0 != 0 {
                data.push(("assignmentTimestamp", target.timestamp.0.to_string()));
            }
            data
        }),
        StreamsRecord::Target(_, stored) => stored.as_deref().map(|target| {
            let duties: Vec<&Duty> = target.iter().collect();
            tasks(ASSIGNED, &duties, None)
        }),
        StreamsRecord::Current(_, stored) => stored.as_deref().map(current),
        StreamsRecord::Topology(stored) => stored.as_deref().map(|topology| {
            let subtopologies = list(topology.subtopologies.iter().map(subtopology));
            let epoch = topology.epoch.to_string();
            vec![("epoch", epoch), ("subtopologies", subtopologies)]
        }),
    };
    (key(kind, &names), value(record, data))
}

fn numbers<T: ToString>(all: &[T]) -> String {
    list(all.iter().map(ToString::to_string))
}

fn pairs<'a>(all: impl Iterator<Item = (&'a Arc<str>, &'a Arc<str>)>) -> String {
    list(all.map(|(name, value)| object(&[("key", text(name)), ("value", text(value))])))
}

fn epoch(group: &GroupValue) -> Fields {
    let mut data = vec![
        ("epoch", group.epoch.to_string()),
        ("metadataHash", group.metadata_hash.to_string()),
    ];
    if group.validated_topology_epoch != NOT_VALIDATED {
        let validated = group.validated_topology_epoch.to_string();
        data.push(("validatedTopologyEpoch", validated));
    }
    if !group.assignment_configs.is_empty() {
        let configs = group.assignment_configs.iter().map(|(a, b)| (a, b));
        data.push(("lastAssignmentConfigs", pairs(configs)));
    }
    data
}

fn member(member: &MemberMetadata) -> Fields {
    let endpoint = member.endpoint.as_ref();
    let endpoint =
        endpoint.map(|at| object(&[("host", text(&at.host)), ("port", at.port.to_string())]));
    vec![
        ("instanceId", optional_text(member.instance_id.as_deref())),
        ("rackId", optional_text(member.rack_id.as_deref())),
        ("clientId", text(&member.client_id)),
        ("clientHost", text(&member.client_host)),
        (
            "rebalanceTimeoutMs",
            member.rebalance_timeout_ms.to_string(),
        ),
        ("topologyEpoch", member.topology_epoch.to_string()),
        ("processId", text(&member.process_id)),
        (
            "userEndpoint",
            endpoint.unwrap_or_else(|| optional_text(None)),
        ),
        ("clientTags", pairs(member.tags.iter())),
    ]
}

/// One field per task role. Active tasks include their epochs, if any.
fn tasks(names: [&'static str; 3], duties: &[&Duty], epochs: Option<&HeldDuties>) -> Fields {
    let of_role = |role: Role| {
        let subtopologies = by_subtopology(duties.iter().copied(), role).into_iter();
        list(subtopologies.map(|(id, partitions)| {
            let partitions = numbers(&partitions);
            let mut data = vec![("subtopologyId", text(id)), ("partitions", partitions)];
            if let Some(epochs) = epochs.filter(|_| role == Role::Active) {
                let its = epochs.iter();
                let its = its.filter(|((of, task), _)| *of == role && task.subtopology == *id);
                let its = list(its.map(|(_, epoch)| epoch.to_string()));
                data.push(("assignmentEpochs", its));
            }
            object(&data)
        }))
    };
    names.into_iter().zip(Role::ALL.map(of_role)).collect()
}

fn current(current: &CurrentAssignment) -> Fields {
    let mut data = vec![
        ("memberEpoch", current.epoch.to_string()),
        ("previousMemberEpoch", current.previous_epoch.to_string()),
        ("state", (current.state as i8).to_string()),
    ];
    for (names, held) in [
        (ASSIGNED, &current.assigned),
        (REVOKED, &current.pending_revocation),
    ] {
        data.extend(tasks(names, &held.keys().collect::<Vec<_>>(), Some(held)));
    }
    data
}

fn subtopology(subtopology: &Subtopology) -> String {
    let names = |all: &[Arc<str>]| list(all.iter().map(|name| text(name)));
    let topics = |all: &[InternalTopic]| {
        list(all.iter().map(|topic| {
            let configs = topic.configs.iter().map(|(a, b)| (a, b));
            object(&[
                ("name", text(&topic.name)),
                ("partitions", topic.partitions.to_string()),
                ("replicationFactor", topic.replication_factor.to_string()),
                ("topicConfigs", pairs(configs)),
            ])
        }))
    };
    let groups = subtopology.copartition_groups.iter().map(|group| {
        let repartitioned = numbers(&group.repartition_source_topics);
        object(&[
            ("sourceTopics", numbers(&group.source_topics)),
            ("sourceTopicRegex", names(&[])),
            ("repartitionSourceTopics", repartitioned),
        ])
    });
    let repartitioned = topics(&subtopology.repartition_source_topics);
    object(&[
        ("subtopologyId", text(&subtopology.id)),
        ("sourceTopics", names(&subtopology.source_topics)),
        ("sourceTopicRegex", names(&[])),
        (
            "stateChangelogTopics",
            topics(&subtopology.changelog_topics),
        ),
        (
            "repartitionSinkTopics",
            names(&subtopology.repartition_sink_topics),
        ),
        ("repartitionSourceTopics", repartitioned),
        ("copartitionGroups", list(groups)),
    ])
}
