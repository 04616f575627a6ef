//! Decodes a handler's request, and encodes its response. The generic functions are compiled for every API, so they are kept small.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use kafka_protocol::protocol::{Decodable, Encodable, Request};

use crate::{RequestContext, RequestError, Response, ServedRequest};
use dohle_base::error::ErrorCode;
use dohle_base::metrics::Metrics;
use dohle_protocol::frame::{ResponseBody, encode_dyn_response};
use dohle_protocol::{guard, schema};

/// Serves a body that has passed the guard. Nothing is decoded before the first poll.
pub fn serve_message<M, F>(
    ctx: RequestContext,
    body: Bytes,
    handle: impl FnOnce(RequestContext, M) -> F + Send + 'static,
) -> ServedRequest
where
    M: Request + Send + 'static,
    F: Future + Send + 'static,
    F::Output: Encodable,
{
    Box::pin(async move {
        let info = RequestInfo::of(&ctx, M::KEY);
        let request: M = decode(M::KEY, ctx.version, body)?;
        let response = handle(ctx, request).await;
        info.reply(&response)
    })
}

/// The request details that are needed to encode a response.
pub struct RequestInfo {
    key: i16,
    version: i16,
    correlation_id: i32,
    metrics: Arc<Metrics>,
}

impl RequestInfo {
    pub fn of(ctx: &RequestContext, key: i16) -> Self {
        Self {
            key,
            version: ctx.version,
            correlation_id: ctx.correlation_id,
            metrics: Arc::clone(&ctx.node.metrics),
        }
    }

    /// Encodes the complete frame, and counts its error codes.
    pub fn reply(&self, response: &dyn ResponseBody) -> Result<Option<Response>, RequestError> {
        let frame = encode(self.key, self.version, self.correlation_id, response)?;
        count_errors(&self.metrics, self.key, self.version, &frame);
        Ok(Some(frame.into()))
    }
}

fn api_name(key: i16) -> &'static str {
    schema::api(key).map_or("unknown", |api| api.name)
}

pub fn decode<M: Decodable>(key: i16, version: i16, mut body: Bytes) -> Result<M, RequestError> {
    M::decode(&mut body, version).map_err(|error| decode_error(key, version, error))
}

#[cold]
fn decode_error(key: i16, version: i16, error: anyhow::Error) -> RequestError {
    RequestError::Decode {
        api: api_name(key),
        version,
        reason: error.to_string(),
    }
}

pub fn encode(
    key: i16,
    version: i16,
    correlation_id: i32,
    response: &dyn ResponseBody,
) -> Result<Bytes, RequestError> {
    let header_version = schema::api(key).map_or(0, |api| api.response_header_version(version));
    encode_dyn_response(correlation_id, header_version, response, version)
        .map(BytesMut::freeze)
        .map_err(|error| RequestError::Encode {
            api: api_name(key),
            version,
            reason: error.to_string(),
        })
}

/// Counts the error codes anywhere in a response, using the schema table to find them.
fn count_errors(metrics: &Metrics, key: i16, version: i16, frame: &Bytes) {
    let Some(schema) = schema::api(key) else {
        return;
    };
    let header = 4 + if schema.response_header_version(version) == 0 {
        4
    } else {
        5
    };
    let body = frame.get(header..).unwrap_or_default();
    guard::error_codes(&schema.response, version, body, &mut |code| {
        if code != 0 || metrics.events().sink().is_some() {
            let code = ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError);
            metrics.replied_error(key, code);
        }
    });
}
