//! Parses and formats sizes, durations and counts.

use std::fmt::Display;

use jiff::{SignedDuration, Span};

/// The units in which durations are shown, in milliseconds, largest first.
pub const DURATIONS: [(i64, &str); 5] = [
    (86_400_000, "d"),
    (3_600_000, "h"),
    (60_000, "min"),
    (1000, "s"),
    (1, "ms"),
];

/// The bytes in the unit with this lowercase suffix.
pub(crate) fn bytes_in(suffix: &str) -> Option<i64> {
    Some(match suffix {
        "b" => 1,
        "kib" | "k" => 1 << 10,
        "mib" | "m" => 1 << 20,
        "gib" | "g" => 1 << 30,
        "tib" | "t" => 1 << 40,
        "kb" => 1_000,
        "mb" => 1_000_000,
        "gb" => 1_000_000_000,
        "tb" => 1_000_000_000_000,
        _ => return None,
    })
}

/// The milliseconds in the unit with this lowercase suffix.
pub fn ms_in(suffix: &str) -> Option<i64> {
    Some(match suffix {
        "ms" => 1,
        "s" | "second" | "seconds" => 1000,
        "m" | "min" | "minute" | "minutes" => 60_000,
        "h" | "hour" | "hours" => 3_600_000,
        "d" | "day" | "days" => 86_400_000,
        "w" | "week" | "weeks" => 604_800_000,
        _ => return None,
    })
}

/// Parses a duration such as `P1DT2H` into milliseconds. As in Java, a day has 24 hours, and larger units are rejected.
pub fn duration_ms(text: &str) -> Option<i64> {
    let span: Span = text.parse().ok()?;
    let days = SignedDuration::from_hours(24 * i64::from(span.get_days()));
    let rest = SignedDuration::try_from(span.days(0)).ok()?;
    i64::try_from((days + rest).as_millis()).ok()
}

/// Formats a positive amount in the first of `units` that divides it, such as `90s`.
pub fn exact(amount: i64, units: &[(i64, &str)]) -> Option<String> {
    let is_exact = |(factor, _): &&(i64, &str)| amount > 0 && amount % factor == 0;
    let (factor, suffix) = units.iter().find(is_exact)?;
    Some(format!("{}{suffix}", amount / factor))
}

/// Formats a size in the largest binary unit that it reaches, such as `768B`, `1.5MiB` or `70GiB`.
///
/// There is no space before the unit, as in an option's value, so a script can split a table's row into columns.
pub fn bytes(count: u64) -> String {
    let mut units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")].into_iter();
    let rounded = |bits: u32| (count as f64 * 10.0 / (1_u64 << bits) as f64).round() / 10.0;
    let (bits, unit) = units
        .find(|(bits, _)| rounded(bits - 10) >= 1024.0)
        .unwrap_or((0, "B"));
    format!("{}{unit}", rounded(bits))
}

/// Formats a count, such as `1 replica` or `2 replicas`.
pub fn counted<T: Display + PartialEq + From<u8>>(count: T, noun: &str) -> String {
    let plural = if count == T::from(1) { "" } else { "s" };
    format!("{count} {noun}{plural}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_has_the_largest_unit_that_it_reaches() {
        for (count, expected) in [
            (0, "0B"),
            (1023, "1023B"),
            (1024, "1KiB"),
            ((1 << 20) - 1, "1MiB"),
            (232_551, "227.1KiB"),
            ((70 << 30) + 1, "70GiB"),
            (1 << 50, "1024TiB"),
        ] {
            assert_eq!(bytes(count), expected);
        }
    }

    #[test]
    fn iso_durations_have_no_unit_above_days() {
        assert_eq!(duration_ms("P1DT2H3.5S"), Some(93_603_500));
        assert_eq!(duration_ms("pt1s"), Some(1000));
        for text in ["", "P", "PT", "P1W", "P1M", "P1.5D"] {
            assert_eq!(duration_ms(text), None, "{text}");
        }
    }
}
