//! ExpireDelegationToken (40), versions 1–2 (KIP-48): expires a token early or immediately. v2 is flexible. Matches Apache Kafka 4.4.0.

use kafka_protocol::messages::{ExpireDelegationTokenRequest, ExpireDelegationTokenResponse};

use super::renew_delegation_token::{find, set_expiry, submit_token, without_token};
use dohle_base::error::ErrorCode;
use dohle_controller::command::ApiError;
use dohle_controller::delegation_tokens::TokenCommand;
use dohle_data_plane::RequestContext;
use dohle_security::delegation_token::TokenUser;

pub(crate) async fn handle(
    ctx: RequestContext,
    request: ExpireDelegationTokenRequest,
) -> ExpireDelegationTokenResponse {
    match expire(&ctx, &request).await {
        Ok(expires_ms) => {
            ExpireDelegationTokenResponse::default().with_expiry_timestamp_ms(expires_ms)
        }
        Err(error) => ExpireDelegationTokenResponse::default()
            .with_error_code(error.error.code())
            .with_expiry_timestamp_ms(without_token(error.error)),
    }
}

async fn expire(
    ctx: &RequestContext,
    request: &ExpireDelegationTokenRequest,
) -> Result<i64, ApiError> {
    let token = find(ctx, &request.hmac)?;
    let now_ms = dohle_host::clock::wall_clock().0;
    if !token.is_renewed_by(&TokenUser::from(&ctx.principal)) {
        return Err(ErrorCode::DelegationTokenOwnerMismatch.into());
    }
    if request.expiry_time_period_ms < 0 {
        submit_token(ctx, TokenCommand::Remove(token.id)).await?;
        return Ok(now_ms);
    }
    if token.is_expired(now_ms) {
        return Err(ErrorCode::DelegationTokenExpired.into());
    }
    let expires_ms = now_ms.saturating_add(request.expiry_time_period_ms);
    set_expiry(ctx, &token, expires_ms).await
}
