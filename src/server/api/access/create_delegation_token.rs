//! CreateDelegationToken (38), versions 1–3 (KIP-48): issues a token with which other clients can log in as the authenticated user.
//!
//! v2 is flexible; v3 can create tokens for another user (KIP-373). Matches Apache Kafka 4.4.0, except for users with groups
//! (`may_shed_groups`).

use kafka_protocol::messages::{CreateDelegationTokenRequest, CreateDelegationTokenResponse};

use crate::submit::{submit, unexpected};
use dohle_base::error::ErrorCode;
use dohle_base::types::{TopicId, random_uuid};
use dohle_controller::command::{ApiError, Command, Reply};
use dohle_controller::delegation_tokens::TokenCommand;
use dohle_controller::security_changes::{SecurityCommand, SecurityReply};
use dohle_data_plane::RequestContext;
use dohle_data_plane::groups::group_text::wire;
use dohle_security::authorizer::Requester;
use dohle_security::delegation_token::{DelegationToken, TokenUser, credentials, password};
use dohle_security::{Operation, ResourceType, USER};

pub(crate) async fn handle(
    ctx: RequestContext,
    request: CreateDelegationTokenRequest,
) -> CreateDelegationTokenResponse {
    let requester = TokenUser::from(&ctx.principal);
    let named = request.owner_principal_name.filter(|name| !name.is_empty());
    let owner = named.map_or_else(
        || requester.clone(),
        |name| TokenUser {
            kind: request.owner_principal_type.unwrap_or_default().to_string(),
            name: name.to_string(),
        },
    );
    let renewers = request.renewers.iter().map(|renewer| TokenUser {
        kind: renewer.principal_type.to_string(),
        name: renewer.principal_name.to_string(),
    });
    let requested = TokenRequest {
        owner: owner.clone(),
        requester: requester.clone(),
        renewers: renewers.collect(),
        max_lifetime_ms: request.max_lifetime_ms,
    };
    let mut response = CreateDelegationTokenResponse::default()
        .with_principal_type(wire(&owner.kind))
        .with_principal_name(wire(&owner.name));
    if ctx.version >= 3 {
        response = response
            .with_token_requester_principal_type(wire(&requester.kind))
            .with_token_requester_principal_name(wire(&requester.name));
    }
    match create(&ctx, requested).await {
        Ok((token, password)) => response
            .with_issue_timestamp_ms(token.issued_ms)
            .with_expiry_timestamp_ms(token.expires_ms)
            .with_max_timestamp_ms(token.max_ms)
            .with_token_id(wire(&token.id))
            .with_hmac(password.into()),
        Err(error) => response
            .with_error_code(error.error.code())
            .with_issue_timestamp_ms(-1)
            .with_expiry_timestamp_ms(-1)
            .with_max_timestamp_ms(-1),
    }
}

struct TokenRequest {
    owner: TokenUser,
    requester: TokenUser,
    renewers: Vec<TokenUser>,
    max_lifetime_ms: i64,
}

/// Whether the requester may create a token for `owner`. A login with a delegation token has no user groups, so it bypasses the deny ACLs on the requester's
/// groups. A requester who belongs to a group therefore needs an explicit grant.
fn may_shed_groups(ctx: &RequestContext, owner: &str) -> bool {
    let user = Requester {
        principal: &ctx.principal,
        host: ctx.client.ip(),
    };
    let image = ctx.node.metadata();
    let (acls, resource) = (image.security().acls(), (ResourceType::User, owner));
    let strict = ctx.node.authorizer.strict();
    ctx.principal.groups().is_empty()
        || strict.allows(acls, user, Operation::CreateTokens, resource)
}

/// Creates the token, and returns it with its password.
async fn create(
    ctx: &RequestContext,
    requested: TokenRequest,
) -> Result<(DelegationToken, Vec<u8>), ApiError> {
    if !ctx.may_have_tokens {
        return Err(ErrorCode::DelegationTokenRequestNotAllowed.into());
    }
    let owner = format!("{}:{}", requested.owner.kind, requested.owner.name);
    if requested.owner != requested.requester
        && !ctx.authorize(Operation::CreateTokens, ResourceType::User, &owner)
    {
        return Err(ErrorCode::DelegationTokenAuthorizationFailed.into());
    }
    // A token for another owner also bypasses the deny ACLs of the requester's groups.
    if !may_shed_groups(ctx, &owner) {
        ctx.report_denial(Operation::CreateTokens, ResourceType::User, &owner);
        return Err(ErrorCode::DelegationTokenAuthorizationFailed.into());
    }
    if requested
        .renewers
        .iter()
        .any(|renewer| renewer.kind != USER)
    {
        return Err(ErrorCode::InvalidPrincipalType.into());
    }
    let config = ctx.node.config();
    let secret = config.delegation_token_secret_key.as_ref();
    let secret = secret.ok_or(ErrorCode::DelegationTokenAuthDisabled)?;
    let now_ms = dohle_host::clock::wall_clock().0;
    let lifetime_ms = match requested.max_lifetime_ms {
        1.. => requested
            .max_lifetime_ms
            .min(config.delegation_token_max_lifetime_ms),
        _ => config.delegation_token_max_lifetime_ms,
    };
    let max_ms = now_ms.saturating_add(lifetime_ms);
    let id = TopicId(random_uuid()).to_string();
    let password = password(secret.text(), &id);
    let mut salt = [0; 16];
    let filled = getrandom::fill(&mut salt);
    filled.map_err(|_| ErrorCode::UnknownServerError)?;
    let token = DelegationToken {
        credentials: credentials(&password, &salt),
        id,
        owner: requested.owner,
        requester: requested.requester,
        renewers: requested.renewers,
        issued_ms: now_ms,
        max_ms,
        expires_ms: now_ms
            .saturating_add(config.delegation_token_expiry_time_ms)
            .min(max_ms),
    };
    let command = TokenCommand::Create(token.clone());
    let command = Command::Security(SecurityCommand::Token(command));
    match submit(ctx, command, None).await? {
        Reply::Security(SecurityReply::Token(created)) => created.map(|()| (token, password)),
        _ => Err(unexpected()),
    }
}
