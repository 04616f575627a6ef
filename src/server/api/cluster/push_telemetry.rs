//! PushTelemetry (72), version 0 (KIP-714): receives a client's metrics, which then appear in `/metrics`.
//!
//! Advertised even without a subscription: a Java client that finds the telemetry APIs missing disables telemetry until it restarts.
//! Matches Apache Kafka 4.4.0 with a telemetry plugin installed.

use kafka_protocol::messages::{PushTelemetryRequest, PushTelemetryResponse};

use super::get_telemetry_subscriptions::client;
use dohle_base::error::ErrorCode;
use dohle_data_plane::RequestContext;
use dohle_host::monotonic_clock;
use dohle_node::clients::client_metrics::{Push, Values};
use dohle_protocol::compression::{Compression, DecompressError, decompress};

pub(crate) async fn handle(
    ctx: RequestContext,
    request: PushTelemetryRequest,
) -> PushTelemetryResponse {
    let error = push(&ctx, &request).err().unwrap_or(ErrorCode::None);
    PushTelemetryResponse::default().with_error_code(error.code())
}

fn push(ctx: &RequestContext, request: &PushTelemetryRequest) -> Result<(), ErrorCode> {
    // Kafka reserves these two ids.
    if request.client_instance_id.as_u128() <= 1 {
        return Err(ErrorCode::InvalidRequest);
    }
    let (metrics, image) = (&ctx.node.client_metrics, ctx.node.metadata());
    let client = client(ctx, request.client_instance_id);
    let push = Push {
        subscription_id: request.subscription_id,
        is_last: request.terminating,
    };
    let subscription = metrics.admit(&image, &client, &push, monotonic_clock())?;
    let codec = u8::try_from(request.compression_type).ok();
    let Some(codec) = codec.and_then(Compression::from_id) else {
        metrics.reset_request_interval(&client);
        return Err(ErrorCode::UnsupportedCompressionType);
    };
    let max_bytes = usize::try_from(ctx.node.config().telemetry_max_bytes).unwrap_or(0);
    if request.metrics.len() > max_bytes {
        return Err(ErrorCode::TelemetryTooLarge);
    }
    let data = match decompress(codec, &request.metrics, max_bytes) {
        _ if request.metrics.is_empty() => Vec::new(),
        Ok(data) => data,
        Err(DecompressError::TooLarge { .. }) => return Err(ErrorCode::TelemetryTooLarge),
        Err(DecompressError::Invalid { .. }) => return Err(ErrorCode::InvalidRecord),
    };
    let values = Values::read(&data, &subscription).map_err(|_| ErrorCode::InvalidRecord)?;
    metrics.keep(&client, values);
    Ok(())
}
