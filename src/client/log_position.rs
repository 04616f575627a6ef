//! A position in a log (an offset, a time, the start or the end), and human-readable times.

use std::str::FromStr;

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp, ZonedDateTime};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    Start,
    End,
    Offset(i64),
    /// So many records before the end of each partition.
    Last(i64),
    /// In milliseconds since 1970.
    Time(i64),
    /// So many milliseconds before now.
    Ago(i64),
}

impl FromStr for Moment {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "start" | "beginning" | "earliest" => return Ok(Self::Start),
            "end" | "latest" | "now" => return Ok(Self::End),
            _ => {}
        }
        if let Some(ms) = text.strip_prefix('@').and_then(|ms| ms.parse().ok()) {
            return Ok(Self::Time(ms));
        }
        if let Ok(number) = text.parse::<i64>() {
            return Ok(match number {
                0.. => Self::Offset(number),
                _ => Self::Last(number.saturating_neg()),
            });
        }
        let ago = ago(text).map(Self::Ago);
        let found = ago.or_else(|| time(text).map(Self::Time));
        let found = found.or_else(|| time_of_day(text, &ZonedDateTime::now()).map(Self::Time));
        found.ok_or_else(|| {
            "expected start, end, an offset, -N (the last N records), 15m (ago), or a time such as 9:00 or 2026-12-23T06:15 (optionally \
             followed by a time zone: Z, +01:00)"
                .to_owned()
        })
    }
}

/// `90s`, `15m`, `2h`, `7d`, in milliseconds.
fn ago(text: &str) -> Option<i64> {
    let (count, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let seconds = match unit {
        "s" => 1,
        "m" => 60,
        "h" => 3600,
        "d" => 86_400,
        _ => return None,
    };
    let count: u32 = count.parse().ok()?;
    i64::from(count).checked_mul(seconds * 1000)
}

/// With its zone, or in that of this machine.
fn time(text: &str) -> Option<i64> {
    if let Ok(time) = text.parse::<Timestamp>() {
        return Some(time.as_millisecond());
    }
    let time: DateTime = text.parse().ok()?;
    let time = TimeZone::system().to_timestamp(time).ok()?;
    Some(time.as_millisecond())
}

/// The most recent occurrence of `9:00` or `09:00:30`. A time in the future would make a group reset skip all records.
fn time_of_day(text: &str, now: &ZonedDateTime) -> Option<i64> {
    let is_plain = text
        .bytes()
        .all(|byte| byte.is_ascii_digit() || byte == b':');
    let (hour, rest) = text.split_once(':').filter(|_| is_plain)?;
    if !(1..=2).contains(&hour.len()) {
        return None;
    }
    let time: Time = format!("{hour:0>2}:{rest}").parse().ok()?;
    let on = |date: Date| now.time_zone().to_timestamp(date.to_datetime(time)).ok();
    let today = on(now.date()).filter(|today| *today <= now.timestamp());
    let latest = today.or_else(|| on(now.date().yesterday().ok()?))?;
    Some(latest.as_millisecond())
}

/// As RFC 3339 has it, to the millisecond and in UTC; a dash where a record has none.
pub fn show(ms: i64) -> String {
    let time = Timestamp::from_millisecond(ms).ok().filter(|_| ms >= 0);
    time.map_or_else(|| "-".to_owned(), |time| format!("{time:.3}"))
}

pub fn before_now(ms: i64) -> i64 {
    let then = Timestamp::now().checked_sub(SignedDuration::from_millis(ms));
    then.map_or(0, Timestamp::as_millisecond)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_what_people_write() {
        let table = [
            ("start", Moment::Start),
            ("latest", Moment::End),
            ("0", Moment::Offset(0)),
            ("17", Moment::Offset(17)),
            ("-5", Moment::Last(5)),
            ("15m", Moment::Ago(900_000)),
            ("7d", Moment::Ago(604_800_000)),
            ("@1700000000000", Moment::Time(1_700_000_000_000)),
            ("2026-12-23T06:15Z", Moment::Time(1_798_006_500_000)),
            ("2026-12-23T07:15+01:00", Moment::Time(1_798_006_500_000)),
        ];
        for (text, expected) in table {
            assert_eq!(text.parse(), Ok(expected), "{text}");
        }
        for text in ["", "yesterday", "m", "5w", "1.5", "2026-13-01", "@x"] {
            assert!(text.parse::<Moment>().is_err(), "{text}");
        }
        // In the zone of whoever asks.
        assert!(matches!("2026-12-23".parse(), Ok(Moment::Time(_))));
    }

    #[test]
    fn a_time_of_day_is_never_in_the_future() {
        let now: Timestamp = "2026-12-23T12:00Z".parse().unwrap();
        let now = now.to_zoned_datetime(TimeZone::UTC);
        let shown = |text: &str| time_of_day(text, &now).map(show);
        assert_eq!(shown("9:00").unwrap(), "2026-12-23T09:00:00.000Z");
        assert_eq!(shown("17:30:15").unwrap(), "2026-12-22T17:30:15.000Z");
        for invalid in ["25:00", ":30", "9:00+01:00", "930:00"] {
            assert_eq!(shown(invalid), None, "{invalid}");
        }
        assert!(matches!("9:00".parse(), Ok(Moment::Time(_))));
    }

    #[test]
    fn times_are_shown_in_utc() {
        assert_eq!(show(1_798_006_500_000), "2026-12-23T06:15:00.000Z");
        assert_eq!(show(1_798_006_500_042), "2026-12-23T06:15:00.042Z");
        assert_eq!(show(-1), "-");
        assert_eq!(show(i64::MAX), "-");
    }
}
