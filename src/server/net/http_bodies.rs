//! Charges the bodies of HTTP requests to the memory budget as they arrive, so that a declared length reserves nothing.

use std::sync::Arc;

use axum::body::{Body, HttpBody};
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt;
use parking_lot::Mutex;

use dohle_base::memory::{Budget, Purpose};

/// A body up to this size is always accepted, so that an operator can act while memory is short.
const SMALL_BYTES: usize = 16 * 1024;
const REFUSAL: &str =
    "HTTP request bodies have used up their share of memory.budget.bytes; retry later\n";

pub(crate) async fn charge(State(budget): State<Budget>, request: Request, next: Next) -> Response {
    if request
        .body()
        .size_hint()
        .upper()
        .is_some_and(|len| len <= SMALL_BYTES as u64)
    {
        return next.run(request).await;
    }
    // `None` once the body has been refused.
    let lease = Arc::new(Mutex::new(Some(budget.charge(Purpose::Http, 0))));
    let growing = Arc::clone(&lease);
    let grow = move |bytes: usize| {
        let mut lease = growing.lock();
        lease.take_if(|lease| {
            let usage = budget.usage(Purpose::Http);
            let is_alone = usage.used_bytes == lease.bytes();
            lease.resize(lease.bytes() + bytes);
            !is_alone && lease.bytes() > SMALL_BYTES && usage.used_bytes + bytes > usage.share_bytes
        });
        lease.is_some()
    };
    let request = request.map(|body| {
        Body::from_stream(body.into_data_stream().map(move |chunk| match chunk {
            Ok(chunk) if !grow(chunk.len()) => Err(axum::Error::new(REFUSAL)),
            other => other,
        }))
    });
    let response = next.run(request).await;
    if lease.lock().is_none() {
        return (
            StatusCode::SERVICE_UNAVAILABLE,
            [(header::RETRY_AFTER, "1")],
            REFUSAL,
        )
            .into_response();
    }
    response
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn only_large_bodies_are_refused_while_the_share_is_used_up() {
        let budget = Budget::new(8 << 20);
        let router = axum::Router::new()
            .route("/", axum::routing::post(async |_: bytes::Bytes| ""))
            .layer(axum::middleware::from_fn_with_state(budget.clone(), charge));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(axum::serve(listener, router).into_future());
        for (used, len, status) in [
            (1 << 20, SMALL_BYTES + 1, b"503"),
            (1 << 20, 100, b"200"),
            (1, 100_000, b"200"),
        ] {
            let _others = budget.charge(Purpose::Http, used);
            let mut client = TcpStream::connect(address).await.unwrap();
            let request = format!(
                "POST / HTTP/1.1\r\ncontent-length: {len}\r\n\r\n{}",
                "x".repeat(len)
            );
            client.write_all(request.as_bytes()).await.unwrap();
            let mut response = [0; 12];
            client.read_exact(&mut response).await.unwrap();
            assert_eq!(&response[9..], status);
        }
    }
}
