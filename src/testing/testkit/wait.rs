//! Polls a condition until a deadline. Tests use this to wait for an event.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};

/// The timeout for anything that should happen promptly. It is generous, because CI machines are slow.
pub const SOON: Duration = Duration::from_secs(60);

const PAUSE: Duration = Duration::from_millis(50);
const MAX_EXTRA_PAUSE: Duration = Duration::from_millis(400);

/// Polls until the result is `Some`, or fails after `within`.
pub fn until<T>(
    what: &str,
    within: Duration,
    mut attempt: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let deadline = Instant::now() + within;
    loop {
        if let Some(value) = attempt()? {
            return Ok(value);
        }
        pause(what, within, deadline)?;
    }
}

/// Polls until `condition` is true, or fails after `SOON`.
pub fn soon(what: &str, mut condition: impl FnMut() -> Result<bool>) -> Result<()> {
    poll(what, SOON, &mut condition)
}

fn poll(what: &str, within: Duration, condition: &mut dyn FnMut() -> Result<bool>) -> Result<()> {
    until(what, within, || Ok(condition()?.then_some(())))
}

fn pause(what: &str, within: Duration, deadline: Instant) -> Result<()> {
    if Instant::now() >= deadline {
        bail!("not within {within:?}: {what}");
    }
    std::thread::sleep(PAUSE);
    Ok(())
}

/// Retries until `attempt` succeeds, or fails with its last error. A slow attempt is repeated less often, which leaves the CPU to the broker.
pub fn eventually<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + SOON;
    loop {
        let started = Instant::now();
        match attempt() {
            Ok(value) => return Ok(value),
            Err(error) => back_off(what, started, deadline, &error)?,
        }
    }
}

fn back_off(what: &str, started: Instant, deadline: Instant, error: &anyhow::Error) -> Result<()> {
    std::thread::sleep((started.elapsed() * 3).min(MAX_EXTRA_PAUSE));
    pause(what, SOON, deadline).with_context(|| format!("{error:#}"))
}

/// Panics unless `condition` becomes true in time.
#[track_caller]
pub fn assert_within(what: &str, within: Duration, condition: &dyn Fn() -> bool) {
    poll(what, within, &mut || Ok(condition())).unwrap();
}

/// Like `until`, for an asynchronous attempt. Panics on a timeout.
pub async fn until_some<T>(what: &str, mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + SOON / 2;
    loop {
        if let Some(value) = attempt().await {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Like `eventually`, for an asynchronous attempt. Panics with the last error on a timeout.
pub async fn until_ok<T>(within: Duration, mut attempt: impl AsyncFnMut() -> Result<T>) -> T {
    let deadline = Instant::now() + within;
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(error) => assert!(Instant::now() < deadline, "timed out: {error:#}"),
        }
        tokio::time::sleep(2 * PAUSE).await;
    }
}

/// Waits until a broker's segment files contain all of its records. Until then, acknowledged records may be only in memory and in the journal.
///
/// `http_get` requests a path from the broker's HTTP port. The producers must be idle.
pub fn for_segment_files(http_get: impl Fn(&str) -> Result<String>) -> Result<()> {
    const GAUGE: &str = "dohle_memory_used_bytes{purpose=\"log_tails\"} ";
    until("the segment files contain all records", SOON, || {
        let metrics = http_get("/metrics")?;
        let value = metrics.lines().find_map(|line| line.strip_prefix(GAUGE));
        let bytes: f64 = value.context("no metric for the log tails")?.parse()?;
        Ok((bytes == 0.0).then_some(()))
    })
}
