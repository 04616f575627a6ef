//! Converts the values of Avro's logical types, and byte strings, to and from readable JSON.
//!
//! An invalid logical type is ignored, as the specification requires. A value outside the printable range is shown as its underlying type.

use jiff::Timestamp;
use jiff::civil::{Date, DateTime, Time};
use jiff::tz::Offset;

use super::Shape;
use crate::json::{Decimal, Json, quote};

/// Converting a decimal takes quadratic time, so longer ones are shown as bytes.
const MAX_DECIMAL_BYTES: usize = 1024;
const MAX_DECIMAL_DIGITS: usize = 2500;
const NANOS_PER_DAY: i128 = 86_400_000_000_000;
pub(super) const DURATION_PARTS: [&str; 3] = ["months", "days", "milliseconds"];

/// The number in a time variant is the count of fractional digits of a second.
#[derive(Debug, Clone, Copy)]
pub(super) enum Logical {
    Decimal { precision: i32, scale: i32 },
    Date,
    Time(u8),
    Timestamp(u8),
    LocalTimestamp(u8),
    Uuid,
    Duration,
}

impl Logical {
    pub(super) fn parse(json: &Json, shape: &Shape) -> Option<Self> {
        Some(match (json.get("logicalType")?.as_str()?, shape) {
            ("decimal", Shape::Bytes | Shape::Fixed(_)) => {
                let precision = json.get("precision").map_or(Some(i32::MAX), Json::as_i32)?;
                let scale = json.get("scale").map_or(Some(0), Json::as_i32)?;
                (precision > 0 && (0..=precision).contains(&scale))
                    .then_some(Self::Decimal { precision, scale })?
            }
            ("date", Shape::Int) => Self::Date,
            ("time-millis", Shape::Int) => Self::Time(3),
            ("time-micros", Shape::Long) => Self::Time(6),
            ("timestamp-millis", Shape::Long) => Self::Timestamp(3),
            ("timestamp-micros", Shape::Long) => Self::Timestamp(6),
            ("timestamp-nanos", Shape::Long) => Self::Timestamp(9),
            ("local-timestamp-millis", Shape::Long) => Self::LocalTimestamp(3),
            ("local-timestamp-micros", Shape::Long) => Self::LocalTimestamp(6),
            ("local-timestamp-nanos", Shape::Long) => Self::LocalTimestamp(9),
            ("uuid", Shape::String | Shape::Fixed(16)) => Self::Uuid,
            ("duration", Shape::Fixed(12)) => Self::Duration,
            _ => return None,
        })
    }

    /// The readable form, for messages.
    pub(super) fn expectation(self) -> String {
        let (example, digits) = match self {
            Self::Decimal { precision, scale } => {
                return format!("a decimal with precision {precision} and scale {scale}");
            }
            Self::Date => return "a date such as \"2024-05-31\"".to_owned(),
            Self::Uuid => {
                return "a UUID such as \"123e4567-e89b-12d3-a456-426614174000\"".to_owned();
            }
            Self::Duration => return "an object with months, days and milliseconds".to_owned(),
            Self::Time(digits) => ("a time such as \"17:30:00\"", digits),
            Self::Timestamp(digits) => ("a timestamp such as \"2024-05-31T17:30:00Z\"", digits),
            Self::LocalTimestamp(digits) => ("a timestamp such as \"2024-05-31T17:30:00\"", digits),
        };
        format!("{example} with at most {digits} fractional digits")
    }

    fn nanos_per_unit(self) -> i128 {
        match self {
            Self::Time(digits) | Self::Timestamp(digits) | Self::LocalTimestamp(digits) => {
                10_i128.pow(u32::from(9 - digits))
            }
            _ => NANOS_PER_DAY,
        }
    }

    pub(super) fn format_integer(self, value: i64) -> Option<String> {
        let nanos = i128::from(value) * self.nanos_per_unit();
        let time = Offset::UTC.to_datetime(Timestamp::from_nanosecond(nanos).ok()?);
        Some(match self {
            Self::Date => format!("\"{}\"", time.date()),
            Self::Time(digits) if (0..NANOS_PER_DAY).contains(&nanos) => {
                format!("\"{:.*}\"", usize::from(digits), time.time())
            }
            Self::Timestamp(digits) => format!("\"{time:.*}Z\"", usize::from(digits)),
            Self::LocalTimestamp(digits) => format!("\"{time:.*}\"", usize::from(digits)),
            _ => return None,
        })
    }

    pub(super) fn parse_integer(self, text: &str) -> Option<i64> {
        let since_epoch =
            |time: DateTime| Some(Offset::UTC.to_timestamp(time).ok()?.as_nanosecond());
        let nanos = match self {
            Self::Date => since_epoch(text.parse::<Date>().ok()?.to_datetime(Time::midnight()))?,
            Self::Time(_) => text
                .parse::<Time>()
                .ok()?
                .duration_since(Time::midnight())
                .as_nanos(),
            Self::Timestamp(_) => text.parse::<Timestamp>().ok()?.as_nanosecond(),
            Self::LocalTimestamp(_) => since_epoch(text.parse().ok()?)?,
            _ => return None,
        };
        let unit = self.nanos_per_unit();
        i64::try_from(nanos / unit)
            .ok()
            .filter(|_| nanos % unit == 0)
    }

    pub(super) fn format_bytes(self, bytes: &[u8]) -> String {
        match self {
            Self::Decimal { scale, .. } if (1..=MAX_DECIMAL_BYTES).contains(&bytes.len()) => {
                quote(&Decimal::from_bytes(bytes, scale).to_text())
            }
            Self::Uuid => {
                let groups = [0..4, 4..6, 6..8, 8..10, 10..16]
                    .map(|range| hex::encode(bytes.get(range).unwrap_or_default()));
                quote(&groups.join("-"))
            }
            Self::Duration => {
                let parts = DURATION_PARTS.iter().zip(bytes.as_chunks::<4>().0);
                let parts: Vec<_> = parts
                    .map(|(name, part)| format!("\"{name}\":{}", u32::from_le_bytes(*part)))
                    .collect();
                format!("{{{}}}", parts.join(","))
            }
            _ => format!("{{\"hex\":\"{}\"}}", hex::encode(bytes)),
        }
    }

    /// `size` is the size of a fixed type.
    pub(super) fn parse_bytes(self, value: &Json, size: Option<usize>) -> Option<Vec<u8>> {
        let readable = match self {
            Self::Decimal { precision, scale } => {
                let text = value.as_str().or(value.as_number());
                if let Some(decimal) = text.and_then(Decimal::parse) {
                    return unscaled_bytes(decimal.reduced(), precision, scale, size);
                }
                // Avro's JSON encoding writes a decimal as raw bytes, but a string of printable characters is more likely a mistyped number.
                if text.is_some_and(|text| text.bytes().all(|byte| (b' '..=b'~').contains(&byte))) {
                    return None;
                }
                None
            }
            Self::Uuid => value.as_str().and_then(parse_uuid),
            Self::Duration
                if value
                    .as_object()
                    .is_some_and(|members| members.len() == DURATION_PARTS.len()) =>
            {
                let part = |name| {
                    value
                        .get(name)?
                        .as_number()?
                        .parse()
                        .ok()
                        .map(u32::to_le_bytes)
                };
                DURATION_PARTS
                    .into_iter()
                    .map(part)
                    .collect::<Option<Vec<_>>>()
                    .map(|parts| parts.concat())
            }
            _ => None,
        };
        readable.or_else(|| parse_bytes(value, size))
    }
}

pub(super) fn parse_uuid(text: &str) -> Option<Vec<u8>> {
    let has_groups = text.split('-').map(str::len).eq([8_usize, 4, 4, 4, 12]);
    has_groups.then(|| from_hex(&text.replace('-', "")))?
}

fn unscaled_bytes(
    mut decimal: Decimal,
    precision: i32,
    scale: i32,
    size: Option<usize>,
) -> Option<Vec<u8>> {
    let zeros = if decimal.digits == "0" {
        0
    } else {
        usize::try_from(i64::from(scale) - decimal.scale).ok()?
    };
    if decimal.digits.len().saturating_add(zeros)
        > MAX_DECIMAL_DIGITS.min(usize::try_from(precision).ok()?)
    {
        return None;
    }
    decimal.digits.push_str(&"0".repeat(zeros));
    let bytes = decimal.to_bytes()?;
    let padding = if decimal.is_negative { 0xff } else { 0 };
    let size = size
        .or(Some(bytes.len()))
        .filter(|size| *size <= MAX_DECIMAL_BYTES)?;
    Some([vec![padding; size.checked_sub(bytes.len())?], bytes].concat())
}

/// Shows UTF-8 as text and other bytes in hexadecimal.
///
/// A plain string is used only where [`parse_bytes`] restores the same bytes from it. The size of a fixed type resolves every ambiguity.
pub(super) fn format_bytes(bytes: &[u8], is_fixed: bool) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if is_fixed || text.is_ascii() || latin1(text).is_none() => quote(text),
        Ok(text) => format!("{{\"utf8\":{}}}", quote(text)),
        Err(_) if is_fixed => quote(&hex::encode(bytes)),
        Err(_) => format!("{{\"hex\":\"{}\"}}", hex::encode(bytes)),
    }
}

/// Accepts the results of [`format_bytes`], and Avro's JSON encoding with one character for each byte.
pub(super) fn parse_bytes(value: &Json, size: Option<usize>) -> Option<Vec<u8>> {
    let fits = |bytes: &Vec<u8>| size.is_none_or(|size| size == bytes.len());
    match value.as_object() {
        Some([(name, text)]) if name == "hex" => from_hex(text.as_str()?),
        Some([(name, text)]) if name == "utf8" => Some(text.as_str()?.into()),
        _ => {
            let text = value.as_str()?;
            latin1(text)
                .filter(fits)
                .or_else(|| Some(text.into()).filter(fits))
                .or_else(|| from_hex(text))
        }
    }
}

pub(super) fn latin1(text: &str) -> Option<Vec<u8>> {
    text.chars().map(|c| u8::try_from(c).ok()).collect()
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    hex::decode(text).ok()
}
