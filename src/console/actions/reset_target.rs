//! The position that an offset reset moves a group to. The caller supplies the current time and the offsets.

use dohle_client::log_position::Moment;

const MINUTE_MS: i64 = 60_000;
const DAY_MS: i64 = 24 * 60 * MINUTE_MS;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    Earliest,
    Latest,
    /// Milliseconds since 1970.
    Time(i64),
    Offset(i64),
    Shift(i64),
}

impl Target {
    /// `zone` applies to a time that has no zone of its own. The broker's time zone is never used.
    pub(super) fn parse(kind: &str, value: &str, zone: &str, now_ms: i64) -> Result<Self, String> {
        let number = value.parse::<i64>().ok();
        match kind {
            "earliest" => Ok(Self::Earliest),
            "latest" => Ok(Self::Latest),
            "time" => parse_time(value, zone, now_ms).map(Self::Time),
            "offset" => number
                .filter(|offset| *offset >= 0)
                .map(Self::Offset)
                .ok_or_else(|| format!("invalid offset '{value}': expected a number such as 1200")),
            "shift" => number.map(Self::Shift).ok_or_else(|| {
                format!("invalid shift '{value}': expected a number such as -100 or 5")
            }),
            _ => Err("choose the position to reset to".to_owned()),
        }
    }

    /// The new offset, limited to the partition's range. `by_time` is the ListOffsets result for `Time`, which is -1 if no record is
    /// that recent. Returns `None` if an input that this target needs is unknown.
    pub(super) fn resolve(
        self,
        current: Option<i64>,
        start: i64,
        end: i64,
        by_time: Option<i64>,
    ) -> Option<i64> {
        let offset = match self {
            Self::Earliest => start,
            Self::Latest => end,
            Self::Time(_) => Some(by_time?).filter(|offset| *offset >= 0).unwrap_or(end),
            Self::Offset(offset) => offset,
            Self::Shift(count) => current?.saturating_add(count),
        };
        Some(offset.clamp(start, end.max(start)))
    }
}

/// Parses `9`, `9:00` or `09:00:30` into milliseconds since midnight.
fn parse_clock(text: &str) -> Option<i64> {
    let mut parts = text.split(':');
    let mut total = 0;
    for (limit, unit_ms) in [(24, 60 * MINUTE_MS), (60, MINUTE_MS), (60, 1000)] {
        let Some(part) = parts.next() else { break };
        let is_plain = part.len() <= 2 && part.bytes().all(|byte| byte.is_ascii_digit());
        let number = part.parse::<i64>().ok();
        total += number.filter(|number| is_plain && *number < limit)? * unit_ms;
    }
    parts.next().is_none().then_some(total)
}

/// Parses `UTC`, `+01:00` or `UTC-5` into milliseconds ahead of UTC.
fn parse_zone(text: &str) -> Option<i64> {
    let upper = text.to_ascii_uppercase();
    if upper == "UTC" || upper == "Z" {
        return Some(0);
    }
    match upper.trim_start_matches("UTC").split_at_checked(1)? {
        ("+", clock) => parse_clock(clock),
        ("-", clock) => parse_clock(clock).map(|ms| -ms),
        _ => None,
    }
}

fn parse_time(text: &str, zone: &str, now_ms: i64) -> Result<i64, String> {
    let ahead_ms = parse_zone(zone).ok_or_else(|| {
        format!("invalid time zone '{zone}': expected UTC or an offset such as +01:00")
    })?;
    let time = time_in_zone(text, ahead_ms, now_ms).filter(|time| *time >= 0);
    match time {
        None => Err(format!(
            "invalid time '{text}': expected 9:00, 2026-12-23 09:00, or an age such as 15m"
        )),
        // Reject a time in the future. Otherwise a mistyped date would skip all records.
        Some(time) if time > now_ms => Err(format!(
            "{text} is in the future; to skip all records, reset to the latest offset"
        )),
        Some(time) => Ok(time),
    }
}

fn time_in_zone(text: &str, ahead_ms: i64, now_ms: i64) -> Option<i64> {
    if let Some(clock) = parse_clock(text).filter(|_| text.contains(':')) {
        // The most recent moment at which clocks in the zone showed this time.
        return Some(now_ms - (now_ms + ahead_ms - clock).rem_euclid(DAY_MS));
    }
    let (date, clock) = text.split_once(['T', ' ']).unwrap_or((text, "0:00"));
    let midnight = format!("{date}T00:00:00Z").parse::<Moment>();
    if let (Ok(Moment::Time(midnight)), Some(clock)) = (midnight, parse_clock(clock.trim())) {
        return Some(midnight + clock - ahead_ms);
    }
    match text.parse::<Moment>().ok()? {
        Moment::Ago(ms) => Some(now_ms - ms),
        Moment::Time(ms) if clock.contains(['Z', '+', '-']) => Some(ms),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_client::log_position::show;

    /// 2026-01-01T10:00Z.
    const NOW_MS: i64 = 1_767_261_600_000;

    #[test]
    fn a_time_is_read_in_the_given_zone() {
        for (text, zone, expected) in [
            ("9:00", "UTC", Some("2026-01-01T09:00:00.000Z")),
            ("9:00", "+01:00", Some("2026-01-01T08:00:00.000Z")),
            ("9:00", "UTC-5", Some("2025-12-31T14:00:00.000Z")),
            (
                "2025-06-01 9:30",
                "+05:30",
                Some("2025-06-01T04:00:00.000Z"),
            ),
            ("2025-06-01", "UTC", Some("2025-06-01T00:00:00.000Z")),
            (
                "2025-06-01T09:00:00Z",
                "+02:00",
                Some("2025-06-01T09:00:00.000Z"),
            ),
            ("15m", "UTC", Some("2026-01-01T09:45:00.000Z")),
            ("2027-01-01 9:00", "UTC", None),
            ("25:00", "UTC", None),
            ("9", "UTC", None),
            ("9:00", "", None),
            ("9:00", "Mars", None),
        ] {
            let time = parse_time(text, zone, NOW_MS).ok().map(show);
            assert_eq!(time.as_deref(), expected, "{text} {zone}");
        }
    }

    #[test]
    fn the_new_offset_is_within_the_log() {
        for (target, current, by_time, expected) in [
            (Target::Earliest, None, None, Some(10)),
            (Target::Latest, None, None, Some(20)),
            (Target::Offset(99), None, None, Some(20)),
            (Target::Shift(-3), Some(15), None, Some(12)),
            (Target::Shift(i64::MIN), Some(15), None, Some(10)),
            (Target::Shift(1), None, None, None),
            (Target::Time(0), None, Some(13), Some(13)),
            (Target::Time(0), None, Some(-1), Some(20)),
            (Target::Time(0), None, None, None),
        ] {
            assert_eq!(
                target.resolve(current, 10, 20, by_time),
                expected,
                "{target:?}"
            );
        }
    }
}
