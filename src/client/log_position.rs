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
    /// This many records before the end of each partition.
    Last(i64),
    /// In milliseconds since 1970.
    Time(i64),
    /// This many milliseconds ago.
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
        if let Some(ms) = ago(text) {
            return Ok(Self::Ago(ms));
        }
        if let Ok(time) = text.parse::<Timestamp>() {
            return Ok(Self::Time(time.as_millisecond()));
        }
        let zone = local_zone();
        let now = Timestamp::now().to_zoned_datetime(zone.clone().unwrap_or(TimeZone::UTC));
        let Some(ms) = local_time(text, now.time_zone()).or_else(|| time_of_day(text, &now)) else {
            return Err(
                "expected start, end, an offset, -N (the last N records), 15m (ago), or a time such as 9:00 or 2026-12-23T06:15. \
                 A time with a date may end with a time zone: Z, +01:00"
                    .to_owned(),
            );
        };
        zone.map(|_| Self::Time(ms))
    }
}

/// Converts `90s`, `15m`, `15min`, `2h`, `7d` or `1w` to milliseconds.
fn ago(text: &str) -> Option<i64> {
    let (count, unit) = text.split_at(text.find(|c: char| c.is_ascii_alphabetic())?);
    let seconds = match unit {
        "s" => 1,
        "m" | "min" => 60,
        "h" => 3600,
        "d" => 86_400,
        "w" => 604_800,
        _ => return None,
    };
    let count: u32 = count.parse().ok()?;
    i64::from(count).checked_mul(seconds * 1000)
}

/// The machine's time zone, or UTC if it has none. An unknown zone in `TZ` is an error, because falling back to UTC would select the wrong records.
fn local_zone() -> Result<TimeZone, String> {
    TimeZone::try_system().or_else(|_| match std::env::var("TZ") {
        Ok(name) if !name.ends_with("UTC") => Err(format!(
            "unknown time zone TZ={name}; install tzdata, or write a date and a zone, as in 2026-12-23T06:15+01:00"
        )),
        _ => Ok(TimeZone::UTC),
    })
}

fn local_time(text: &str, zone: &TimeZone) -> Option<i64> {
    let time: DateTime = text.parse().ok()?;
    Some(zone.to_timestamp(time).ok()?.as_millisecond())
}

/// The most recent occurrence of a time of day such as `9:00` or `09:00:30`. The result is never in the future, because a group reset to a future
/// time would skip all records.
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

/// Formats a timestamp as RFC 3339 in UTC, with milliseconds. Returns a dash if the record has no timestamp.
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
            ("15min", Moment::Ago(900_000)),
            ("1w", Moment::Ago(604_800_000)),
            ("7d", Moment::Ago(604_800_000)),
            ("@1700000000000", Moment::Time(1_700_000_000_000)),
            ("2026-12-23T06:15Z", Moment::Time(1_798_006_500_000)),
            ("2026-12-23T07:15+01:00", Moment::Time(1_798_006_500_000)),
        ];
        for (text, expected) in table {
            assert_eq!(text.parse(), Ok(expected), "{text}");
        }
        for text in ["", "yesterday", "m", "5y", "1.5", "2026-13-01", "@x"] {
            assert!(text.parse::<Moment>().is_err(), "{text}");
        }
        // In the user's time zone.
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
    fn a_time_of_day_follows_daylight_saving_time() {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let now: Timestamp = "2026-03-29T08:00Z".parse().unwrap();
        let now = now.to_zoned_datetime(zone);
        let shown = |text: &str| time_of_day(text, &now).map(show).unwrap();
        assert_eq!(shown("9:00"), "2026-03-29T07:00:00.000Z");
        assert_eq!(shown("11:00"), "2026-03-28T10:00:00.000Z");
    }

    #[test]
    fn times_are_shown_in_utc() {
        assert_eq!(show(1_798_006_500_000), "2026-12-23T06:15:00.000Z");
        assert_eq!(show(1_798_006_500_042), "2026-12-23T06:15:00.042Z");
        assert_eq!(show(-1), "-");
        assert_eq!(show(i64::MAX), "-");
    }
}
