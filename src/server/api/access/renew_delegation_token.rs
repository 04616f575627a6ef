//! RenewDelegationToken (39), versions 1–2 (KIP-48): extends a token's expiry, up to its maximum lifetime. v2 is flexible. Matches
//! Apache Kafka 4.4.0.
//!
//! This file also holds the code shared with ExpireDelegationToken.

use kafka_protocol::messages::{RenewDelegationTokenRequest, RenewDelegationTokenResponse};

use crate::submit::{submit, unexpected};
use dohle_base::error::ErrorCode;
use dohle_controller::command::{ApiError, Command, Reply};
use dohle_controller::delegation_tokens::{NewExpiry, TokenCommand};
use dohle_controller::security_changes::{SecurityCommand, SecurityReply};
use dohle_data_plane::RequestContext;
use dohle_security::delegation_token::{DelegationToken, TokenUser, password};
use dohle_security::is_same;

pub(crate) async fn handle(
    ctx: RequestContext,
    request: RenewDelegationTokenRequest,
) -> RenewDelegationTokenResponse {
    match renew(&ctx, &request).await {
        Ok(expires_ms) => {
            RenewDelegationTokenResponse::default().with_expiry_timestamp_ms(expires_ms)
        }
        Err(error) => RenewDelegationTokenResponse::default()
            .with_error_code(error.error.code())
            .with_expiry_timestamp_ms(without_token(error.error)),
    }
}

/// The expiry in an error response. Kafka returns -1 for one error, and leaves it at 0 for the others.
pub(crate) fn without_token(error: ErrorCode) -> i64 {
    match error {
        ErrorCode::DelegationTokenRequestNotAllowed => -1,
        _ => 0,
    }
}

async fn renew(
    ctx: &RequestContext,
    request: &RenewDelegationTokenRequest,
) -> Result<i64, ApiError> {
    let token = find(ctx, &request.hmac)?;
    let now_ms = dohle_host::clock::wall_clock().0;
    if token.is_expired(now_ms) {
        return Err(ErrorCode::DelegationTokenExpired.into());
    }
    if !token.is_renewed_by(&TokenUser::from(&ctx.principal)) {
        return Err(ErrorCode::DelegationTokenOwnerMismatch.into());
    }
    let usual_ms = ctx.node.config().delegation_token_expiry_time_ms;
    let period_ms = match request.renew_period_ms {
        1.. => request.renew_period_ms.min(usual_ms),
        _ => usual_ms,
    };
    set_expiry(ctx, &token, now_ms.saturating_add(period_ms)).await
}

/// Finds the token with this password.
pub fn find(ctx: &RequestContext, shown: &[u8]) -> Result<DelegationToken, ApiError> {
    if !ctx.may_have_tokens {
        return Err(ErrorCode::DelegationTokenRequestNotAllowed.into());
    }
    let config = ctx.node.config();
    let secret = config.delegation_token_secret_key.as_ref();
    let secret = secret.ok_or(ErrorCode::DelegationTokenAuthDisabled)?;
    let image = ctx.node.metadata();
    let mut tokens = image.security().tokens();
    let found = tokens.find(|token| is_same(&password(secret.text(), &token.id), shown));
    Ok((**found.ok_or(ErrorCode::DelegationTokenNotFound)?).clone())
}

/// Returns the new expiry, which is capped at the token's maximum lifetime.
pub(crate) async fn set_expiry(
    ctx: &RequestContext,
    token: &DelegationToken,
    expires_ms: i64,
) -> Result<i64, ApiError> {
    let expires_ms = expires_ms.min(token.max_ms);
    let command = TokenCommand::SetExpiry(NewExpiry {
        id: token.id.clone(),
        expires_ms,
    });
    submit_token(ctx, command).await?;
    Ok(expires_ms)
}

pub(crate) async fn submit_token(
    ctx: &RequestContext,
    command: TokenCommand,
) -> Result<(), ApiError> {
    let command = Command::Security(SecurityCommand::Token(command));
    match submit(ctx, command, None).await? {
        Reply::Security(SecurityReply::Token(done)) => done,
        _ => Err(unexpected()),
    }
}
