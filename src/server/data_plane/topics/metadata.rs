//! Metadata (3), versions 0–13: the brokers, and the leader and replicas of each partition of the requested topics.
//!
//! v4 adds `allow_auto_topic_creation`; v8 authorized operations (KIP-430); v10 topic ids (KIP-516), which requests can use from v12;
//! v11 drops the cluster's authorized operations; v13 adds a top-level error (KIP-1102). Matches Apache Kafka 4.4.0, except that an
//! auto-created topic already appears in the response to the request that created it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{BrokerId, MetadataRequest, MetadataResponse, TopicName};
use kafka_protocol::protocol::StrBytes;

use super::all_topics;
use super::partition_view::{
    broker_ids, is_reachable, offline_replicas, serving_leader, shown_leader,
};
use crate::cluster::shown_brokers::{controller, shown};
use crate::codec::{RequestInfo, decode};
use crate::topic_changes::{log_topic_change, received, with_quota_charge};
use crate::{RequestContext, RequestError, Response, ServedRequest};
use dohle_base::error::ErrorCode;
use dohle_base::internal_topics::{self, METADATA_TOPIC, Owner};
use dohle_base::types::{NodeId, PartitionId, TopicId};
use dohle_controller::command::{Command, CreatableTopic, Reply};
use dohle_controller::image::MetadataImage;
use dohle_controller::topic_image::{PartitionState, TopicImage};
use dohle_controller::topics::{is_internal, validate_name};
use dohle_host::long_work;
use dohle_security::authorizer::CLUSTER;
use dohle_security::{Operation, ResourceType};

/// The wire value when authorized operations were not requested.
const AUTHORIZED_OPERATIONS_OMITTED: i32 = i32::MIN;

pub(crate) const KEY: i16 = 3;
/// From this many partitions, the response is built off the threads that serve connections.
const MANY_PARTITIONS: usize = 500;

/// Why topics could not be created.
type Refusals = BTreeMap<String, ErrorCode>;

/// The topics that a request asks for.
enum RequestedTopics {
    All,
    Names(BTreeSet<String>),
    Ids(BTreeSet<TopicId>),
}

pub fn start(ctx: RequestContext, body: Bytes) -> ServedRequest {
    Box::pin(handle(ctx, body))
}

pub async fn handle(ctx: RequestContext, body: Bytes) -> Result<Option<Response>, RequestError> {
    let info = RequestInfo::of(&ctx, KEY);
    let request: MetadataRequest = decode(KEY, ctx.version, body)?;
    let wanted = match wanted(&ctx, &request) {
        Ok(wanted) => wanted,
        Err(code) => return info.reply(&refuse(&ctx, &request, code)),
    };
    if matches!(wanted, RequestedTopics::All) && !request.include_topic_authorized_operations {
        let mut rest = with_brokers(&ctx);
        show_cluster_operations(&ctx, &request, &mut rest);
        return Ok(Some(all_topics::answer(&ctx, &rest).await?));
    }
    let (mut image, refused) = prepare(&ctx, &request, &wanted).await;
    if ctx.node.replicas.isolated.any() {
        // A deposed leader may learn of its successor before it can apply the metadata change.
        image = ctx.node.newest_metadata();
    }
    let size = |topic: Option<&Arc<TopicImage>>| topic.map_or(1, |topic| topic.partition_count());
    let count = match &wanted {
        RequestedTopics::All => image.partition_count(),
        RequestedTopics::Names(names) => names.iter().map(|name| size(image.topic(name))).sum(),
        RequestedTopics::Ids(ids) => ids.iter().map(|id| size(image.topic_by_id(*id))).sum(),
    };
    let application = ctx.application();
    let response = move || info.reply(&describe_wanted(&ctx, &request, wanted, refused, &image));
    if count < MANY_PARTITIONS {
        return response();
    }
    long_work::run_for(application, async move { response() }).await
}

/// Returns metadata that includes the requested topics if any node knows them, and the errors of automatic topic creation.
async fn prepare(
    ctx: &RequestContext,
    request: &MetadataRequest,
    requested: &RequestedTopics,
) -> (Arc<MetadataImage>, Refusals) {
    match requested {
        RequestedTopics::All => (ctx.node.metadata(), Refusals::new()),
        RequestedTopics::Ids(ids) => {
            let has_all = |image: &MetadataImage| {
                let mut ids = ids.iter();
                ids.all(|id| image.topic_by_id(*id).is_some())
            };
            (ctx.node.metadata_with(has_all).await, Refusals::new())
        }
        RequestedTopics::Names(names) => {
            let refused = create_missing(ctx, names, request.allow_auto_topic_creation).await;
            let has_all = |image: &MetadataImage| {
                let mut names = names.iter();
                names.all(|name| image.topic(name).is_some() || validate_name(name).is_err())
            };
            (ctx.node.metadata_with(has_all).await, refused)
        }
    }
}

fn describe_wanted(
    ctx: &RequestContext,
    request: &MetadataRequest,
    wanted: RequestedTopics,
    refused: Refusals,
    image: &MetadataImage,
) -> MetadataResponse {
    let mut topics: Vec<MetadataResponseTopic> = match wanted {
        RequestedTopics::All => {
            let is_allowed = |name: &str| ctx.may(Operation::Describe, ResourceType::Topic, name);
            let seen = image.topics().filter(|topic| is_allowed(&topic.name));
            seen.map(|topic| describe(ctx, image, topic)).collect()
        }
        RequestedTopics::Ids(ids) => ids.into_iter().map(|id| by_id(ctx, image, id)).collect(),
        RequestedTopics::Names(names) => {
            let names = names.iter();
            names
                .map(|name| by_name(ctx, image, name, refused.get(name).copied()))
                .collect()
        }
    };
    if request.include_topic_authorized_operations {
        for topic in &mut topics {
            let is_visible = topic.error_code != ErrorCode::TopicAuthorizationFailed.code();
            if let Some(name) = topic.name.as_ref().filter(|_| is_visible) {
                topic.topic_authorized_operations =
                    ctx.authorized_operations(ResourceType::Topic, name);
            }
        }
    }
    let mut response = with_brokers(ctx);
    response.topics = topics;
    if ctx.node.replicas.isolated.any() {
        redirect(ctx, image, &mut response);
    }
    for topic in &mut response.topics {
        adapt_leaders(ctx, image, topic);
    }
    show_cluster_operations(ctx, request, &mut response);
    response
}

/// Applies `shown_leader` to the result of `describe`, which is the same for all clients of a listener.
pub(super) fn adapt_leaders(
    ctx: &RequestContext,
    image: &MetadataImage,
    shown: &mut MetadataResponseTopic,
) {
    let Some(topic) = image.topic_by_id(TopicId(shown.topic_id)) else {
        return;
    };
    let has_proxies = ctx
        .leader_hook()
        .is_some_and(|(hook, _)| hook.applies_to(image, topic));
    let partitions = shown.partitions.iter_mut().zip(topic.partitions());
    for (shown, (_, state)) in partitions.filter(|(shown, _)| has_proxies || shown.leader_id.0 < 0)
    {
        let serving = Some(NodeId(shown.leader_id.0)).filter(|id| *id != NodeId::NONE);
        let (leader, epoch) = shown_leader(ctx, image, (topic.id, state), serving);
        if serving.is_some() && leader.is_none() {
            shown.error_code = ErrorCode::LeaderNotAvailable.code();
        }
        (shown.leader_id, shown.leader_epoch) =
            (BrokerId(leader.unwrap_or(NodeId::NONE).0), epoch.0);
        // Such a client leaves this proxy only when another broker shows it a new epoch.
        if leader.is_some()
            && epoch != state.leader_epoch
            && ctx.activity.ignores_leader_without_epoch()
            && ctx.proxy(image, topic.id, state) == Some(ctx.node.id)
        {
            ctx.activity.dismiss();
        }
    }
}

/// Steers clients away from an isolated broker. Clients keep querying the broker that they are connected to, and an isolated broker never learns of
/// the new leaders. If this broker serves none of the requested partitions, it omits itself from the broker list. Older versions of librdkafka ignore
/// the omission, so their connection is closed.
fn redirect(ctx: &RequestContext, image: &MetadataImage, response: &mut MetadataResponse) {
    let (me, is_producer) = (ctx.node.id, ctx.activity.was_refused());
    let (mut hides_any, mut serves_any) = (false, false);
    for topic in &mut response.topics {
        let Some(known) = image.topic_by_id(TopicId(topic.topic_id)) else {
            continue;
        };
        for (shown, (index, state)) in topic.partitions.iter_mut().zip(known.partitions()) {
            match serving_leader(ctx, image, known.id, index, state, is_producer) {
                _ if state.leader != me => {}
                Err(ErrorCode::LeaderNotAvailable) => {
                    hides_any = true;
                    shown.leader_id = BrokerId(-1);
                    shown.error_code = ErrorCode::LeaderNotAvailable.code();
                }
                _ => serves_any = true,
            }
        }
    }
    if hides_any && !serves_any && response.brokers.len() > 1 {
        response.brokers.retain(|broker| broker.node_id.0 != me.0);
        if ctx.activity.is_librdkafka() {
            ctx.activity.dismiss();
        }
    }
}

fn show_cluster_operations(
    ctx: &RequestContext,
    request: &MetadataRequest,
    response: &mut MetadataResponse,
) {
    if request.include_cluster_authorized_operations && (8..=10).contains(&ctx.version) {
        response.cluster_authorized_operations =
            if ctx.authorize(Operation::Describe, ResourceType::Cluster, CLUSTER) {
                ctx.authorized_operations(ResourceType::Cluster, CLUSTER)
            } else {
                0
            };
    }
}

fn wanted(ctx: &RequestContext, request: &MetadataRequest) -> Result<RequestedTopics, ErrorCode> {
    let Some(topics) = &request.topics else {
        return Ok(RequestedTopics::All);
    };
    // Version 0 has no null list, so an empty one means all topics.
    if topics.is_empty() && ctx.version == 0 {
        return Ok(RequestedTopics::All);
    }
    let ids: BTreeSet<TopicId> = topics
        .iter()
        .map(|topic| TopicId(topic.topic_id))
        .filter(|id| !id.is_zero())
        .collect();
    if !ids.is_empty() {
        return if ctx.version < 12 {
            Err(ErrorCode::InvalidRequest)
        } else {
            Ok(RequestedTopics::Ids(ids))
        };
    }
    topics
        .iter()
        .map(|topic| topic.name.as_ref().map(|name| name.to_string()))
        .collect::<Option<BTreeSet<String>>>()
        .map(RequestedTopics::Names)
        .ok_or(ErrorCode::InvalidRequest)
}

/// Rejects the whole request, with the error on each of its topics.
fn refuse(ctx: &RequestContext, request: &MetadataRequest, code: ErrorCode) -> MetadataResponse {
    let mut response = with_brokers(ctx);
    if ctx.version >= 13 {
        response.error_code = code.code();
    }
    response.topics = request
        .topics
        .iter()
        .flatten()
        .map(|topic| {
            empty_topic(
                code,
                Some(
                    topic
                        .name
                        .as_ref()
                        .map(|name| name.to_string())
                        .unwrap_or_default(),
                ),
                TopicId(topic.topic_id),
            )
        })
        .collect();
    response
}

/// A response without topics.
pub(crate) fn with_brokers(ctx: &RequestContext) -> MetadataResponse {
    let image = ctx.node.metadata();
    let known = shown(&image, &ctx.listener, true);
    // A client needs a broker for its admin requests, even if all brokers are fenced for lack of capacity.
    let is_admin_only = |id| ctx.node.is_admin_only && id == ctx.node.id;
    let alive = known.filter(|(broker, _)| {
        !broker.fenced || is_admin_only(broker.id) || ctx.node.has_just_died(broker.id)
    });
    let brokers = alive.map(|(broker, endpoint)| {
        MetadataResponseBroker::default()
            .with_node_id(BrokerId(broker.id.0))
            .with_host(StrBytes::from_string(
                ctx.broker_hosts.host(broker.id, endpoint),
            ))
            .with_port(i32::from(endpoint.port))
            .with_rack(broker.rack.clone().map(StrBytes::from_string))
    });
    MetadataResponse::default()
        .with_brokers(brokers.collect())
        .with_cluster_id(Some(StrBytes::from_string(image.cluster_id().to_owned())))
        .with_controller_id(controller(ctx, &image))
        .with_cluster_authorized_operations(AUTHORIZED_OPERATIONS_OMITTED)
}

/// An automatically created `_schemas` or audit topic would have the wrong settings, and no known owner.
fn is_created_by_its_writer(name: &str) -> bool {
    internal_topics::find(name).is_some_and(|topic| topic.owner != Owner::Coordinator)
}

/// Creates the missing topics that may be created. Returns the errors for those that were not.
async fn create_missing(ctx: &RequestContext, names: &BTreeSet<String>, allowed: bool) -> Refusals {
    let mut refused = Refusals::new();
    if !allowed || !ctx.node.config().auto_create_topics_enable {
        return refused;
    }
    let image = ctx.node.metadata();
    let mut missing = Vec::new();
    for name in names.iter().filter(|name| image.topic(name).is_none()) {
        if validate_name(name).is_err() || name == METADATA_TOPIC {
            continue;
        }
        if !ctx.may(Operation::Describe, ResourceType::Topic, name) {
            continue;
        }
        if (ctx.may(Operation::Create, ResourceType::Cluster, CLUSTER)
            && !ctx.is_forbidden(Operation::Create, ResourceType::Topic, name))
            || ctx.authorize(Operation::Create, ResourceType::Topic, name)
        {
            if !is_created_by_its_writer(name) {
                missing.push(name.clone());
            }
        } else {
            refused.insert(name.clone(), ErrorCode::TopicAuthorizationFailed);
        }
    }
    if missing.is_empty() {
        return refused;
    }
    let topics = missing
        .iter()
        .map(|name| ctx.node.creatable_topic(name))
        .collect::<Vec<CreatableTopic>>();
    let command = Command::create_topics(topics);
    let created = ctx
        .node
        .submit_soon(with_quota_charge(ctx, command, true))
        .await;
    match created.map(|reply| received(reply).0) {
        Ok(Reply::CreateTopics(results)) => {
            let mut created = Vec::new();
            for (name, result) in missing.into_iter().zip(results) {
                match result {
                    Ok(_) => {
                        crate::audit::topic_creation(ctx, "Metadata", &name);
                        created.push(name);
                    }
                    // Another request created it first.
                    Err(error) if error.error == ErrorCode::TopicAlreadyExists => {}
                    // The client retries on this error until its quota allows another topic.
                    Err(error) if error.error == ErrorCode::ThrottlingQuotaExceeded => {
                        refused.insert(name, ErrorCode::UnknownTopicOrPartition);
                    }
                    Err(error) => {
                        refused.insert(name, error.error);
                    }
                }
            }
            log_topic_change(
                ctx,
                "topics created automatically (auto.create.topics.enable)",
                &created,
            );
        }
        Ok(_) | Err(_) => {
            for name in missing {
                refused.insert(name, ErrorCode::LeaderNotAvailable);
            }
        }
    }
    refused
}

fn by_name(
    ctx: &RequestContext,
    image: &MetadataImage,
    name: &str,
    refusal: Option<ErrorCode>,
) -> MetadataResponseTopic {
    let named = Some(name.to_owned());
    if !ctx.authorize(Operation::Describe, ResourceType::Topic, name) {
        return empty_topic(ErrorCode::TopicAuthorizationFailed, named, TopicId::ZERO);
    }
    match (image.topic(name), refusal) {
        (Some(topic), _) => describe(ctx, image, topic),
        (None, Some(code)) => empty_topic(code, named, TopicId::ZERO),
        (None, None) if validate_name(name).is_err() => {
            empty_topic(ErrorCode::InvalidTopicException, named, TopicId::ZERO)
        }
        (None, None) => empty_topic(ErrorCode::UnknownTopicOrPartition, named, TopicId::ZERO),
    }
}

fn by_id(ctx: &RequestContext, image: &MetadataImage, id: TopicId) -> MetadataResponseTopic {
    match image.topic_by_id(id) {
        None => empty_topic(ErrorCode::UnknownTopicId, None, id),
        Some(topic) if ctx.authorize(Operation::Describe, ResourceType::Topic, &topic.name) => {
            describe(ctx, image, topic)
        }
        // The client sent this id itself, so returning it reveals nothing.
        Some(_) => empty_topic(ErrorCode::TopicAuthorizationFailed, None, id),
    }
}

fn empty_topic(code: ErrorCode, name: Option<String>, id: TopicId) -> MetadataResponseTopic {
    let is_internal = name.as_deref().is_some_and(is_internal);
    MetadataResponseTopic::default()
        .with_error_code(code.code())
        .with_name(name.map(topic_name))
        .with_topic_id(id.0)
        .with_is_internal(is_internal)
        .with_topic_authorized_operations(AUTHORIZED_OPERATIONS_OMITTED)
}

pub(crate) fn describe(
    ctx: &RequestContext,
    image: &MetadataImage,
    topic: &TopicImage,
) -> MetadataResponseTopic {
    let partitions = topic
        .partitions()
        .map(|(index, state)| describe_partition(ctx, image, topic.id, index, state))
        .collect();
    MetadataResponseTopic::default()
        .with_name(Some(topic_name(topic.name.to_string())))
        .with_topic_id(topic.id.0)
        .with_is_internal(is_internal(&topic.name))
        .with_partitions(partitions)
        .with_topic_authorized_operations(AUTHORIZED_OPERATIONS_OMITTED)
}

fn describe_partition(
    ctx: &RequestContext,
    image: &MetadataImage,
    topic: TopicId,
    index: PartitionId,
    state: &PartitionState,
) -> MetadataResponsePartition {
    let (leader_id, error) = match serving_leader(ctx, image, topic, index, state, false) {
        Ok(leader) => (leader.0, ErrorCode::None),
        Err(ErrorCode::ListenerNotFound) if ctx.version < 6 => (-1, ErrorCode::LeaderNotAvailable),
        Err(code) => (-1, code),
    };
    let mut partition = MetadataResponsePartition::default()
        .with_partition_index(index.0)
        .with_leader_id(BrokerId(leader_id))
        .with_leader_epoch(state.leader_epoch.0)
        .with_replica_nodes(broker_ids(&state.replicas))
        .with_isr_nodes(broker_ids(&state.isr))
        .with_offline_replicas(offline_replicas(image, state, &ctx.listener))
        .with_error_code(error.code());
    if ctx.version == 0 {
        only_reachable(ctx, image, &mut partition);
    }
    partition
}

/// Version 0 can indicate an offline replica only by omitting it and returning an error.
fn only_reachable(
    ctx: &RequestContext,
    image: &MetadataImage,
    partition: &mut MetadataResponsePartition,
) {
    let before = partition.replica_nodes.len() + partition.isr_nodes.len();
    let here = |node: &BrokerId| is_reachable(image, NodeId(node.0), &ctx.listener);
    partition.replica_nodes.retain(here);
    partition.isr_nodes.retain(here);
    let after = partition.replica_nodes.len() + partition.isr_nodes.len();
    if after < before && partition.error_code == 0 {
        partition.error_code = ErrorCode::ReplicaNotAvailable.code();
    }
}

fn topic_name(name: String) -> TopicName {
    TopicName(StrBytes::from_string(name))
}
