//! SaslAuthenticate (36), versions 0–2 (KIP-152): carries SASL tokens.
//!
//! v1 adds the session lifetime (KIP-368); v2 is flexible. The connection handles authentication itself (`server/net/login.rs`), so this
//! handler sees only requests sent outside a SASL exchange, and responds as Apache Kafka 4.4.0 does.

use kafka_protocol::messages::{SaslAuthenticateRequest, SaslAuthenticateResponse};

use dohle_base::error::ErrorCode;
use dohle_data_plane::RequestContext;
use dohle_protocol::messages::StrBytes;

pub(crate) async fn handle(
    _: RequestContext,
    _: SaslAuthenticateRequest,
) -> SaslAuthenticateResponse {
    let message = "SaslAuthenticate request received after successful authentication";
    SaslAuthenticateResponse::default()
        .with_error_code(ErrorCode::IllegalSaslState.code())
        .with_error_message(Some(StrBytes::from_static_str(message)))
}
