//! Resolves host names within a time limit that is separate from the connect timeout.
//!
//! Connect timeouts between nodes are short, so that a dead peer is noticed quickly. If they also covered the lookup, a slow name server
//! would make every peer unreachable.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::select_all;
use tokio::time::{sleep, timeout};

/// The delay before an additional lookup is started. The system's resolver waits five seconds for a lost response, so a new lookup usually succeeds
/// sooner.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of lookups. The total wait is long enough for the first lookup to fall back to a second name server.
const MAX_LOOKUPS: u32 = 7;

/// Returns the addresses of `host`. Waits for seven seconds or for `min_timeout`, whichever is longer.
pub async fn resolve(host: &str, port: u16, min_timeout: Duration) -> io::Result<Vec<SocketAddr>> {
    let mut lookups = Vec::new();
    for _ in 0..MAX_LOOKUPS {
        lookups.push(look_up(host.to_owned(), port));
    }
    let limit = min_timeout.max(RETRY_INTERVAL * MAX_LOOKUPS);
    match timeout(limit, first_to_finish(lookups, RETRY_INTERVAL)).await {
        Ok(result) => result,
        Err(_) => Err(io::Error::new(
            io::ErrorKind::TimedOut,
            format!("DNS lookup of {host} timed out"),
        )),
    }
}

async fn look_up(host: String, port: u16) -> io::Result<Vec<SocketAddr>> {
    Ok(tokio::net::lookup_host((host, port)).await?.collect())
}

/// Starts one attempt per interval, and keeps the earlier ones running. There must be at least one attempt.
async fn first_to_finish<F: Future>(attempts: Vec<F>, interval: Duration) -> F::Output {
    let mut running = Vec::new();
    let mut delay = Duration::ZERO;
    for attempt in attempts {
        running.push(Box::pin(after(delay, attempt)));
        delay += interval;
    }
    select_all(running).await.0
}

async fn after<F: Future>(delay: Duration, attempt: F) -> F::Output {
    if !delay.is_zero() {
        sleep(delay).await;
    }
    attempt.await
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(5);
    const LOST: Duration = Duration::from_secs(3600);

    /// Returns the index of the attempt that finishes first.
    async fn winner(latencies: [Duration; 3]) -> usize {
        let attempts = latencies.into_iter().enumerate();
        let attempts = attempts.map(|(index, latency)| after(latency, std::future::ready(index)));
        let first = first_to_finish(attempts.collect(), INTERVAL);
        timeout(Duration::from_secs(60), first).await.unwrap()
    }

    #[tokio::test]
    async fn a_slow_lookup_is_not_abandoned() {
        assert_eq!(winner([INTERVAL * 10, LOST, LOST]).await, 0);
    }

    #[tokio::test]
    async fn a_lost_lookup_is_repeated() {
        assert_eq!(winner([LOST, LOST, Duration::ZERO]).await, 2);
    }

    #[tokio::test]
    async fn the_connect_timeout_does_not_limit_the_lookup() {
        let addresses = resolve("localhost", 9092, Duration::ZERO).await.unwrap();
        assert!(addresses.contains(&SocketAddr::from(([127, 0, 0, 1], 9092))));
    }
}
