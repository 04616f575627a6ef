//! UpdateFeatures (57), versions 0–2 (KIP-584, KIP-1022): atomically raises or lowers finalized feature levels.
//!
//! As in Kafka, v0's `AllowDowngrade` is ignored: a downgrade requires v1's upgrade type. v2 drops the per-feature results, which in
//! earlier versions repeat the top-level error code.

use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::update_features_response::UpdatableFeatureResult;
use kafka_protocol::messages::{UpdateFeaturesRequest, UpdateFeaturesResponse};
use kafka_protocol::protocol::StrBytes;

use crate::submit::{message, submit, unexpected};
use dohle_controller::command::{ApiError, Command, FeatureUpdate, Reply, UpdateFeatures};
use dohle_data_plane::RequestContext;
use dohle_security::Operation;

pub(crate) async fn handle(
    ctx: RequestContext,
    request: UpdateFeaturesRequest,
) -> UpdateFeaturesResponse {
    let names = request.feature_updates.iter();
    let names: Vec<StrBytes> = names.map(|update| update.feature.clone()).collect();
    match update(&ctx, request).await {
        Ok(()) => UpdateFeaturesResponse::default()
            .with_error_message(None)
            .with_results(results(&ctx, names)),
        Err(error) => UpdateFeaturesResponse::default()
            .with_error_code(error.error.code())
            .with_error_message(message(error)),
    }
}

async fn update(ctx: &RequestContext, request: UpdateFeaturesRequest) -> Result<(), ApiError> {
    ctx.authorize_cluster(Operation::Alter)?;
    let wanted = |update: FeatureUpdateKey| FeatureUpdate {
        name: update.feature.to_string(),
        level: update.max_version_level,
        upgrade_type: update.upgrade_type,
    };
    let command = Command::UpdateFeatures(UpdateFeatures {
        updates: request.feature_updates.into_iter().map(wanted).collect(),
        validate_only: request.validate_only,
    });
    match submit(ctx, command, Some(request.timeout_ms)).await? {
        Reply::UpdateFeatures(updated) => updated,
        _ => Err(unexpected()),
    }
}

/// The per-feature results of a successful update.
fn results(ctx: &RequestContext, names: Vec<StrBytes>) -> Vec<UpdatableFeatureResult> {
    if ctx.version > 1 {
        return Vec::new();
    }
    let result = |name| {
        UpdatableFeatureResult::default()
            .with_feature(name)
            // Kafka's message for success.
            .with_error_message(Some(StrBytes::from_static_str("NONE")))
    };
    names.into_iter().map(result).collect()
}
