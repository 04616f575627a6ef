//! GetTelemetrySubscriptions (71), version 0 (KIP-714): gives a client its instance id, the metrics to push, and the push interval.
//!
//! Advertised only while a subscription exists. Matches Apache Kafka 4.4.0, except that counters are requested as cumulative values,
//! which is what Prometheus expects.

use kafka_protocol::messages::{
    GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse,
};
use uuid::Uuid;

use dohle_base::cold::CollectMap;
use dohle_base::types::{TopicId, random_uuid};
use dohle_data_plane::RequestContext;
use dohle_data_plane::groups::group_text::wire;
use dohle_host::monotonic_clock;
use dohle_node::clients::client_metrics::Client;

/// zstd, lz4, gzip, snappy. A client uses the first that it supports.
const COMPRESSION_TYPES: [i8; 4] = [4, 3, 1, 2];

pub(crate) async fn handle(
    ctx: RequestContext,
    request: GetTelemetrySubscriptionsRequest,
) -> GetTelemetrySubscriptionsResponse {
    let id = match request.client_instance_id {
        id if id.is_nil() => random_uuid(),
        id => id,
    };
    let (image, client) = (ctx.node.metadata(), client(&ctx, id));
    let response = GetTelemetrySubscriptionsResponse::default();
    match ctx
        .node
        .client_metrics
        .get_subscription(&image, &client, monotonic_clock())
    {
        Ok(subscription) => response
            .with_client_instance_id(id)
            .with_subscription_id(subscription.subscription_id)
            .with_accepted_compression_types(COMPRESSION_TYPES.into())
            .with_push_interval_ms(subscription.interval_ms)
            .with_telemetry_max_bytes(ctx.node.config().telemetry_max_bytes)
            .with_requested_metrics(
                subscription
                    .prefixes
                    .iter()
                    .map(|name| wire(name))
                    .collect(),
            ),
        Err(error) => response.with_error_code(error.code()),
    }
}

/// The client's properties, keyed by the parameters that subscriptions match on.
pub(crate) fn client(ctx: &RequestContext, id: Uuid) -> Client {
    let software = ctx.activity.software();
    let (name, version) = software.split_once(' ').unwrap_or(("unknown", "unknown"));
    let attributes = [
        ("client_instance_id", TopicId(id).to_string()),
        ("client_id", ctx.client_id().to_owned()),
        ("client_software_name", name.to_owned()),
        ("client_software_version", version.to_owned()),
        ("client_source_address", ctx.client.ip().to_string()),
        ("user", ctx.principal.name().to_owned()),
        ("client_source_port", ctx.client.port().to_string()),
    ];
    let attributes = attributes.into_iter().collect_map();
    Client {
        id,
        says: attributes,
    }
}
