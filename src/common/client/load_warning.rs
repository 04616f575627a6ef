//! Detects timestamps of new records that would make retention delete them at once.

use crate::configs::TOPIC;
use crate::log_position::{SECONDS_SINCE_1970, show};
use crate::{Client, To};
use dohle_explain::span;

const DEFAULT_RETENTION_MS: i64 = 604_800_000;
/// A record that expires within this time, and within half of the retention period, also gets a warning.
const SOON_MS: i64 = 3_600_000;

/// How a topic's retention treats the timestamps of its producers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retention {
    /// `message.timestamp.type=LogAppendTime`
    ReplacesTimestamps,
    Unlimited,
    Ms(i64),
    /// The topic's configs could not be read.
    Unknown,
}

impl Retention {
    pub async fn of(client: &Client, topic: &str) -> Self {
        let Ok(configs) = client.configs(To::Any, (TOPIC, topic)).await else {
            return Self::Unknown;
        };
        let value = |name: &str| {
            let config = configs.iter().find(|config| config.name.as_str() == name);
            config
                .and_then(|config| config.value.as_deref())
                .unwrap_or_default()
        };
        match value("retention.ms").parse() {
            _ if value("message.timestamp.type") == "LogAppendTime" => Self::ReplacesTimestamps,
            Ok(ms @ 0..) if value("cleanup.policy").contains("delete") => Self::Ms(ms),
            Ok(_) => Self::Unlimited,
            Err(_) => Self::Unknown,
        }
    }

    /// The warning for a record with this timestamp, without a remedy.
    pub fn warning(self, topic: &str, timestamp: i64, now_ms: i64) -> Option<String> {
        let expires_within = |retention_ms: i64| {
            now_ms.saturating_sub(timestamp) > retention_ms - SOON_MS.min(retention_ms / 2)
        };
        let is_in_seconds = SECONDS_SINCE_1970.contains(&timestamp);
        let consequence = match self {
            Self::Ms(ms) if expires_within(ms) => format!(
                "The retention of {topic} ({}) counts from that time, so such records would soon be deleted",
                span(ms)
            ),
            Self::Unknown if expires_within(DEFAULT_RETENTION_MS) => format!(
                "The retention of {topic} is unknown; the default would soon delete such records"
            ),
            Self::Unlimited | Self::Ms(_) if is_in_seconds => {
                "Lookups by time would miss such records".to_owned()
            }
            _ => return None,
        };
        let unit = match is_in_seconds {
            true => ", and seems to be in seconds instead of milliseconds",
            false => "",
        };
        Some(format!(
            "the timestamp {timestamp} is {}{unit}. {consequence}",
            show(timestamp)
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_expiring_timestamps_and_seconds_get_a_warning() {
        const NOW: i64 = 1_798_000_000_000;
        const DAY: i64 = 86_400_000;
        for (retention, timestamp, expected) in [
            (Retention::Ms(DAY), NOW - DAY / 2, None),
            (
                Retention::Ms(DAY),
                NOW - DAY + 1000,
                Some("soon be deleted"),
            ),
            (Retention::Ms(60_000), NOW - 1000, None),
            (Retention::Ms(DAY), NOW / 1000, Some("in seconds")),
            (Retention::Unlimited, NOW / 1000, Some("in seconds")),
            (Retention::Unlimited, 5, None),
            (Retention::ReplacesTimestamps, NOW / 1000, None),
            (Retention::Unknown, NOW - DAY, None),
            (Retention::Unknown, NOW - 30 * DAY, Some("is unknown")),
        ] {
            let warning = retention.warning("t", timestamp, NOW);
            assert_eq!(warning.is_some(), expected.is_some(), "{warning:?}");
            assert!(
                warning
                    .unwrap_or_default()
                    .contains(expected.unwrap_or_default())
            );
        }
    }
}
