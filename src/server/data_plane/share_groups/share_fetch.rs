//! ShareFetch (78), versions 1–2 (KIP-932): acquires records for a share group member and processes its acknowledgments.
//!
//! v2 can set a strict record limit (`share.acquire.mode`, KIP-1206), or renew acquisition locks (KIP-1222), in which case it fetches no
//! records. The share session tracks the member's partitions. Matches Apache Kafka 4.4.0, except that a partition listed only for
//! acknowledgment is not fetched.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::BrokerId;

use super::client_errors;
use super::share_acks::{AckSender, Acknowledged, Batch, acknowledge, check, lock_ms, may_read};
use crate::codec::{RequestInfo, decode};
use crate::groups::group_text::wire;
use crate::{RequestContext, RequestError, Response, ServedRequest};
use dohle_base::error::ErrorCode;
use dohle_base::fairness::{Holder, pattern};
use dohle_base::types::{PartitionId, TopicId};
use dohle_coordinator_driver::share_partitions::{Fetched, ShareFetch, share_fetch};
use dohle_group::share::partition::Wanted;
use dohle_group::share::session::{FINAL_EPOCH, INITIAL_EPOCH, Listed, Place, SessionKey};
use dohle_protocol::messages::share_fetch_response::{
    AcquiredRecords, LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareFetchableTopicResponse,
};
use dohle_protocol::messages::{ShareFetchRequest, ShareFetchResponse};

const KEY: i16 = 78;
/// `share.acquire.mode=record_limit`
const RECORD_LIMIT: i8 = 1;

type PartitionResults = BTreeMap<Place, Result<Fetched, ErrorCode>>;

pub fn start(ctx: RequestContext, body: Bytes) -> ServedRequest {
    Box::pin(handle(ctx, body))
}

pub async fn handle(ctx: RequestContext, body: Bytes) -> Result<Option<Response>, RequestError> {
    let info = RequestInfo::of(&ctx, KEY);
    let request: ShareFetchRequest = decode(KEY, ctx.version, body)?;
    let mut response = match serve(&ctx, request).await {
        Ok(response) => response,
        Err(error) => ShareFetchResponse {
            error_code: error.code(),
            ..ShareFetchResponse::default()
        },
    };
    let partitions = response
        .responses
        .iter()
        .flat_map(|topic| &topic.partitions);
    let bytes: usize = partitions.map(|partition| partition.records.len()).sum();
    if bytes > 0 {
        let last = &ctx.activity.share_fetch_bytes;
        last.store(bytes, Ordering::Relaxed);
    }
    let rest_ms = ctx.fetched(bytes);
    response.throttle_time_ms = i32::try_from(rest_ms).unwrap_or(i32::MAX);
    let mut answer = info.reply(&response)?;
    if let Some(answer) = &mut answer {
        answer.rest_ms = rest_ms;
    }
    Ok(answer)
}

/// The session and acknowledgement fields of a request.
struct SessionFields {
    listed: Vec<Listed>,
    forgotten: Vec<Place>,
    words: Vec<(Place, Vec<Batch>)>,
}

fn session_fields(request: &mut ShareFetchRequest) -> SessionFields {
    let (mut listed, mut words) = (Vec::new(), Vec::new());
    for topic in std::mem::take(&mut request.topics) {
        for partition in topic.partitions {
            let place = (TopicId(topic.topic_id), partition.partition_index);
            let batches = partition.acknowledgement_batches.into_iter();
            let batches: Vec<Batch> = batches
                .map(|batch| {
                    (
                        batch.first_offset,
                        batch.last_offset,
                        batch.acknowledge_types,
                    )
                })
                .collect();
            listed.push(Listed {
                place,
                is_acknowledged: !batches.is_empty(),
            });
            if !batches.is_empty() {
                words.push((place, batches));
            }
        }
    }
    let forgotten = request.forgotten_topics_data.iter().flat_map(|topic| {
        let id = TopicId(topic.topic_id);
        topic.partitions.iter().map(move |index| (id, *index))
    });
    SessionFields {
        listed,
        forgotten: forgotten.collect(),
        words,
    }
}

async fn serve(
    ctx: &RequestContext,
    mut request: ShareFetchRequest,
) -> Result<ShareFetchResponse, ErrorCode> {
    let (group, member) = check(ctx, request.group_id.as_deref(), request.member_id.as_ref())?;
    let requests_records = request.max_wait_ms != 0
        || request.min_bytes != 0
        || request.max_bytes != 0
        || request.max_records != 0;
    if request.is_renew_ack && requests_records {
        return Err(ErrorCode::InvalidRequest);
    }
    let key = SessionKey { group, member };
    let fields = session_fields(&mut request);
    let epoch = request.share_session_epoch;
    begin(ctx, &key, epoch, request.max_wait_ms, &fields).await?;
    let sender = AckSender {
        group: &key.group,
        member: &key.member,
        renews: request.is_renew_ack,
    };
    // Acknowledge first, because released records may be the next ones that the member gets.
    let acknowledged = acknowledge(ctx, &sender, fields.words).await;
    let answers = match epoch {
        FINAL_EPOCH => {
            ctx.node.shares.close(&ctx.node, &key);
            PartitionResults::new()
        }
        _ if request.is_renew_ack => PartitionResults::new(),
        _ => fetch(ctx, &key, &request).await,
    };
    Ok(respond(ctx, &key, answers, acknowledged))
}

/// Applies a request to its session, without acknowledging or fetching records.
pub async fn advance_session(
    ctx: &RequestContext,
    mut request: ShareFetchRequest,
) -> Result<(), ErrorCode> {
    let (group, member) = check(ctx, request.group_id.as_deref(), request.member_id.as_ref())?;
    let (key, fields) = (SessionKey { group, member }, session_fields(&mut request));
    begin(ctx, &key, request.share_session_epoch, 0, &fields).await
}

/// Opens or continues the member's session.
async fn begin(
    ctx: &RequestContext,
    key: &SessionKey,
    epoch: i32,
    max_wait_ms: i32,
    fields: &SessionFields,
) -> Result<(), ErrorCode> {
    open_or_continue(ctx, key, epoch, max_wait_ms, fields).await?;
    let (shares, partitions) = (&ctx.node.shares, ctx.node.metadata().partition_count());
    let limited = shares.sessions.lock().limit(key, partitions);
    limited.inspect_err(|_| shares.close(&ctx.node, key))
}

async fn open_or_continue(
    ctx: &RequestContext,
    key: &SessionKey,
    epoch: i32,
    max_wait_ms: i32,
    fields: &SessionFields,
) -> Result<(), ErrorCode> {
    let shares = &ctx.node.shares;
    if epoch == INITIAL_EPOCH {
        if !fields.words.is_empty() {
            return Err(ErrorCode::InvalidRequest);
        }
        let limit = ctx.node.config().group_share_max_share_sessions;
        let places = fields
            .listed
            .iter()
            .map(|listed_partition| listed_partition.place);
        let connection = ctx.shares.id(&ctx.node);
        let limit = usize::try_from(limit).unwrap_or(0);
        let holder = Holder::new(ctx.sender(), &pattern(&key.group));
        let opened = shares
            .sessions
            .lock()
            .open_for((key, holder), places, connection, limit);
        if let Ok(Some(evicted)) = &opened {
            shares.close(&ctx.node, evicted);
        }
        if opened.is_err() {
            // Delay the error, because a rejected client retries immediately.
            let wait = Duration::from_millis(u64::try_from(max_wait_ms).unwrap_or(0));
            let _ = tokio::time::timeout(wait, ctx.node.waits_given_up()).await;
        } else {
            shares.opened(&ctx.node, key).await;
        }
        return opened.map(drop);
    }
    let continued =
        shares
            .sessions
            .lock()
            .continue_session(key, epoch, &fields.listed, &fields.forgotten);
    let mut unverified = continued?;
    unverified.extend(shares.sessions.lock().due_rechecks(key, shares.now()));
    if !unverified.is_empty() {
        let assigned = ctx.node.share_assignment(key).await;
        let mut sessions = shares.sessions.lock();
        for place in unverified {
            // If the coordinator is unreachable, assume that the partition is assigned. A member that waits forever would be worse.
            if assigned.as_ref().is_none_or(|all| all.contains(&place)) {
                sessions.add(key, place);
            } else {
                sessions.schedule_recheck(key, place, shares.now());
            }
        }
    }
    Ok(())
}

async fn fetch(
    ctx: &RequestContext,
    key: &SessionKey,
    request: &ShareFetchRequest,
) -> PartitionResults {
    let places = ctx.node.shares.sessions.lock().next_places(key);
    let mut answers = PartitionResults::new();
    let mut allowed = Vec::new();
    for place in places {
        match may_read(ctx, place) {
            Ok(()) => allowed.push(place),
            Err(error) => drop(answers.insert(place, Err(error))),
        }
    }
    if allowed.is_empty() || request.max_records <= 0 || request.max_bytes <= 0 {
        return answers;
    }
    let max_bytes = request.max_bytes.min(ctx.max_share_fetch_bytes()).max(0);
    let at_least_0 = |value: i32| usize::try_from(value).unwrap_or(0);
    let last_bytes = ctx.activity.share_fetch_bytes.load(Ordering::Relaxed);
    if !ctx.admits_fetch(last_bytes.max(at_least_0(max_bytes))) {
        return answers;
    }
    let fetch = ShareFetch {
        group: Arc::clone(&key.group),
        places: allowed,
        wanted: Wanted {
            member: Arc::clone(&key.member),
            records: i64::from(request.max_records),
            is_exact: request.share_acquire_mode == RECORD_LIMIT,
            part: i64::from(request.batch_size),
        },
        max_wait: Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0)),
        min_bytes: at_least_0(request.min_bytes.min(max_bytes)),
        max_bytes: at_least_0(max_bytes),
    };
    answers.extend(share_fetch(&ctx.node.share_context, fetch).await);
    for (place, response) in &answers {
        if let Some(fetched) = response
            .as_ref()
            .ok()
            .filter(|result| !result.acquired.is_empty())
        {
            count_out(ctx, *place, fetched);
        }
    }
    answers
}

/// Adds the fetched records to the topic's counters and the client's activity.
fn count_out(ctx: &RequestContext, (topic, index): Place, fetched: &Fetched) {
    let Ok(partition) = ctx.node.partition_by_id(topic, PartitionId(index)) else {
        return;
    };
    let bytes = fetched.records.len() as u64;
    let records = fetched.acquired.iter();
    let records = records
        .map(|record| record.last.abs_diff(record.first) + 1)
        .sum();
    ctx.activity.read(&partition.topic, bytes);
    partition.count_consumed(bytes);
    ctx.count_consumed("", &partition, fetched.records.len());
    let counters = &partition.counters;
    counters.bytes_out.fetch_add(bytes, Ordering::Relaxed);
    counters.messages_out.fetch_add(records, Ordering::Relaxed);
}

fn respond(
    ctx: &RequestContext,
    key: &SessionKey,
    mut answers: PartitionResults,
    mut acknowledged: BTreeMap<Place, Acknowledged>,
) -> ShareFetchResponse {
    let mut response = ShareFetchResponse {
        acquisition_lock_timeout_ms: lock_ms(ctx, &key.group),
        ..ShareFetchResponse::default()
    };
    let places: BTreeSet<Place> = answers.keys().chain(acknowledged.keys()).copied().collect();
    for place in places {
        let (fetched, words) = (answers.remove(&place), acknowledged.remove(&place));
        let is_included = fetched.as_ref().is_some_and(|fetched| {
            let has_records = fetched
                .as_ref()
                .is_ok_and(|result| !result.acquired.is_empty());
            let mut sessions = ctx.node.shares.sessions.lock();
            sessions.update_partition(key, place, has_records, fetched.is_err())
        });
        if !is_included && words.is_none() {
            continue;
        }
        let partition = partition(ctx, place, fetched, words, &mut response.node_endpoints);
        let (topic, _) = place;
        match response.responses.last_mut() {
            Some(last) if last.topic_id == topic.0 => last.partitions.push(partition),
            _ => response.responses.push(ShareFetchableTopicResponse {
                topic_id: topic.0,
                partitions: vec![partition],
                ..ShareFetchableTopicResponse::default()
            }),
        }
    }
    response
}

fn partition(
    ctx: &RequestContext,
    (topic, index): Place,
    fetched: Option<Result<Fetched, ErrorCode>>,
    words: Option<Acknowledged>,
    endpoints: &mut Vec<NodeEndpoint>,
) -> PartitionData {
    let mut partition = PartitionData {
        partition_index: index,
        ..PartitionData::default()
    };
    if let Some(words) = words {
        partition.acknowledge_error_code = words.error.code();
        partition.acknowledge_error_message = words.message.map(wire);
    }
    match fetched {
        Some(Ok(fetched)) => {
            let acquired = fetched.acquired.iter().map(|range| AcquiredRecords {
                first_offset: range.first,
                last_offset: range.last,
                delivery_count: range.deliveries,
                ..AcquiredRecords::default()
            });
            partition.acquired_records = acquired.collect();
            partition.records = fetched.records;
        }
        Some(Err(error)) => partition.error_code = client_errors::for_fetch(error).code(),
        None => {}
    }
    let misdirected = ErrorCode::NotLeaderOrFollower.code();
    if [partition.error_code, partition.acknowledge_error_code].contains(&misdirected)
        && let Some((leader, endpoint)) = ctx.real_leader(topic, PartitionId(index))
    {
        partition.current_leader = LeaderIdAndEpoch {
            leader_id: leader.leader_id.0,
            leader_epoch: leader.leader_epoch.0,
            ..LeaderIdAndEpoch::default()
        };
        let node_id = BrokerId(leader.leader_id.0);
        if let Some(endpoint) = endpoint
            && endpoints.iter().all(|known| known.node_id != node_id)
        {
            endpoints.push(NodeEndpoint {
                node_id,
                host: endpoint.host,
                port: endpoint.port,
                rack: endpoint.rack,
                ..NodeEndpoint::default()
            });
        }
    }
    partition
}
