//! Produce (0), versions 3–13: appends record batches to partitions.
//!
//! v7 adds zstd; v8 record errors (KIP-467); v9 flexible encoding; v10 the new leader (KIP-951); v12 implicit addition of partitions to a
//! transaction (KIP-890); v13 topic ids (KIP-516). `legacy` translates versions 0–2.
//!
//! Unless a service checks or forwards a batch, or the request waits for memory, a processor or the disk, the appends happen before the handler first waits.
//! The client's timeout for `acks=all` covers only the wait for other replicas, not
//! this node's own disk: as in Kafka, a timeout means that the other replicas do not have the records yet. `acks=0` gets no response, so
//! a failed append closes the connection instead, which makes the client look up the leader again.

pub(super) mod append;
pub(crate) mod checks;
mod commit;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use self::append::{append_all, append_postponed};
use self::commit::{Committing, wait_for_commits};
use super::append_hooks::{self, Verdicts};
use super::forwarded_produce::{Forwarding, RequestIndex};
use super::leader_hints::redirect;
use super::transactional_produce::DeferredBatch;
use super::{decompression, long_appends, write_admission};
use crate::{RequestContext, RequestError, Response, ServedRequest};
use dohle_base::error::ErrorCode;
use dohle_base::memory::Lease;
use dohle_host::sharing::Permit;
use dohle_host::{long_work, step_clock};
use dohle_node::hooks::records::ForwardedBatch;
use dohle_partition_driver::partition::Partition;
use dohle_partition_driver::storage::write_window::WritePermit;
use dohle_protocol::frame::encode_response;
use dohle_protocol::produce::{KEY, ProduceRequest, ProduceResponse};
use dohle_security::quota::QuotaKey;

const NAME: &str = "Produce";
const ACKS_ALL: i16 = -1;

/// The work that a request still waits for.
#[derive(Default)]
struct Pending {
    committing: Committing,
    postponed: Vec<DeferredBatch>,
    forwarded: Vec<(RequestIndex, ForwardedBatch)>,
    /// The error of `ProduceHook::resolve`.
    unresolved: Option<ErrorCode>,
    /// The results of the append hooks.
    verdicts: Verdicts,
    decompression_bytes: usize,
    /// See `long_appends`.
    is_long: bool,
}

/// The fields of a request that apply to all of its partitions.
#[derive(Clone, Copy)]
pub(super) struct RequestOptions {
    pub(super) acks: i16,
    pub(super) timeout_ms: u64,
}

impl RequestOptions {
    fn of(request: &ProduceRequest) -> Self {
        Self {
            acks: request.acks,
            timeout_ms: request.timeout_ms.max(0) as u64,
        }
    }
}

pub fn start(ctx: RequestContext, body: Bytes) -> ServedRequest {
    // The future of `handle` would store the context twice.
    Box::pin(async move { serve(&ctx, body).await })
}

pub async fn handle(ctx: RequestContext, body: Bytes) -> Result<Option<Response>, RequestError> {
    serve(&ctx, body).await
}

/// Rare steps are boxed, because every request allocates and copies this future.
async fn serve(ctx: &RequestContext, body: Bytes) -> Result<Option<Response>, RequestError> {
    let bytes = body.len();
    let mut request = ProduceRequest::parse(body, ctx.version)?;
    let options = RequestOptions::of(&request);
    let timeout = Duration::from_millis(options.timeout_ms);
    let mut deadline = step_clock::recent_for_timer() + timeout;
    let transactional_id = request.transactional_id.clone();
    let mut pending = Pending::default();

    // Prepare. These steps can wait, so they precede all appends.
    run_hooks(ctx, &mut request, &mut pending).await;
    let reserved = reserve(ctx, &request, bytes, &mut pending, &mut deadline).await;

    // Authorize, check and append each batch.
    let mut response = append_reserved(ctx, request, reserved, &mut pending);
    let forwarded = std::mem::take(&mut pending.forwarded);
    let forwarding = Forwarding::start(ctx, forwarded, options, transactional_id.as_deref());
    if let Some(id) = transactional_id.filter(|_| !pending.postponed.is_empty()) {
        let append = append_postponed(ctx, &id, options.acks, &mut pending, &mut response);
        Box::pin(append).await;
    }
    let rest_ms = charge_quota(ctx, bytes, &mut response);

    // Wait.
    if let Some(forwarding) = forwarding {
        Box::pin(forwarding.finish(&mut response)).await;
    }
    if options.acks == 0 {
        return finish_without_acks(&response, rest_ms);
    }
    wait_for_commits(
        ctx,
        &mut pending.committing,
        &mut response,
        deadline,
        timeout,
    )
    .await;

    // Respond.
    if first_error(&response).is_some() {
        Box::pin(redirect(ctx, &mut response, deadline)).await;
    }
    encode(ctx, &response, rest_ms)
}

/// The append hooks see only the batches that the client may write.
async fn run_hooks(ctx: &RequestContext, request: &mut ProduceRequest, pending: &mut Pending) {
    if let Some(hook) = ctx.node.hooks.produce()
        && ctx.principal.is_server()
    {
        pending.unresolved = hook.resolve(&ctx.activity.forwarding, request).err();
    }
    let batches = append_hooks::select(ctx, request);
    if !batches.is_empty() && pending.unresolved.is_none() {
        pending.verdicts = Box::pin(append_hooks::check(ctx, batches)).await;
    }
}

/// Room in a disk's write window, memory for decompression, and a processor. Small requests need none of them.
struct Reserved {
    window: Option<(Arc<Partition>, WritePermit)>,
    memory: Option<Lease>,
    turn: Option<Permit>,
}

/// Extends `deadline` by the wait for the disk.
async fn reserve(
    ctx: &RequestContext,
    request: &ProduceRequest,
    bytes: usize,
    pending: &mut Pending,
    deadline: &mut Instant,
) -> Reserved {
    let mut window = None;
    if request.acks == ACKS_ALL && bytes >= write_admission::LARGE_BYTES {
        let queued = Instant::now();
        window = Box::pin(write_admission::acquire(ctx, request)).await;
        *deadline += queued.elapsed();
    }
    let work = long_appends::estimate(ctx, request, bytes);
    pending.decompression_bytes =
        decompression::needed_bytes(ctx, request, &mut pending.verdicts) + work.compressor_bytes;
    let memory = decompression::lease(ctx, pending.decompression_bytes).await;
    pending.is_long = work.is_long;
    let turn = take_turn(ctx, pending).await;
    Reserved {
        window,
        memory,
        turn,
    }
}

async fn take_turn(ctx: &RequestContext, pending: &Pending) -> Option<Permit> {
    match pending.is_long {
        true => Some(Box::pin(long_appends::take_turn(ctx)).await),
        false => None,
    }
}

/// Leaves the network thread for long work, and for many partitions, because each may have to create or open its files.
fn run_appends<T>(turn: Option<Permit>, partitions: usize, appends: impl FnOnce() -> T) -> T {
    match turn {
        Some(_turn) => long_work::run_immediately(appends),
        None => long_work::for_partitions(partitions, appends),
    }
}

fn append_reserved(
    ctx: &RequestContext,
    request: ProduceRequest,
    reserved: Reserved,
    pending: &mut Pending,
) -> ProduceResponse {
    let topics = request.topics.iter();
    let partitions = topics.map(|topic| topic.partitions.len()).sum();
    let response = run_appends(reserved.turn, partitions, || {
        append_all(ctx, request, pending)
    });
    drop(reserved.memory);
    if let Some((partition, permit)) = reserved.window {
        partition.hold_until_flushed(permit);
    }
    response
}

/// Returns the throttle time in milliseconds.
fn charge_quota(ctx: &RequestContext, bytes: usize, response: &mut ProduceResponse) -> u64 {
    let rest_ms = ctx.used(QuotaKey::ProducerByteRate, bytes as f64);
    response.throttle_time_ms = i32::try_from(rest_ms).unwrap_or(i32::MAX);
    if rest_ms > 0 {
        // Throttling starts with the response, and thousands of requests could overlap with a forwarded one until then.
        let connection = &ctx.activity.forwarding;
        connection.must_drain.store(true, Ordering::Relaxed);
    }
    rest_ms
}

fn finish_without_acks(
    response: &ProduceResponse,
    rest_ms: u64,
) -> Result<Option<Response>, RequestError> {
    match first_error(response) {
        // An empty response, which only carries the throttle time.
        None if rest_ms > 0 => Ok(Some(Response {
            parts: Vec::new(),
            rest_ms,
            ..Response::default()
        })),
        None => Ok(None),
        Some(code) => Err(RequestError::UnansweredProduce(code)),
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

fn first_error(response: &ProduceResponse) -> Option<ErrorCode> {
    response
        .topics
        .iter()
        .flat_map(|topic| &topic.partitions)
        .map(|partition| partition.error)
        .find(|code| code.is_error())
}
