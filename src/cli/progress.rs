//! Shows a progress line for long-running commands. Prints nothing unless standard error is a terminal.

use std::time::{Duration, Instant};

use crate::terminal::{replace_status_line, stderr_is_terminal};

/// Short work says nothing, and long work no more often.
const EVERY: Duration = Duration::from_millis(500);

pub struct Progress {
    is_shown: bool,
    began: Instant,
    told: Instant,
    /// There is a line to be taken away.
    stands: bool,
}

impl Progress {
    pub fn new() -> Self {
        let now = Instant::now();
        Self {
            is_shown: stderr_is_terminal(),
            began: now,
            told: now,
            stands: false,
        }
    }

    /// With how long it has taken so far.
    pub fn tell(&mut self, line: impl FnOnce(Duration) -> String) {
        if self.is_shown && self.told.elapsed() >= EVERY {
            self.told = Instant::now();
            self.stands = true;
            replace_status_line(&line(self.began.elapsed()));
        }
    }

    /// Before something else is written.
    pub fn clear(&mut self) {
        if std::mem::take(&mut self.stands) {
            replace_status_line("");
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}

/// `1,204,000 records, 80,000 per second`.
pub fn records(count: u64, took: Duration) -> String {
    let rate = count as f64 / took.as_secs_f64().max(0.001);
    format!(
        "{} records, {} per second",
        grouped(count),
        grouped(rate as u64)
    )
}

fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_easy_to_read() {
        let told = records(1_204_000, Duration::from_secs(10));
        assert_eq!(told, "1,204,000 records, 120,400 per second");
        assert_eq!(grouped(999), "999");
    }
}
