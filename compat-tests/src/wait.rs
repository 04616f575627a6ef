//! Polls a condition until a deadline. Tests use this to wait for an event.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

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
