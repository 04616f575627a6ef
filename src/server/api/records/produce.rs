//! Produce (0), versions 3–13: appends record batches to partitions.
//!
//! v7 adds zstd; v8 record errors (KIP-467); v9 flexible encoding; v10 the new leader (KIP-951); v12 implicit addition of partitions to a
//! transaction (KIP-890); v13 topic ids (KIP-516). `legacy` translates versions 0–2.
//!
//! Unless a topic validates schemas or uses the bucket transport, or the request waits for memory or for the disk, the appends happen before the handler first waits.
//! The client's timeout for `acks=all` covers only the wait for other replicas, not
//! this node's own disk: as in Kafka, a timeout means that the other replicas do not have the records yet. `acks=0` gets no response, so
//! a failed append closes the connection instead, which makes the client look up the leader again.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::append_hooks::{self, Verdicts};
use super::forwarded_produce::{Forwarding, RequestIndex};
use super::leader_hints::redirect;
use super::refused_batches::{Sequenced, Target};
use super::transactional_produce::{self, DeferredBatch, has_several_producers, new_transaction};
use super::{copied_producers, decompression, write_admission};
use crate::{RequestContext, RequestError, Response};
use dohle_base::error::ErrorCode;
use dohle_base::metrics::events::Event;
use dohle_base::types::{AppendOrigin, Offset, PartitionId, TimestampMs};
use dohle_coordinator_driver::txn_partitions::Unverified;
use dohle_host::long_work;
use dohle_log::AppendSource;
use dohle_node::zones::{Flow, ForwardedBatch, ForwardedRequest};
use dohle_partition_driver::partition::{CommitOutcome, Partition, ProduceError};
use dohle_protocol::frame::encode_response;
use dohle_protocol::messages::StrBytes;
use dohle_protocol::produce::{
    KEY, ProducePartition, ProducePartitionResponse, ProduceRequest, ProduceResponse, ProduceTopic,
    ProduceTopicResponse, RecordError,
};
use dohle_protocol::record_batch::{BatchError, is_transactional, next_batch, single_batch};
use dohle_protocol::record_summary::RecordSummary;
use dohle_security::quota::QuotaKey;
use dohle_security::{Operation, ResourceType};

const NAME: &str = "Produce";
const ACKS_ALL: i16 = -1;
/// The client id that may write to internal topics, as in Kafka.
const ADMIN_CLIENT: &str = "__admin_client";
const UNKNOWN_SEQUENCE: &str = "The partition has no earlier batch from this producer, and one may still be in transit. Retry in sequence order.";
/// The minimum interval for rechecking a client's timeout while the local flush is pending.
const RECHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The work that a request still waits for.
#[derive(Default)]
struct Pending {
    committing: Vec<Waiting>,
    postponed: Vec<DeferredBatch>,
    forwarded: Vec<(RequestIndex, ForwardedBatch)>,
    /// Set if a proxy has sent a pointer that this broker cannot resolve.
    unresolved: Option<ErrorCode>,
    /// The results of schema validation.
    verdicts: Verdicts,
    decompression_bytes: usize,
}

impl Pending {
    /// For a batch that is appended later, returns a placeholder without an error code.
    fn defer(
        &mut self,
        appending: Appending,
        place: RequestIndex,
        index: PartitionId,
        summary: Option<RecordSummary>,
    ) -> Result<AppendedPartition, ProducePartitionResponse> {
        match appending {
            Appending::Appended(appended) => return Ok(appended),
            Appending::Postponed(unverified, records) => self.postponed.push(DeferredBatch {
                place,
                index,
                unverified,
                records,
                summary,
            }),
            Appending::Forwarded(batch) => self.forwarded.push((place, batch)),
        }
        Err(ProducePartitionResponse::failed(index, ErrorCode::None))
    }
}

/// A partition whose response waits for its records to be committed.
struct Waiting {
    topic: usize,
    partition: usize,
    commit: Uncommitted,
}

/// The fields of a request that apply to all of its partitions.
#[derive(Clone, Copy)]
struct RequestOptions<'a> {
    /// Empty outside transactions.
    transactional_id: &'a str,
    acks: i16,
    timeout_ms: u64,
}

/// Records that are appended, but not yet committed as `acks=all` requires.
struct Uncommitted {
    partition: Arc<Partition>,
    end: Offset,
    outcome: oneshot::Receiver<CommitOutcome>,
}

impl Uncommitted {
    /// `timeout` applies only to the wait for other replicas.
    async fn outcome(mut self, mut deadline: Instant, timeout: Duration) -> CommitOutcome {
        loop {
            match tokio::time::timeout_at(deadline, &mut self.outcome).await {
                Ok(Ok(outcome)) => return outcome,
                // The sender was dropped because the partition was closed.
                Ok(Err(_)) => return Err(ErrorCode::NotLeaderOrFollower),
                Err(_) if self.partition.waits_for_replicas(self.end) => {
                    return Err(ErrorCode::RequestTimedOut);
                }
                Err(_) => deadline = Instant::now() + timeout.max(RECHECK_INTERVAL),
            }
        }
    }
}

/// Rare steps are boxed, because every request allocates and copies this future.
pub(crate) async fn handle(
    ctx: RequestContext,
    body: Bytes,
) -> Result<Option<Response>, RequestError> {
    let len = body.len();
    let mut request = ProduceRequest::parse(body, ctx.version)?;
    let acks = request.acks;
    let timeout_ms = request.timeout_ms.max(0) as u64;
    let timeout = Duration::from_millis(timeout_ms);
    let mut deadline = Instant::now() + timeout;
    let transactional_id = request.transactional_id.clone();
    let mut pending = Pending::default();
    if let Some(zones) = ctx.node.hooks.zones().filter(|_| ctx.principal.is_server()) {
        pending.unresolved = zones.resolve(&ctx.activity.zones, &mut request).err();
    }
    let checked = append_hooks::select(&ctx, &request);
    if !checked.is_empty() && pending.unresolved.is_none() {
        pending.verdicts = Box::pin(append_hooks::check(&ctx, checked)).await;
    }
    let mut admitted = None;
    if acks == ACKS_ALL && len >= write_admission::LARGE_BYTES {
        let queued = Instant::now();
        admitted = Box::pin(write_admission::acquire(&ctx, &request)).await;
        deadline += queued.elapsed();
    }
    pending.decompression_bytes =
        decompression::needed_bytes(&ctx, &request, &mut pending.verdicts);
    let memory = decompression::lease(&ctx, pending.decompression_bytes).await;
    // Each partition may have to create or open its files.
    let partitions = request
        .topics
        .iter()
        .map(|topic| topic.partitions.len())
        .sum();
    let mut response =
        long_work::for_partitions(partitions, || append_all(&ctx, request, &mut pending));
    drop(memory);
    if let Some((partition, permit)) = admitted {
        partition.hold_until_flushed(permit);
    }
    let forwarding = Forwarding::start(&ctx, std::mem::take(&mut pending.forwarded), || {
        ForwardedRequest {
            version: ctx.version,
            acks,
            timeout_ms,
            transactional_id: transactional_id.as_deref().map(str::to_owned),
            is_closed: Arc::clone(&ctx.activity.zones.is_closed),
        }
    });
    if let Some(id) = transactional_id.filter(|_| !pending.postponed.is_empty()) {
        let append = append_postponed(&ctx, &id, acks, &mut pending, &mut response);
        Box::pin(append).await;
    }
    let rest_ms = ctx.used(QuotaKey::ProducerByteRate, len as f64);
    response.throttle_time_ms = i32::try_from(rest_ms).unwrap_or(i32::MAX);
    if rest_ms > 0 {
        // Throttling starts with the response, and thousands of requests could overlap with a forwarded one until then.
        ctx.activity.zones.must_drain.store(true, Ordering::Relaxed);
    }
    if let Some(forwarding) = forwarding {
        forwarding.finish(&mut response).await;
    }
    if acks == 0 {
        return match first_error(&response) {
            // An empty response, which only carries the throttle time.
            None if rest_ms > 0 => Ok(Some(Response {
                parts: Vec::new(),
                rest_ms,
                ..Response::default()
            })),
            None => Ok(None),
            Some(code) => Err(RequestError::UnansweredProduce(code)),
        };
    }
    wait_for_commits(pending.committing, &mut response, deadline, timeout).await;
    if first_error(&response).is_some() {
        Box::pin(redirect(&ctx, &mut response, deadline)).await;
    }
    encode(&ctx, &response, rest_ms)
}

async fn wait_for_commits(
    committing: Vec<Waiting>,
    response: &mut ProduceResponse,
    deadline: Instant,
    timeout: Duration,
) {
    for wait in committing {
        if let Err(code) = wait.commit.outcome(deadline, timeout).await
            && let Some(topic) = response.topics.get_mut(wait.topic)
            && let Some(answer) = topic.partitions.get_mut(wait.partition)
        {
            *answer = ProducePartitionResponse::failed(answer.index, code);
        }
    }
}

fn encode(
    ctx: &RequestContext,
    response: &ProduceResponse,
    rest_ms: u64,
) -> Result<Option<Response>, RequestError> {
    for partition in response.topics.iter().flat_map(|topic| &topic.partitions) {
        ctx.node.metrics.replied_error(KEY, partition.error);
    }
    let header_version = i16::from(ctx.version >= 9);
    encode_response(ctx.correlation_id, header_version, response, ctx.version)
        .map(|frame| {
            let mut response = Response::from(frame.freeze());
            response.rest_ms = rest_ms;
            Some(response)
        })
        .map_err(|error| RequestError::Encode {
            api: NAME,
            version: ctx.version,
            reason: error.to_string(),
        })
}

fn append_all(
    ctx: &RequestContext,
    request: ProduceRequest,
    pending: &mut Pending,
) -> ProduceResponse {
    let refusal = pending
        .unresolved
        .map(Refusal::from)
        .or_else(|| reject_request(ctx, &request));
    let transactional_id = request.transactional_id.as_deref().unwrap_or_default();
    let options = RequestOptions {
        transactional_id,
        acks: request.acks,
        timeout_ms: request.timeout_ms.max(0) as u64,
    };
    let now = ctx.node.now();
    let numbered = request.topics.into_iter().enumerate();
    let topics = numbered
        .map(|(at, topic)| {
            let name = match &refusal {
                Some(refusal) => Err(refusal.code),
                None => topic_name(ctx, &topic),
            };
            let message = refusal.as_ref().and_then(|refusal| refusal.message.clone());
            let (topic_name, topic_id) = (topic.name, topic.topic_id);
            let partitions = topic
                .partitions
                .into_iter()
                .enumerate()
                .map(|(partition, produced)| {
                    let (index, place) = (produced.index, (at, partition));
                    let batch = produced.records.as_deref().and_then(Sequenced::of);
                    let target = || Target {
                        topic: topic_name.to_string(),
                        topic_id,
                        index,
                    };
                    let before = batch.and_then(|batch| ctx.refused.error_before(target, batch));
                    let before = before.map(|code| ProducePartitionResponse::failed(index, code));
                    let rejection = before.or(pending.verdicts.rejections.remove(&place));
                    let summary = pending.verdicts.summaries.get(&place).copied();
                    let appended = match (&name, rejection) {
                        (Ok(_), Some(rejection)) => Err(rejection),
                        (Ok(name), None) => {
                            append(ctx, name, produced, summary.as_ref(), options, now).and_then(
                                |appending| pending.defer(appending, place, index, summary),
                            )
                        }
                        (Err(code), _) => Err(ProducePartitionResponse {
                            error_message: message.clone().map(StrBytes::from_string),
                            ..ProducePartitionResponse::failed(index, *code)
                        }),
                    };
                    if let (Some(batch), Err(refused)) = (batch, &appended) {
                        ctx.refused.refused(target, batch, refused.error);
                    }
                    answer_of(appended, at, partition, &mut pending.committing)
                })
                .collect();
            ProduceTopicResponse {
                // Copy the name, because a slice would keep the whole frame in memory during the flush.
                name: StrBytes::from_string(topic_name.to_string()),
                topic_id,
                partitions,
            }
        })
        .collect();
    ProduceResponse {
        topics,
        ..Default::default()
    }
}

/// An error that rejects the whole request.
struct Refusal {
    code: ErrorCode,
    message: Option<String>,
}

impl From<ErrorCode> for Refusal {
    fn from(code: ErrorCode) -> Self {
        Self {
            code,
            message: None,
        }
    }
}

/// Kafka's message for transactional batches from several producers in one request.
const SEVERAL_PRODUCERS: &str = "Transactional records contained more than one producer ID";

/// Checks the request as a whole. As in Kafka, one batch with invalid framing fails all batches.
fn reject_request(ctx: &RequestContext, request: &ProduceRequest) -> Option<Refusal> {
    let partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
    let all_records = || {
        partitions
            .clone()
            .filter_map(|partition| partition.records.as_deref())
    };
    for records in all_records() {
        match next_batch(records) {
            Ok(Some(batch)) if is_transactional(batch) => {
                let id = request.transactional_id.as_ref();
                let is_allowed = id.is_some_and(|id| {
                    ctx.authorize(Operation::Write, ResourceType::TransactionalId, id)
                });
                if !is_allowed {
                    return Some(ErrorCode::TransactionalIdAuthorizationFailed.into());
                }
                if has_several_producers(all_records()) {
                    return Some(Refusal {
                        code: ErrorCode::InvalidProducerIdMapping,
                        message: Some(SEVERAL_PRODUCERS.to_owned()),
                    });
                }
                break;
            }
            Ok(_) => {}
            Err(error) => {
                return Some(Refusal {
                    code: error.code(),
                    message: frame_message(&error),
                });
            }
        }
    }
    // The codec is inspected only in versions that forbid zstd.
    let unknown = |records| {
        let found = single_batch(records, ctx.version);
        matches!(found, Err(BatchError::UnknownCompression(_)))
    };
    (ctx.version < 7 && all_records().any(unknown)).then_some(ErrorCode::UnknownServerError.into())
}

/// Kafka's message for a batch with invalid framing.
fn frame_message(error: &BatchError) -> Option<String> {
    match error {
        BatchError::TooSmall(size) => Some(format!(
            "Record size {size} is less than the minimum record overhead (14)"
        )),
        BatchError::Magic(magic) => Some(format!("Invalid magic found in record: {magic}")),
        _ => None,
    }
}

/// Resolves the topic by name or id, and authorizes the write.
pub(super) fn topic_name(
    ctx: &RequestContext,
    topic: &ProduceTopic,
) -> Result<Arc<str>, ErrorCode> {
    let name = if ctx.version >= 13 {
        let image = ctx.node.metadata();
        let found = image.topic_by_id(topic.topic_id);
        Arc::clone(&found.ok_or(ErrorCode::UnknownTopicId)?.name)
    } else {
        topic.name.as_str().into()
    };
    if ctx.authorize(Operation::Write, ResourceType::Topic, &name) {
        Ok(name)
    } else {
        Err(ErrorCode::TopicAuthorizationFailed)
    }
}

/// Returns the provisional response, and records the commit that it waits for.
fn answer_of(
    appended: Result<AppendedPartition, ProducePartitionResponse>,
    topic: usize,
    partition: usize,
    committing: &mut Vec<Waiting>,
) -> ProducePartitionResponse {
    match appended {
        Ok((response, None)) => response,
        Ok((response, Some(commit))) => {
            committing.push(Waiting {
                topic,
                partition,
                commit,
            });
            response
        }
        Err(response) => response,
    }
}

/// The immediate result for a partition's records.
enum Appending {
    Appended(AppendedPartition),
    /// The records may start a transaction, which must first be verified with its coordinator.
    Postponed(Unverified, Bytes),
    Forwarded(ForwardedBatch),
}

type AppendedPartition = (ProducePartitionResponse, Option<Uncommitted>);

fn append(
    ctx: &RequestContext,
    topic: &str,
    produced: ProducePartition,
    summary: Option<&RecordSummary>,
    RequestOptions {
        transactional_id,
        acks,
        timeout_ms,
    }: RequestOptions<'_>,
    now: TimestampMs,
) -> Result<Appending, ProducePartitionResponse> {
    let index = produced.index;
    let failed = |code| ProducePartitionResponse::failed(index, code);
    let partition = ctx.node.partition_by_name(topic, index).map_err(failed)?;
    if !matches!(acks, -1..=1) {
        return Err(failed(ErrorCode::InvalidRequiredAcks));
    }
    let records = produced.records.unwrap_or_default();
    single_batch(&records, ctx.version).map_err(|error| failed(error.code()))?;
    ctx.activity.wrote(&partition.topic, records.len());
    crate::audit::topic_access(ctx, Operation::Write, &partition.topic);
    if dohle_controller::topics::is_internal(topic) && ctx.client_id() != ADMIN_CLIENT {
        // Only coordinators, and tools that repair their records, may write to this topic.
        return Err(failed(ErrorCode::InvalidTopicException));
    }
    if let Some((zones, client)) = ctx.zones() {
        zones.count(
            &ctx.node,
            Flow::FromProducer(client),
            &partition,
            records.len(),
        );
        if let Some(receivers) =
            zones.route(&ctx.node, client, &partition, (records.len(), timeout_ms))
        {
            return Ok(Appending::Forwarded(ForwardedBatch {
                partition,
                records,
                receivers,
            }));
        }
        if acks != 0 {
            zones.on_awaited_append(&ctx.node, &ctx.activity.zones, partition.topic_id);
        }
    }
    if let Some(rejection) =
        copied_producers::rejection(ctx, &partition, &records, transactional_id)
    {
        return Err(rejection);
    }
    if let Some(zones) = ctx.node.hooks.zones() {
        zones
            .admit(&partition, &records)
            .map_err(|code| ProducePartitionResponse {
                error_message: (code == ErrorCode::NotEnoughReplicas)
                    .then(|| StrBytes::from_static_str(UNKNOWN_SEQUENCE)),
                ..failed(code)
            })?;
    }
    if let Some(new) = new_transaction(&records, ctx.version)
        && let Some(guard) = partition.begin_transaction(new, now).map_err(failed)?
    {
        let unverified = Unverified { partition, guard };
        return Ok(Appending::Postponed(unverified, records));
    }
    let outcome = append_now(&partition, &records, source(ctx, summary), acks, now);
    count_append(ctx, &partition, records.len(), outcome.as_ref().err());
    outcome.map(Appending::Appended)
}

/// Verifies the postponed partitions with the transaction coordinator, and appends to those that pass.
async fn append_postponed(
    ctx: &RequestContext,
    transactional_id: &str,
    acks: i16,
    pending: &mut Pending,
    response: &mut ProduceResponse,
) {
    let postponed = std::mem::take(&mut pending.postponed);
    let _unsettled = ctx.unsettled.hold();
    let verified = transactional_produce::verify(ctx, transactional_id, &postponed).await;
    let _memory = decompression::lease(ctx, pending.decompression_bytes).await;
    long_work::for_partitions(postponed.len(), || {
        append_verified(
            ctx,
            acks,
            postponed.into_iter().zip(verified),
            response,
            &mut pending.committing,
        );
    });
}

fn append_verified(
    ctx: &RequestContext,
    acks: i16,
    batches: impl Iterator<Item = (DeferredBatch, Result<(), ProducePartitionResponse>)>,
    response: &mut ProduceResponse,
    committing: &mut Vec<Waiting>,
) {
    for (postponed, verified) in batches {
        let (topic, index) = postponed.place;
        let partition = postponed.unverified.partition;
        let (records, summary) = (&*postponed.records, postponed.summary.as_ref());
        let append = || {
            append_now(
                &partition,
                records,
                source(ctx, summary),
                acks,
                ctx.node.now(),
            )
        };
        let outcome = verified.and_then(|()| append());
        count_append(ctx, &partition, records.len(), outcome.as_ref().err());
        let answer = answer_of(outcome, topic, index, committing);
        let Some(topic) = response.topics.get_mut(topic) else {
            continue;
        };
        if let Some(batch) = Sequenced::of(&postponed.records) {
            let target = || Target {
                topic: topic.name.to_string(),
                topic_id: topic.topic_id,
                index: answer.index,
            };
            ctx.refused.refused(target, batch, answer.error);
        }
        if let Some(place) = topic.partitions.get_mut(index) {
            *place = answer;
        }
    }
}

fn source<'a>(ctx: &'a RequestContext, summary: Option<&'a RecordSummary>) -> AppendSource<'a> {
    AppendSource {
        origin: AppendOrigin::Client,
        summary,
        client: ctx.sender(),
    }
}

pub(super) fn count_append(
    ctx: &RequestContext,
    partition: &Partition,
    bytes: usize,
    failure: Option<&ProducePartitionResponse>,
) {
    ctx.node.metrics.events().emit(|| Event::Append {
        topic: &partition.topic,
        bytes,
        error: failure.map_or(ErrorCode::None, |failure| failure.error),
    });
}

fn append_now(
    partition: &Arc<Partition>,
    records: &[u8],
    source: AppendSource<'_>,
    acks: i16,
    now: TimestampMs,
) -> Result<AppendedPartition, ProducePartitionResponse> {
    let index = partition.index;
    match partition.append(records, source, acks == ACKS_ALL, now) {
        Ok(appended) => Ok((
            ProducePartitionResponse {
                base_offset: appended.info.first_offset,
                log_append_time_ms: appended.info.log_append_time.unwrap_or(TimestampMs::NONE),
                log_start_offset: appended.info.log_start_offset,
                ..ProducePartitionResponse::failed(index, ErrorCode::None)
            },
            appended.commit.map(|outcome| Uncommitted {
                end: appended.info.last_offset.plus(1),
                partition: Arc::clone(partition),
                outcome,
            }),
        )),
        Err(error) => {
            partition.count_failed_produce();
            Err(refused(index, partition, &error))
        }
    }
}

fn refused(
    index: PartitionId,
    partition: &Partition,
    error: &ProduceError,
) -> ProducePartitionResponse {
    match error {
        ProduceError::Unavailable(code) => ProducePartitionResponse::failed(index, *code),
        ProduceError::DiskFull { .. } | ProduceError::Mirrored => ProducePartitionResponse {
            error_message: Some(StrBytes::from_string(error.to_string())),
            ..ProducePartitionResponse::failed(index, error.code())
        },
        ProduceError::Append(error) => ProducePartitionResponse {
            error_message: error.client_message().map(StrBytes::from_string),
            record_errors: error
                .record_errors()
                .iter()
                .map(|record| RecordError {
                    batch_index: record.batch_index,
                    message: Some(StrBytes::from_string(record.message.clone())),
                })
                .collect(),
            log_start_offset: if error.reports_log_start() {
                partition.offsets().log_start
            } else {
                Offset(-1)
            },
            ..ProducePartitionResponse::failed(index, error.code())
        },
    }
}

fn first_error(response: &ProduceResponse) -> Option<ErrorCode> {
    response
        .topics
        .iter()
        .flat_map(|topic| &topic.partitions)
        .map(|partition| partition.error)
        .find(|code| code.is_error())
}
