//! A follower's duties toward the clients that see it as the leader (`services/zones/README.md`).
//!
//! The ordinary handler authorizes a request first. The partitions that it rejects with NOT_LEADER_OR_FOLLOWER are then sent to their leaders. If a leader is
//! unreachable, that error remains.

use std::collections::{BTreeMap, HashMap};

use futures_util::future::join_all;

use dohle_base::cold::CollectMap;
use dohle_base::error::ErrorCode;
use dohle_base::small_map::SmallMap;
use dohle_base::types::{NodeId, Offset, PartitionId};
use dohle_data_plane::records::list_offsets::{is_searched_for, search_follower};
use dohle_metadata_driver::peers::broker_connection::InterBrokerRequest;
use dohle_node::hooks::leaders::{Exchange, ProxyContext};
use dohle_partition_driver::fetch::{FetchResult, FetchTarget};
use dohle_protocol::messages::delete_records_request::DeleteRecordsTopic;
use dohle_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use dohle_protocol::messages::offset_for_leader_epoch_request::OffsetForLeaderTopic;
use dohle_protocol::messages::{
    BrokerId, DeleteRecordsRequest, DeleteRecordsResponse, ListOffsetsRequest, ListOffsetsResponse,
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, StrBytes, TopicName,
};
use dohle_zones_logic::reading::{Lookup, RangeCheck, may_miss_records, needs_leader};

const LATEST: i64 = -1;

pub(crate) async fn consult_leaders(ctx: ProxyContext<'_>, exchange: Exchange<'_>) {
    match exchange {
        Exchange::Fetch(targets, results) => confirm_out_of_range(&ctx, targets, results).await,
        Exchange::ListOffsets(request, response) => list_offsets(&ctx, request, response).await,
        Exchange::OffsetForLeaderEpoch(request, response) => {
            offset_for_leader_epoch(&ctx, request, response).await
        }
        Exchange::DeleteRecords(request, response) => delete_records(&ctx, request, response).await,
    }
}

fn real_leader(ctx: &ProxyContext<'_>, topic: &str, index: i32) -> Option<NodeId> {
    let hook = ctx.node.hooks.leaders()?;
    hook.proxied_leader(ctx.node, ctx.client, topic, PartitionId(index))
}

/// The partitions to forward: by leader, their entries in the request, and by partition, their entries in the response.
struct Misdirected<'a, Q, A> {
    requested: SmallMap<NodeId, BTreeMap<TopicName, Vec<Q>>>,
    results: HashMap<(TopicName, i32), &'a mut A>,
}

impl<'a, Q: Clone, A> Misdirected<'a, Q, A> {
    fn new() -> Self {
        Self {
            requested: SmallMap::new(),
            results: HashMap::new(),
        }
    }

    fn add(
        &mut self,
        ctx: &ProxyContext<'_>,
        (topic, index, error): (&TopicName, i32, i16),
        requested: &Q,
        result: &'a mut A,
    ) {
        if needs_leader(error)
            && let Some(leader) = real_leader(ctx, topic, index)
        {
            self.requested
                .entry(leader)
                .or_default()
                .entry(topic.clone())
                .or_default()
                .push(requested.clone());
            self.results.insert((topic.clone(), index), result);
        }
    }

    async fn send<R: InterBrokerRequest>(
        &mut self,
        ctx: &ProxyContext<'_>,
        build: impl Fn(BTreeMap<TopicName, Vec<Q>>) -> R,
    ) -> Vec<R::Response> {
        let mut calls = Vec::new();
        for (leader, topics) in std::mem::take(&mut self.requested) {
            let request = build(topics);
            calls.push(async move { ctx.node.call_broker(leader, &request).await });
        }
        join_all(calls).await.into_iter().flatten().collect()
    }

    fn result(&mut self, topic: &TopicName, index: i32) -> Option<&'a mut A> {
        self.results.remove(&(topic.clone(), index))
    }
}

fn list_offsets_request(
    topics: BTreeMap<TopicName, Vec<ListOffsetsPartition>>,
) -> ListOffsetsRequest {
    let topics = topics
        .into_iter()
        .map(|(name, partitions)| ListOffsetsTopic {
            name,
            partitions,
            ..Default::default()
        });
    ListOffsetsRequest {
        replica_id: BrokerId(-1),
        topics: topics.collect(),
        ..Default::default()
    }
}

fn latest_of(partition_index: i32) -> ListOffsetsPartition {
    ListOffsetsPartition {
        partition_index,
        current_leader_epoch: -1,
        timestamp: LATEST,
        ..Default::default()
    }
}

async fn leader_latest(
    ctx: &ProxyContext<'_>,
    topic: &TopicName,
    index: i32,
    isolation_level: i8,
) -> Option<Offset> {
    let leader = real_leader(ctx, topic, index)?;
    let topics = std::iter::once((topic.clone(), vec![latest_of(index)])).collect_map();
    let request = ListOffsetsRequest {
        isolation_level,
        ..list_offsets_request(topics)
    };
    let response = ctx.node.call_broker(leader, &request).await.ok()?;
    let found = response.topics.first()?.partitions.first()?;
    (found.error_code == 0).then_some(Offset(found.offset))
}

async fn list_offsets(
    ctx: &ProxyContext<'_>,
    request: &ListOffsetsRequest,
    response: &mut ListOffsetsResponse,
) {
    let (mut misdirected, mut searches) = (Misdirected::new(), HashMap::new());
    for (topic, results) in request.topics.iter().zip(&mut response.topics) {
        for (requested, result) in topic.partitions.iter().zip(&mut results.partitions) {
            if is_searched_for(requested.timestamp) {
                searches.insert((topic.name.clone(), requested.partition_index), requested);
            }
            misdirected.add(
                ctx,
                (&topic.name, result.partition_index, result.error_code),
                requested,
                result,
            );
        }
    }
    let build = |topics| ListOffsetsRequest {
        isolation_level: request.isolation_level,
        timeout_ms: request.timeout_ms,
        ..list_offsets_request(topics)
    };
    for topic in misdirected
        .send(ctx, build)
        .await
        .into_iter()
        .flat_map(|response| response.topics)
    {
        for mut found in topic.partitions {
            // Retention can run here before it does on the leader, and the client will fetch from this log.
            let index = found.partition_index;
            if let Ok(partition) = ctx.node.partition_by_name(&topic.name, PartitionId(index)) {
                let start = partition.offsets().log_start;
                let search = searches.get(&(topic.name.clone(), index));
                match (
                    Lookup::choose(Offset(found.offset), start, search.is_some()),
                    search,
                ) {
                    (Lookup::Leader, _) => {}
                    (Lookup::LocalSearch, Some(&requested)) => {
                        let isolation = request.isolation_level;
                        let latest = leader_latest(ctx, &topic.name, index, isolation).await;
                        let lags = move |end| may_miss_records(end, latest);
                        found = search_follower(ctx, partition, requested, isolation, lags).await;
                    }
                    _ => (found.offset, found.leader_epoch) = (start.0, -1),
                }
            }
            if ctx.version < 4 {
                found.leader_epoch = -1;
            }
            if ctx.version < 5 && found.error_code == ErrorCode::OffsetNotAvailable.code() {
                found.error_code = ErrorCode::LeaderNotAvailable.code();
            }
            if let Some(result) = misdirected.result(&topic.name, found.partition_index) {
                *result = found;
            }
        }
    }
}

async fn offset_for_leader_epoch(
    ctx: &ProxyContext<'_>,
    request: &OffsetForLeaderEpochRequest,
    response: &mut OffsetForLeaderEpochResponse,
) {
    let mut misdirected = Misdirected::new();
    for (topic, results) in request.topics.iter().zip(&mut response.topics) {
        for (requested, result) in topic.partitions.iter().zip(&mut results.partitions) {
            misdirected.add(
                ctx,
                (&topic.topic, result.partition, result.error_code),
                requested,
                result,
            );
        }
    }
    let build = |topics: BTreeMap<_, _>| {
        let topics = topics.into_iter().map(|(name, partitions)| {
            OffsetForLeaderTopic::default()
                .with_topic(name)
                .with_partitions(partitions)
        });
        OffsetForLeaderEpochRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_topics(topics.collect())
    };
    for topic in misdirected
        .send(ctx, build)
        .await
        .into_iter()
        .flat_map(|response| response.topics)
    {
        for found in topic.partitions {
            if let Some(result) = misdirected.result(&topic.topic, found.partition) {
                *result = found;
            }
        }
    }
}

async fn delete_records(
    ctx: &ProxyContext<'_>,
    request: &DeleteRecordsRequest,
    response: &mut DeleteRecordsResponse,
) {
    let (mut misdirected, mut starts) = (Misdirected::new(), HashMap::new());
    for (topic, results) in request.topics.iter().zip(&mut response.topics) {
        for (requested, result) in topic.partitions.iter().zip(&mut results.partitions) {
            let index = result.partition_index;
            if let Ok(partition) = ctx.node.partition_by_name(&topic.name, PartitionId(index)) {
                starts.insert((topic.name.clone(), index), partition.offsets().log_start);
            }
            misdirected.add(
                ctx,
                (&topic.name, index, result.error_code),
                requested,
                result,
            );
        }
    }
    let build = |topics: BTreeMap<_, _>| {
        let topics = topics.into_iter().map(|(name, partitions)| {
            DeleteRecordsTopic::default()
                .with_name(name)
                .with_partitions(partitions)
        });
        DeleteRecordsRequest::default()
            .with_timeout_ms(request.timeout_ms)
            .with_topics(topics.collect())
    };
    for topic in misdirected
        .send(ctx, build)
        .await
        .into_iter()
        .flat_map(|response| response.topics)
    {
        for found in topic.partitions {
            let index = found.partition_index;
            if let Some(&before) = starts
                .get(&(topic.name.clone(), index))
                .filter(|_| found.error_code == 0)
            {
                dohle_data_plane::audit::log_start(
                    &topic.name,
                    PartitionId(index),
                    before,
                    Offset(found.low_watermark).max(before),
                );
            }
            if let Some(result) = misdirected.result(&topic.name, index) {
                *result = found;
            }
        }
    }
}

/// A consumer resets its position if its supposed leader returns OFFSET_OUT_OF_RANGE. A proxy's log can end before the leader's, so the error stands
/// only if the leader confirms it.
async fn confirm_out_of_range(
    ctx: &ProxyContext<'_>,
    targets: &[FetchTarget],
    results: &mut [FetchResult],
) {
    let (mut misdirected, mut checks) = (Misdirected::new(), HashMap::new());
    for (target, result) in targets.iter().zip(results) {
        if let (Ok(partition), Err(ErrorCode::OffsetOutOfRange)) = (&target.partition, &result)
            && let Some(check) = RangeCheck::start(
                target.request.fetch_offset,
                partition.offsets().log_start,
                partition.leader_epoch().is_ok(),
            )
        {
            let (topic, index) = (
                TopicName(StrBytes::from_string(partition.topic.to_string())),
                partition.index.0,
            );
            let requested = latest_of(index);
            *result = Err(check.error(None));
            misdirected.add(
                ctx,
                (&topic, index, ErrorCode::NotLeaderOrFollower.code()),
                &requested,
                result,
            );
            checks.insert((topic, index), check);
        }
    }
    for topic in misdirected
        .send(ctx, list_offsets_request)
        .await
        .into_iter()
        .flat_map(|response| response.topics)
    {
        for found in topic
            .partitions
            .iter()
            .filter(|found| found.error_code == 0)
        {
            let index = found.partition_index;
            if let Some(check) = checks.get(&(topic.name.clone(), index))
                && let Some(result) = misdirected.result(&topic.name, index)
            {
                *result = Err(check.error(Some(Offset(found.offset))));
            }
        }
    }
}
