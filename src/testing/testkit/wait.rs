//! Polls a condition until a deadline. Tests use this to wait for an event.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};

/// The timeout for anything that should happen promptly. It is generous, because CI machines are slow.
pub const SOON: Duration = Duration::from_secs(60);

/// Polls until the result is `Some`, or fails after `within`.
pub fn until<T>(
    what: &str,
    within: Duration,
    mut ask: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let deadline = Instant::now() + within;
    loop {
        if let Some(response) = ask()? {
            return Ok(response);
        }
        if Instant::now() >= deadline {
            bail!("not within {within:?}: {what}");
        }
        std::thread::sleep(Duration::from_millis(50));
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
