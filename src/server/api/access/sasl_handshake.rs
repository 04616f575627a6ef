//! SaslHandshake (17), versions 0–1: selects the SASL mechanism.
//!
//! The connection handles authentication itself (`server/net/login.rs`), so this handler sees only requests sent at the wrong time or to a
//! listener without SASL, and responds as Apache Kafka 4.4.0 does.

use kafka_protocol::messages::{SaslHandshakeRequest, SaslHandshakeResponse};

use dohle_base::error::ErrorCode;
use dohle_data_plane::RequestContext;

pub(crate) async fn handle(_: RequestContext, _: SaslHandshakeRequest) -> SaslHandshakeResponse {
    SaslHandshakeResponse::default().with_error_code(ErrorCode::IllegalSaslState.code())
}
