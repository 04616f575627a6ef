//! Distinguishes a slow response from a stalled one.
//!
//! With a fixed deadline, a fetch over a slow connection would time out, be sent again unchanged, and never complete.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;

/// A peer that sends less in one timeout period counts as stalled. With the default timeout, this is about 1 KB/s.
const MIN_BYTES_PER_PERIOD: u64 = 32 << 10;

/// Counts the bytes that a connection has received. Clones share the count.
#[derive(Debug, Clone, Default)]
pub(crate) struct Progress(Arc<AtomicU64>);

impl Progress {
    pub(crate) fn add(&self, bytes: usize) {
        self.0.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Returns `None` after the first `period` in which the response has not advanced.
    pub(crate) async fn unless_stalled<T>(
        &self,
        period: Duration,
        mut response: BoxFuture<'_, T>,
    ) -> Option<T> {
        loop {
            let before = self.0.load(Ordering::Relaxed);
            if let Ok(response) = tokio::time::timeout(period, &mut response).await {
                return Some(response);
            }
            if self.0.load(Ordering::Relaxed) - before < MIN_BYTES_PER_PERIOD {
                return None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use dohle_protocol::messages::ApiVersionsRequest;
    use tokio::io::AsyncWriteExt as _;
    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::connection::Connection;

    /// The broker sends the first `sent_bytes` of a response of 600 KB. Returns whether the call succeeded, and after how many seconds it ended.
    async fn call(bytes_per_s: usize, sent_bytes: usize) -> (bool, u64) {
        // Version 0 has the correlation id, an error code, and six bytes for each API.
        let header = [600_010_u32, 1].map(u32::to_be_bytes).concat();
        let count = 100_000_u32.to_be_bytes();
        let frame = [&header[..], &[0; 2], &count, &vec![0; 600_000]].concat();
        let (mut broker, client) = tokio::io::duplex(1 << 20);
        let mut connection = Connection::in_process(client, String::new(), 1 << 20);
        let request = connection.encode(&ApiVersionsRequest::default(), 0);
        let serve = async {
            for chunk in frame[..sent_bytes.min(frame.len())].chunks(bytes_per_s) {
                broker.write_all(chunk).await.unwrap();
                sleep(Duration::from_secs(1)).await;
            }
            std::future::pending().await
        };
        let (received, started) = (connection.received(), Instant::now());
        let response = connection.exchange(request.unwrap());
        let response = tokio::select! {
            response = received.unless_stalled(Duration::from_secs(30), response) => response,
            () = serve => unreachable!(),
        };
        let response = response.map(Result::unwrap);
        (response.is_some(), started.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_outlasts_its_timeout_only_while_the_response_advances() {
        assert_eq!(call(2000, usize::MAX).await, (true, 300));
        assert_eq!(call(2000, 0).await, (false, 30));
        assert_eq!(call(10_000, 100_000).await, (false, 60));
        assert_eq!(call(100, usize::MAX).await, (false, 30));
    }
}
