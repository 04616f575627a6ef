//! Converts the logical types of Avro, Protobuf, Connect and Debezium to the units of a table.
//!
//! Conversion is separate from decoding, so a value that is out of range matters only if the caller uses it.

use jiff::civil::{Date, DateTime, Time, date};
use jiff::fmt::temporal::Pieces;
use serde::{Deserialize, Serialize};

use super::{Budget, Kind, Mismatch, Value};
use crate::avro::binary::Reader;
use crate::json::Decimal;

const MAX_PRECISION: u32 = 38;
/// Printing a decimal takes quadratic time.
pub(super) const MAX_DECIMAL_BYTES: usize = 1024;
const MICROS_PER_DAY: i64 = 86_400_000_000;
const EPOCH: DateTime = date(1970, 1, 1).at(0, 0, 0, 0);
/// 0001-01-01 and 9999-12-31. A single value outside this range fails queries in ClickHouse and in Python.
const FIRST_DAY: i64 = -719_162;
const LAST_DAY: i64 = 2_932_896;
const FIRST_MICROS: i64 = FIRST_DAY * MICROS_PER_DAY;
const LAST_MICROS: i64 = (LAST_DAY + 1) * MICROS_PER_DAY - 1;
/// Time zones and the Julian calendar move the usual placeholders into the years 0 and 10000.
const MARGIN_DAYS: i64 = 366;
/// PostgreSQL's infinite timestamps and dates, as Debezium writes them.
const INFINITY: i64 = 9_223_372_036_825_200_000;
const NEGATIVE_INFINITY: i64 = -9_223_372_036_832_400_000;
const INFINITY_DAY: i32 = -2_147_472_692;
const INFINITY_DAY_OF_DEBEZIUM_3: i32 = 2_146_033_979;
const NEGATIVE_INFINITY_DAY: i32 = -2_147_472_691;

/// The number in a time variant is the count of fractional digits of a second in an integer input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Logical {
    /// Becomes days since 1970.
    Date,
    /// Becomes microseconds since midnight.
    Time(u8),
    /// Becomes microseconds since 1970 in UTC.
    Timestamp(u8),
    /// Becomes microseconds since 1970, without a time zone.
    LocalTimestamp(u8),
    Decimal {
        precision: u32,
        scale: u32,
    },
    /// A decimal that no decimal column can hold. Becomes a string.
    DecimalText {
        scale: i32,
    },
    /// Avro's `big-decimal`. Becomes a string.
    BigDecimal,
}

impl Logical {
    pub(crate) fn decimal(precision: Option<i32>, scale: i32) -> Self {
        match (
            precision.map_or(Ok(MAX_PRECISION), u32::try_from),
            u32::try_from(scale),
        ) {
            (Ok(precision @ 1..=MAX_PRECISION), Ok(scale)) if scale <= precision => {
                Self::Decimal { precision, scale }
            }
            _ => Self::DecimalText { scale },
        }
    }

    /// The logical type of a Connect schema with this name and underlying type.
    pub(crate) fn of_connect(
        name: &str,
        base: &Kind,
        parameter: &dyn Fn(&str) -> Option<i32>,
    ) -> Option<Self> {
        let is_integer = matches!(base, Kind::Int | Kind::Long);
        if let Some(name) = name.strip_prefix("org.apache.kafka.connect.data.") {
            return Some(match (name, base) {
                ("Date", _) if is_integer => Self::Date,
                ("Time", _) if is_integer => Self::Time(3),
                ("Timestamp", _) if is_integer => Self::Timestamp(3),
                ("Decimal", Kind::Binary | Kind::Double) => {
                    Self::decimal(parameter("connect.decimal.precision"), parameter("scale")?)
                }
                _ => return None,
            });
        }
        Some(match (name.strip_prefix("io.debezium.")?, base) {
            ("data.VariableScaleDecimal", Kind::Struct(_)) => Self::DecimalText { scale: 0 },
            ("time.ZonedTimestamp", Kind::String) => Self::Timestamp(6),
            ("time.IsoTimestamp", Kind::String) => Self::LocalTimestamp(6),
            ("time.IsoDate", Kind::String) => Self::Date,
            _ if !is_integer => return None,
            ("time.Date", _) => Self::Date,
            ("time.Time", _) => Self::Time(3),
            ("time.MicroTime", _) => Self::Time(6),
            ("time.NanoTime", _) => Self::Time(9),
            ("time.Timestamp", _) => Self::LocalTimestamp(3),
            ("time.MicroTimestamp", _) => Self::LocalTimestamp(6),
            ("time.NanoTimestamp", _) => Self::LocalTimestamp(9),
            _ => return None,
        })
    }

    /// Converts a decoded value that is not null.
    pub fn convert(
        self,
        value: &Value<'_>,
        budget: &mut Budget,
    ) -> Result<Value<'static>, Mismatch> {
        const INVALID_DECIMAL: &str = "the decimal is invalid or too long";
        Ok(match self {
            Self::Date => {
                to_date(value).ok_or("the date is invalid or outside the years 1 to 9999")?
            }
            Self::Timestamp(digits) | Self::LocalTimestamp(digits) => Value::Long(
                to_timestamp(value, digits)
                    .ok_or("the timestamp is invalid or outside the years 1 to 9999")?,
            ),
            Self::Time(digits) => {
                Value::Long(to_micros(value, digits).ok_or("the time is invalid or out of range")?)
            }
            Self::Decimal { precision, scale } => Value::Decimal(
                to_unscaled(value, scale.cast_signed())
                    .filter(|unscaled| unscaled.unsigned_abs() < 10_u128.saturating_pow(precision))
                    .ok_or_else(|| {
                        format!("the value does not fit in decimal({precision}, {scale})")
                    })?,
            ),
            Self::DecimalText { scale } => budget.text(
                decimal_parts(value, scale)
                    .and_then(decimal_text)
                    .ok_or(INVALID_DECIMAL)?,
            )?,
            Self::BigDecimal => budget.text(
                big_decimal_parts(value)
                    .and_then(decimal_text)
                    .ok_or(INVALID_DECIMAL)?,
            )?,
        })
    }
}

fn to_date(value: &Value<'_>) -> Option<Value<'static>> {
    let days = match value {
        Value::Int(days) => i64::from(*days),
        Value::Long(days) => *days,
        Value::Bytes(text) => {
            parse_micros(text.strip_suffix(b"Z").unwrap_or(text))?.div_euclid(MICROS_PER_DAY)
        }
        // `google.type.Date`
        Value::Struct(fields) => match fields[..] {
            [Value::Int(0), Value::Int(0), Value::Int(0), ..] => return Some(Value::Null),
            [Value::Int(year), Value::Int(month), Value::Int(day), ..] => {
                let date = Date::new(
                    year.try_into().ok()?,
                    month.try_into().ok()?,
                    day.try_into().ok()?,
                );
                date.ok()?.duration_since(EPOCH.date()).as_hours() / 24
            }
            _ => return None,
        },
        _ => return None,
    };
    let days = match i32::try_from(days).ok()? {
        INFINITY_DAY | INFINITY_DAY_OF_DEBEZIUM_3 | i32::MAX => LAST_DAY,
        NEGATIVE_INFINITY_DAY | i32::MIN => FIRST_DAY,
        _ => is_near_range(days).then_some(days.clamp(FIRST_DAY, LAST_DAY))?,
    };
    days.try_into().ok().map(Value::Int)
}

fn is_near_range(day: i64) -> bool {
    (FIRST_DAY - MARGIN_DAYS..=LAST_DAY + MARGIN_DAYS).contains(&day)
}

/// Only placeholders are clamped. Other distant values usually have the wrong unit, and clamping would lose them silently.
fn to_timestamp(value: &Value<'_>, digits: u8) -> Option<i64> {
    let micros = match (value, digits) {
        (Value::Long(INFINITY), _) | (Value::Long(i64::MAX), 3) => INFINITY,
        (Value::Long(NEGATIVE_INFINITY), _) | (Value::Long(i64::MIN), 3) => NEGATIVE_INFINITY,
        _ => to_micros(value, digits)?,
    };
    let is_infinite = micros.saturating_abs() >= INFINITY;
    (is_infinite || is_near_range(micros.div_euclid(MICROS_PER_DAY)))
        .then_some(micros.clamp(FIRST_MICROS, LAST_MICROS))
}

fn to_micros(value: &Value<'_>, digits: u8) -> Option<i64> {
    let scale = |number: i64| match digits {
        3 => number.checked_mul(1000),
        9 => Some(number.div_euclid(1000)),
        _ => Some(number),
    };
    match value {
        Value::Int(number) => scale((*number).into()),
        Value::Long(number) => scale(*number),
        Value::Bytes(text) => parse_micros(text),
        // `google.protobuf.Timestamp` and `google.type.TimeOfDay`
        Value::Struct(fields) => {
            let (seconds, nanos) = match fields[..] {
                [Value::Long(seconds), Value::Int(nanos), ..] => (seconds, nanos),
                [
                    Value::Int(hours),
                    Value::Int(minutes),
                    Value::Int(seconds),
                    Value::Int(nanos),
                    ..,
                ] => (
                    i64::from(hours) * 3600 + i64::from(minutes) * 60 + i64::from(seconds),
                    nanos,
                ),
                _ => return None,
            };
            seconds
                .checked_mul(1_000_000)?
                .checked_add(nanos.div_euclid(1000).into())
        }
        _ => None,
    }
}

/// Avoids `jiff::Timestamp`, whose range excludes the common placeholder 9999-12-31.
fn parse_micros(text: &[u8]) -> Option<i64> {
    // PostgreSQL's special values, as Debezium writes them.
    let text: &[u8] = match text {
        b"infinity" => b"9999-12-31T23:59:59.999999",
        b"-infinity" => b"0001-01-01",
        other => other,
    };
    let shortened = without_excess_digits(text);
    let pieces = Pieces::parse(shortened.as_deref().unwrap_or(text)).ok()?;
    let local = pieces
        .date()
        .to_datetime(pieces.time().unwrap_or(Time::midnight()));
    let offset_seconds = pieces
        .to_numeric_offset()
        .map_or(0, |offset| offset.seconds());
    let micros = local.duration_since(EPOCH).as_nanos().div_euclid(1000);
    (micros - i128::from(offset_seconds) * 1_000_000)
        .try_into()
        .ok()
}

/// RFC 3339 allows any number of fractional digits, but the parser only nine. `None` if the text has no more.
fn without_excess_digits(text: &[u8]) -> Option<Vec<u8>> {
    let start = text.iter().position(|byte| *byte == b'.')? + 1;
    let digits = text
        .iter()
        .skip(start)
        .take_while(|byte| byte.is_ascii_digit())
        .count();
    let parts = [text.get(..start + 9)?, text.get(start + digits..)?];
    (digits > 9).then(|| parts.concat())
}

/// The two's complement bytes and the scale. Debezium's and Confluent's structs carry their own scale.
fn decimal_parts<'a>(value: &'a Value<'_>, scale: i32) -> Option<(&'a [u8], i32)> {
    match value {
        Value::Bytes(bytes) => Some((bytes, scale)),
        Value::Struct(fields) => match fields.as_slice() {
            [Value::Int(scale), Value::Bytes(bytes), ..]
            | [Value::Bytes(bytes), _, Value::Int(scale), ..] => Some((bytes, *scale)),
            _ => None,
        },
        _ => None,
    }
}

fn big_decimal_parts<'a>(value: &'a Value<'_>) -> Option<(&'a [u8], i32)> {
    let mut data = Reader(decimal_parts(value, 0)?.0);
    Some((data.bytes().ok()?, data.long().ok()?.try_into().ok()?))
}

/// Fails instead of rounding.
fn to_unscaled(value: &Value<'_>, scale: i32) -> Option<i128> {
    if let Value::Decimal(unscaled) = value {
        return Some(*unscaled);
    }
    let (bytes, written_scale) = decimal_parts(value, scale)?;
    let sign = -i128::from(bytes.first().is_some_and(|first| *first >= 0x80));
    let unscaled = bytes.iter().try_fold(sign, |high, byte| {
        Some(high.checked_mul(256)? | i128::from(*byte))
    })?;
    let factor = 10_i128.checked_pow(scale.abs_diff(written_scale))?;
    if scale >= written_scale {
        unscaled.checked_mul(factor)
    } else {
        (unscaled % factor == 0).then(|| unscaled / factor)
    }
}

fn decimal_text((bytes, scale): (&[u8], i32)) -> Option<String> {
    (bytes.len() <= MAX_DECIMAL_BYTES).then(|| Decimal::from_bytes(bytes, scale).to_text())
}
