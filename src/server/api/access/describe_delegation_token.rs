//! DescribeDelegationToken (41), versions 1–3 (KIP-48): the tokens that a client owns, requested, may renew or may describe.
//!
//! v2 is flexible; v3 adds the token's requester (KIP-373). Matches Apache Kafka 4.4.0, except that expired tokens are not listed.

use kafka_protocol::messages::describe_delegation_token_response::{
    DescribedDelegationToken, DescribedDelegationTokenRenewer,
};
use kafka_protocol::messages::{DescribeDelegationTokenRequest, DescribeDelegationTokenResponse};

use dohle_base::config::Password;
use dohle_base::error::ErrorCode;
use dohle_data_plane::RequestContext;
use dohle_data_plane::groups::group_text::wire;
use dohle_security::delegation_token::{DelegationToken, TokenUser, password};
use dohle_security::{Operation, ResourceType};

pub(crate) async fn handle(
    ctx: RequestContext,
    request: DescribeDelegationTokenRequest,
) -> DescribeDelegationTokenResponse {
    let response = DescribeDelegationTokenResponse::default();
    let config = ctx.node.config();
    let secret = match &config.delegation_token_secret_key {
        _ if !ctx.may_have_tokens => {
            let code = ErrorCode::DelegationTokenRequestNotAllowed;
            return response.with_error_code(code.code());
        }
        None => return response.with_error_code(ErrorCode::DelegationTokenAuthDisabled.code()),
        Some(secret) => secret,
    };
    let owners: Option<Vec<TokenUser>> = request.owners.map(|owners| {
        let owners = owners.iter().map(|owner| TokenUser {
            kind: owner.principal_type.to_string(),
            name: owner.principal_name.to_string(),
        });
        owners.collect()
    });
    let now_ms = dohle_host::clock::wall_clock().0;
    let image = ctx.node.metadata();
    let tokens = image.security().tokens().filter(|token| {
        let requested = |owners: &Vec<TokenUser>| {
            let mut owners = owners.iter();
            owners.any(|owner| is_for(token, owner))
        };
        !token.is_expired(now_ms) && owners.as_ref().is_none_or(requested) && may_see(&ctx, token)
    });
    let tokens = tokens.map(|token| describe(token, secret, ctx.version));
    response.with_tokens(tokens.collect())
}

/// A token's requester can see it, even without being a renewer.
fn is_for(token: &DelegationToken, user: &TokenUser) -> bool {
    token.is_renewed_by(user) || token.requester == *user
}

fn may_see(ctx: &RequestContext, token: &DelegationToken) -> bool {
    let owner = format!("{}:{}", token.owner.kind, token.owner.name);
    is_for(token, &TokenUser::from(&ctx.principal))
        || ctx.may(
            Operation::Describe,
            ResourceType::DelegationToken,
            &token.id,
        )
        || ctx.authorize(Operation::DescribeTokens, ResourceType::User, &owner)
}

fn describe(token: &DelegationToken, secret: &Password, version: i16) -> DescribedDelegationToken {
    let renewers = token.renewers.iter().map(|renewer| {
        DescribedDelegationTokenRenewer::default()
            .with_principal_type(wire(&renewer.kind))
            .with_principal_name(wire(&renewer.name))
    });
    let described = DescribedDelegationToken::default()
        .with_principal_type(wire(&token.owner.kind))
        .with_principal_name(wire(&token.owner.name))
        .with_issue_timestamp(token.issued_ms)
        .with_expiry_timestamp(token.expires_ms)
        .with_max_timestamp(token.max_ms)
        .with_token_id(wire(&token.id))
        .with_hmac(password(secret.text(), &token.id).into())
        .with_renewers(renewers.collect());
    match version {
        ..3 => described,
        _ => described
            .with_token_requester_principal_type(wire(&token.requester.kind))
            .with_token_requester_principal_name(wire(&token.requester.name)),
    }
}
