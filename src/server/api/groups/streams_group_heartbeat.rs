//! StreamsGroupHeartbeat (88), versions 0–1 (KIP-1071): a member joins or leaves a streams group, or receives its tasks.
//!
//! v1 can request the member's topology description (KIP-1331) and report missing client tags. The response is sent once the changes are
//! stored; before that, missing internal topics are created on the member's behalf. Matches Apache Kafka 4.4.0, except that a
//! rebalancing group gets a shorter heartbeat interval, and the threads of a process count as one endpoint.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::streams_text::{check_filled, check_group, invalid, message, shared_names};
use crate::submit::submit_with_quota;
use dohle_base::error::ErrorCode;
use dohle_base::internal_topics::METADATA_TOPIC;
use dohle_controller::command::{Command, ConfigEntry, CreatableTopic, Reply};
use dohle_controller::topics::{is_internal, validate_name};
use dohle_data_plane::RequestContext;
use dohle_data_plane::groups::group_text::{client_host, shared, shared_option, wire};
use dohle_data_plane::topic_changes::log_topic_change;
use dohle_group::consumer::Refusal;
use dohle_group::streams::command::{
    NamedPartitions, StatusCode, StreamsHeartbeat, StreamsHeartbeatReply, StreamsReply,
    StreamsRequest, plain,
};
use dohle_group::streams::records::Endpoint;
use dohle_group::streams::task::{Duties, MAX_TASKS, Role, Task, TaskOffsets, by_subtopology};
use dohle_group::streams::topology::{CopartitionGroup, InternalTopic, Subtopology, Topology};
use dohle_protocol::messages::{
    StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse,
    streams_group_heartbeat_request as wire_request,
    streams_group_heartbeat_response as wire_response,
};
use dohle_security::authorizer::CLUSTER;
use dohle_security::{Operation, ResourceType};

/// How long a heartbeat waits for its topics to be created. Creation may still complete later.
const CREATE_TIMEOUT_MS: i32 = 1_000;
/// The controller's limit on partitions per command. The next heartbeat requests the rest.
const MAX_PARTITIONS_PER_COMMAND: i64 = 10_000;
/// The most failures that a status lists.
const NAMED: usize = 3;

pub(crate) async fn handle(
    ctx: RequestContext,
    request: StreamsGroupHeartbeatRequest,
) -> StreamsGroupHeartbeatResponse {
    match beat(&ctx, &request).await {
        Ok(reply) => answer(reply),
        Err(refusal) => StreamsGroupHeartbeatResponse {
            error_code: refusal.error.code(),
            error_message: message(&refusal),
            ..Default::default()
        },
    }
}

async fn beat(
    ctx: &RequestContext,
    request: &StreamsGroupHeartbeatRequest,
) -> Result<StreamsHeartbeatReply, Refusal> {
    check_group(ctx, Operation::Read, &request.group_id)?;
    let topology = request.topology.as_ref().map(topology);
    if let Some(topology) = &topology {
        check_topics(ctx, topology)?;
    }
    check(request, topology.as_ref())?;
    let heartbeat = StreamsRequest::Heartbeat(Box::new(heartbeat(ctx, request, topology)?));
    let reply = ctx
        .node
        .groups
        .streams_from(ctx.sender(), &request.group_id, heartbeat)
        .await;
    let Some(StreamsReply::Heartbeat(reply)) = reply else {
        return Err(plain(ErrorCode::UnknownServerError));
    };
    let mut reply = reply?;
    if let Some(reason) = create(ctx, &reply.missing_topics).await {
        let statuses = reply.statuses.iter_mut();
        for status in statuses.filter(|reported| reported.code == StatusCode::MissingInternalTopics)
        {
            status.detail = format!("{}; {reason}.", status.detail);
        }
    }
    Ok(reply)
}

fn check_topics(ctx: &RequestContext, topology: &Topology) -> Result<(), Refusal> {
    let topics = topology.topics();
    let those = |is_wrong: fn(&str) -> bool| {
        let names = topics.iter().map(|name| &**name);
        let names: Vec<&str> = names.filter(|name| is_wrong(name)).take(NAMED).collect();
        // Truncate the list, because an invalid name can be longer than the protocol allows for an error message.
        let shown = names.join(",").chars().take(1_000).collect::<String>();
        (!names.is_empty()).then_some(shown)
    };
    let refused = |reason| Err(Refusal::new(ErrorCode::StreamsInvalidTopology, reason));
    if let Some(names) = those(|name| is_internal(name) || name == METADATA_TOPIC) {
        return refused(format!(
            "Use of Kafka internal topics {names} in a Kafka Streams topology is prohibited."
        ));
    }
    if let Some(names) = those(|name| validate_name(name).is_err()) {
        return refused(format!("Topic names {names} are not valid topic names."));
    }
    let mut topics = topics.iter();
    match topics.all(|name| ctx.authorize(Operation::Describe, ResourceType::Topic, name)) {
        true => Ok(()),
        false => Err(plain(ErrorCode::TopicAuthorizationFailed)),
    }
}

fn check(
    request: &StreamsGroupHeartbeatRequest,
    topology: Option<&Topology>,
) -> Result<(), Refusal> {
    let mut subtopologies = request.topology.iter().flat_map(|all| &all.subtopologies);
    if subtopologies.any(|subtopology| !subtopology.source_topic_regex.is_empty()) {
        let reason = "Regular expressions for source topics are not supported yet.";
        return Err(invalid(reason));
    }
    check_filled(&[
        ("MemberId", Some(request.member_id.as_str())),
        ("GroupId", Some(request.group_id.as_str())),
        ("InstanceId", request.instance_id.as_deref()),
        ("RackId", request.rack_id.as_deref()),
    ])?;
    let tasks = [
        ("ActiveTasks", &request.active_tasks),
        ("StandbyTasks", &request.standby_tasks),
        ("WarmupTasks", &request.warmup_tasks),
    ];
    match request.member_epoch {
        0 if request.rebalance_timeout_ms == -1 => {
            let reason = "RebalanceTimeoutMs must be provided in first request.";
            return Err(invalid(reason));
        }
        0 => {
            let mut tasks = tasks.iter();
            if let Some((name, _)) =
                tasks.find(|(_, task)| !task.as_ref().is_some_and(Vec::is_empty))
            {
                return Err(invalid(format!("{name} must be empty when (re-)joining.")));
            }
            let reason = "Topology must be non-null when (re-)joining.";
            return topology.ok_or_else(|| invalid(reason))?.check();
        }
        -2 if request.instance_id.is_none() => return Err(invalid("InstanceId can't be null.")),
        epoch @ ..-2 => {
            return Err(invalid(format!(
                "MemberEpoch is {epoch}, but must be greater than or equal to -2."
            )));
        }
        _ => {}
    }
    if matches!(
        tasks.iter().filter(|(_, task)| task.is_some()).count(),
        1 | 2
    ) {
        let reason = "If one task-type is non-null, all must be non-null.";
        return Err(invalid(reason));
    }
    match topology {
        Some(_) => Err(invalid("Topology can only be provided when (re-)joining.")),
        None => Ok(()),
    }
}

fn topology(topology: &wire_request::Topology) -> Topology {
    let topics = |all: &[wire_request::TopicInfo]| {
        let all = all.iter().map(|topic| InternalTopic {
            name: shared(&topic.name),
            partitions: topic.partitions,
            replication_factor: topic.replication_factor,
            configs: pairs(&topic.topic_configs),
        });
        all.collect()
    };
    let subtopologies = topology.subtopologies.iter().map(|subtopology| {
        let groups = subtopology
            .copartition_groups
            .iter()
            .map(|group| CopartitionGroup {
                source_topics: group.source_topics.clone(),
                repartition_source_topics: group.repartition_source_topics.clone(),
            });
        Subtopology {
            id: shared(&subtopology.subtopology_id),
            source_topics: shared_names(&subtopology.source_topics),
            changelog_topics: topics(&subtopology.state_changelog_topics),
            repartition_sink_topics: shared_names(&subtopology.repartition_sink_topics),
            repartition_source_topics: topics(&subtopology.repartition_source_topics),
            copartition_groups: groups.collect(),
        }
    });
    Topology::new(topology.epoch, subtopologies.collect())
}

fn pairs<T: FromIterator<(Arc<str>, Arc<str>)>>(all: &[wire_request::KeyValue]) -> T {
    let all = all.iter();
    all.map(|pair| (shared(&pair.key), shared(&pair.value)))
        .collect()
}

fn heartbeat(
    ctx: &RequestContext,
    request: &StreamsGroupHeartbeatRequest,
    topology: Option<Topology>,
) -> Result<StreamsHeartbeat, Refusal> {
    Ok(StreamsHeartbeat {
        group_id: shared(&request.group_id),
        member_id: shared(&request.member_id),
        member_epoch: request.member_epoch,
        endpoints_epoch: request.endpoint_information_epoch,
        instance_id: shared_option(request.instance_id.as_ref()),
        rack_id: shared_option(request.rack_id.as_ref()),
        rebalance_timeout_ms: request.rebalance_timeout_ms,
        topology: topology.map(Arc::new),
        owned: owned(request)?,
        process_id: shared_option(request.process_id.as_ref()),
        endpoint: request.user_endpoint.as_ref().map(|endpoint| Endpoint {
            host: shared(&endpoint.host),
            port: endpoint.port,
        }),
        tags: request.client_tags.as_deref().map(pairs),
        offsets: request.task_offsets.as_deref().map(offsets).transpose()?,
        end_offsets: (request.task_end_offsets.as_deref().map(offsets)).transpose()?,
        shutdown_application: request.shutdown_application,
        client_id: ctx.client_id().into(),
        client_host: client_host(ctx.client.ip()),
        is_of_version_1: ctx.version >= 1,
    })
}

fn too_many_tasks() -> Refusal {
    invalid(format!(
        "An application cannot have more than {MAX_TASKS} tasks."
    ))
}

fn owned(request: &StreamsGroupHeartbeatRequest) -> Result<Option<Duties>, Refusal> {
    let lists = [
        &request.active_tasks,
        &request.standby_tasks,
        &request.warmup_tasks,
    ];
    let mut owned = Duties::new();
    for (role, list) in Role::ALL.into_iter().zip(lists) {
        let Some(list) = list else {
            return Ok(None);
        };
        if list.iter().map(|ids| ids.partitions.len()).sum::<usize>() > MAX_TASKS {
            return Err(too_many_tasks());
        }
        for ids in list {
            let subtopology = shared(&ids.subtopology_id);
            owned.extend(ids.partitions.iter().map(|partition| {
                let task = Task {
                    subtopology: subtopology.clone(),
                    partition: *partition,
                };
                (role, task)
            }));
        }
    }
    Ok(Some(owned))
}

fn offsets(list: &[wire_request::TaskOffset]) -> Result<TaskOffsets, Refusal> {
    if list.len() > MAX_TASKS {
        return Err(too_many_tasks());
    }
    let mut offsets = BTreeMap::new();
    for task_offset in list {
        let task = Task {
            subtopology: shared(&task_offset.subtopology_id),
            partition: task_offset.partition,
        };
        if offsets.insert(task, task_offset.offset).is_some() {
            return Err(invalid(format!(
                "Task offsets contain a duplicate entry for subtopology {} and partition {}.",
                task_offset.subtopology_id, task_offset.partition
            )));
        }
    }
    Ok(offsets)
}

/// Creates the missing topics, or returns the reason why they cannot be created.
async fn create(ctx: &RequestContext, missing: &[InternalTopic]) -> Option<String> {
    if missing.is_empty() {
        return None;
    }
    let is_forbidden = |topic: &InternalTopic| {
        ctx.is_forbidden(Operation::Create, ResourceType::Topic, &topic.name)
    };
    if !ctx.may(Operation::Create, ResourceType::Cluster, CLUSTER)
        || missing.iter().any(is_forbidden)
    {
        let names = missing.iter().map(|topic| &*topic.name);
        let denied = names.filter(|t| !ctx.authorize(Operation::Create, ResourceType::Topic, t));
        let denied: Vec<String> = denied.map(str::to_owned).collect();
        if !denied.is_empty() {
            return Some(format!(
                "Unauthorized to CREATE on topics {}",
                some(&denied)
            ));
        }
    }
    let (mut topics, mut partitions) = (Vec::new(), 0);
    for topic in missing {
        partitions += i64::from(topic.partitions);
        if partitions > MAX_PARTITIONS_PER_COMMAND && !topics.is_empty() {
            break;
        }
        topics.push(creatable(topic));
    }
    let command = Command::create_topics(topics);
    let (Ok(Reply::CreateTopics(results)), _) =
        submit_with_quota(ctx, command, CREATE_TIMEOUT_MS, 0).await
    else {
        return None;
    };
    let (mut made, mut failed) = (Vec::new(), Vec::new());
    for (topic, result) in missing.iter().zip(results) {
        let name = &topic.name;
        match result {
            Ok(_) => {
                dohle_data_plane::audit::topic_creation(ctx, "StreamsGroupHeartbeat", name);
                made.push(format!("{name} (partitions: {})", topic.partitions));
            }
            // Another member created it first.
            Err(error) if error.error == ErrorCode::TopicAlreadyExists => {}
            Err(error) => {
                let reason = error.message.unwrap_or_else(|| error.error.to_string());
                let reason: String = reason.chars().take(1_000).collect();
                failed.push(format!("{name} ({reason})"));
            }
        }
    }
    log_topic_change(ctx, "topics created for a streams group", &made);
    (!failed.is_empty()).then(|| format!("Creation failed: {}", some(&failed)))
}

fn some(all: &[String]) -> String {
    match all.split_at_checked(NAMED) {
        Some((named, rest)) if !rest.is_empty() => {
            format!("{} and {} more", named.join(", "), rest.len())
        }
        _ => all.join(", "),
    }
}

fn creatable(topic: &InternalTopic) -> CreatableTopic {
    let configs = topic.configs.iter().map(|(name, value)| ConfigEntry {
        name: (**name).into(),
        value: Some((**value).into()),
    });
    CreatableTopic {
        name: topic.name.to_string(),
        num_partitions: topic.partitions,
        replication_factor: match topic.replication_factor {
            0 => -1,
            factor => factor,
        },
        assignments: Vec::new(),
        configs: configs.collect(),
    }
}

fn answer(reply: StreamsHeartbeatReply) -> StreamsGroupHeartbeatResponse {
    let tasks = |role| {
        let subtopologies = by_subtopology(reply.assignment.as_ref()?, role).into_iter();
        let tasks = subtopologies.map(|(id, partitions)| wire_response::TaskIds {
            subtopology_id: wire(id),
            partitions,
            ..Default::default()
        });
        Some(tasks.collect())
    };
    let partitions = |topics: NamedPartitions| {
        let topics = topics.into_iter();
        let topics = topics.map(|(topic, partitions)| wire_response::TopicPartition {
            topic: wire(&topic).into(),
            partitions,
            ..Default::default()
        });
        topics.collect()
    };
    let statuses = reply.statuses.iter().map(|status| wire_response::Status {
        status_code: status.code as i8,
        status_detail: wire(&status.detail),
        ..Default::default()
    });
    StreamsGroupHeartbeatResponse {
        member_id: wire(&reply.member_id),
        member_epoch: reply.member_epoch,
        heartbeat_interval_ms: reply.heartbeat_interval_ms,
        task_offset_interval_ms: reply.task_offset_interval_ms,
        acceptable_recovery_lag: reply.acceptable_recovery_lag.unwrap_or(-1),
        status: Some(statuses.collect()),
        active_tasks: tasks(Role::Active),
        standby_tasks: tasks(Role::Standby),
        warmup_tasks: tasks(Role::Warmup),
        topology_description_required: reply.wants_description,
        endpoint_information_epoch: reply.endpoints_epoch,
        partitions_by_user_endpoint: reply.endpoints.map(|endpoints| {
            let endpoints = endpoints.into_iter();
            let endpoints =
                endpoints.map(|(endpoint, served)| wire_response::EndpointToPartitions {
                    user_endpoint: wire_response::Endpoint {
                        host: wire(&endpoint.host),
                        port: endpoint.port,
                        ..Default::default()
                    },
                    active_partitions: partitions(served.active),
                    standby_partitions: partitions(served.standby),
                    ..Default::default()
                });
            endpoints.collect()
        }),
        ..Default::default()
    }
}
