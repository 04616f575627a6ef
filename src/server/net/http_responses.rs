//! Charges large HTTP responses to the memory budget until they are sent, and aborts those of slow clients when others need the memory.
//!
//! The server gets a response in small copies, so that an abort frees the memory even if the client never reads again.

use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody as _};
use axum::extract::{Request, State};
use axum::http::{StatusCode, header, response};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use parking_lot::Mutex;
use tokio::time::Instant;

use dohle_base::memory::{Budget, Lease, Purpose};

/// The limit on connections bounds the memory of responses up to this size.
const SMALL_BYTES: usize = 256 << 10;
const CHUNK_BYTES: usize = 32 << 10;
/// An older response may be aborted. A scrape that waits for this long still meets Prometheus's default timeout.
const SLOW_AFTER: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const REFUSAL: &str =
    "unread HTTP responses have used up their share of memory.budget.bytes; retry later\n";

/// The body of one or more responses.
pub(crate) struct HeldBody {
    len: usize,
    since: Instant,
    /// `None` after an abort.
    content: Mutex<Option<(Bytes, Lease)>>,
}

impl HeldBody {
    pub(crate) fn respond(self: Arc<Self>, mut head: response::Parts) -> Response {
        head.headers.insert(header::CONTENT_LENGTH, self.len.into());
        let chunks = (0..self.len).step_by(CHUNK_BYTES).map(move |from| {
            let content = self.content.lock();
            let chunk = content
                .as_ref()
                .and_then(|(bytes, _)| bytes.get(from..self.len.min(from + CHUNK_BYTES)));
            chunk.map(Bytes::copy_from_slice).ok_or(REFUSAL)
        });
        Response::from_parts(head, Body::from_stream(futures_util::stream::iter(chunks)))
    }
}

pub(crate) struct HeldBodies {
    budget: Budget,
    /// Oldest first.
    bodies: Mutex<Vec<Weak<HeldBody>>>,
}

impl HeldBodies {
    pub(crate) fn new(budget: &Budget) -> Self {
        Self {
            budget: budget.clone(),
            bodies: Mutex::default(),
        }
    }

    pub(crate) fn hold(&self, bytes: Bytes) -> Arc<HeldBody> {
        let lease = self.budget.charge(Purpose::Console, bytes.len());
        let body = Arc::new(HeldBody {
            len: bytes.len(),
            since: Instant::now(),
            content: Mutex::new(Some((bytes, lease))),
        });
        self.bodies.lock().push(Arc::downgrade(&body));
        body
    }

    /// Aborts slow responses until the others use at most 1/`divisor` of the budget. Returns whether they do.
    fn shrink_to(&self, divisor: usize, now: Instant) -> bool {
        let limit = self.budget.limit_bytes() / divisor;
        let mut bodies = self.bodies.lock();
        let mut held: Vec<_> = bodies.iter().filter_map(Weak::upgrade).collect();
        let mut total: usize = held.iter().map(|body| body.len).sum();
        held.retain(|body| {
            let is_kept = total <= limit || now < body.since + SLOW_AFTER;
            if !is_kept {
                dohle_base::warn!(
                    bytes = body.len,
                    "aborted the response to a slow HTTP client, because memory is short"
                );
                *body.content.lock() = None;
                total -= body.len;
            }
            is_kept
        });
        *bodies = held.iter().map(Arc::downgrade).collect();
        total <= limit
    }

    /// Takes at most `SLOW_AFTER`, if no body is added meanwhile.
    pub(crate) async fn wait_for_room(&self) {
        while !self.shrink_to(16, Instant::now()) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Covers every route that builds its whole response in memory.
pub(crate) async fn charge(
    State(held): State<Arc<HeldBodies>>,
    request: Request,
    next: Next,
) -> Response {
    let can_repeat = request.method().is_safe();
    let response = next.run(request).await;
    if response
        .body()
        .size_hint()
        .exact()
        .is_none_or(|len| len <= SMALL_BYTES as u64)
    {
        return response;
    }
    if !held.shrink_to(4, Instant::now()) && can_repeat {
        return (
            StatusCode::SERVICE_UNAVAILABLE,
            [(header::RETRY_AFTER, "1")],
            REFUSAL,
        )
            .into_response();
    }
    let (head, body) = response.into_parts();
    match axum::body::to_bytes(body, usize::MAX).await {
        Ok(bytes) => held.hold(bytes).respond(head),
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_oldest_slow_responses_are_aborted() {
        let budget = Budget::new(400_000);
        let (held, start) = (HeldBodies::new(&budget), Instant::now());
        let respond = |()| {
            held.hold(vec![7; 70_000].into())
                .respond(().into_response().into_parts().0)
        };
        let [older, newer] = [(); 2].map(respond);
        assert!(!held.shrink_to(4, start));
        assert!(held.shrink_to(4, Instant::now() + SLOW_AFTER));
        assert_eq!(budget.snapshot().used_bytes, 70_000);
        let read = |response: Response| axum::body::to_bytes(response.into_body(), usize::MAX);
        assert!(read(older).await.is_err());
        assert_eq!(read(newer).await.unwrap(), vec![7; 70_000]);
        assert_eq!(budget.snapshot().used_bytes, 0);
    }
}
