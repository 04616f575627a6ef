//! Partition transforms. Readers apply the same functions to their filters, so any difference hides rows.

use std::fmt;

use serde::{Deserialize, Serialize, Serializer};

use crate::{Datum, Type, Value};

const HOUR_MICROS: i64 = 3_600_000_000;

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "String")]
pub enum Transform {
    Identity,
    Year,
    Month,
    Day,
    Hour,
    Bucket(u32),
    Truncate(u32),
    Void,
    Unknown(String),
}

impl Transform {
    /// `None` if the transform does not apply to `source`.
    pub(crate) fn result_type(&self, source: &Type) -> Option<Type> {
        match (self, source) {
            _ if !source.is_primitive() => None,
            (Self::Bucket(n) | Self::Truncate(n), _) if *n == 0 || i32::try_from(*n).is_err() => {
                None
            }
            (Self::Bucket(_), Type::Boolean | Type::Float | Type::Double) => None,
            (Self::Identity | Self::Void, _)
            | (
                Self::Truncate(_),
                Type::Int | Type::Long | Type::Decimal { .. } | Type::String | Type::Binary,
            ) => Some(source.clone()),
            // The specification has `int`. Java and pyiceberg write `date`, which has the same encoding.
            (Self::Day, Type::Date | Type::Timestamp | Type::Timestamptz) => Some(Type::Date),
            (Self::Bucket(_), _)
            | (Self::Year | Self::Month, Type::Date)
            | (Self::Year | Self::Month | Self::Hour, Type::Timestamp | Type::Timestamptz) => {
                Some(Type::Int)
            }
            _ => None,
        }
    }

    pub(crate) fn is_temporal(&self) -> bool {
        matches!(self, Self::Year | Self::Month | Self::Day | Self::Hour)
    }

    /// Requires a `result_type` for `source`. Overflows wrap, as in Java.
    pub(crate) fn apply(&self, source: &Type, value: &Value<'_>) -> Option<Datum> {
        let number = match (self, value) {
            (Self::Identity, _) => return Datum::of(value),
            (Self::Truncate(width), _) => return truncate(*width, source, value),
            (Self::Bucket(count), _) => i64::from((hash(value)? & 0x7fff_ffff) % count),
            (Self::Year, _) => epoch_month(epoch_day(value)?).div_euclid(12),
            (Self::Month, _) => epoch_month(epoch_day(value)?),
            (Self::Day, _) => epoch_day(value)?,
            (Self::Hour, Value::Long(micros)) => micros.div_euclid(HOUR_MICROS),
            (Self::Hour | Self::Void | Self::Unknown(_), _) => return None,
        };
        Some(Datum::Int(number as i32))
    }
}

fn hash(value: &Value<'_>) -> Option<u32> {
    let bytes: &[u8] = match value {
        Value::Int(value) => &i64::from(*value).to_le_bytes(),
        Value::Long(value) => &value.to_le_bytes(),
        Value::Decimal(value) => &Datum::Decimal(*value).to_bytes(),
        Value::Bytes(bytes) => bytes,
        _ => return None,
    };
    Some(murmur3::murmur3_32_of_slice(bytes, 0))
}

fn truncate(width: u32, source: &Type, value: &Value<'_>) -> Option<Datum> {
    let floor = |value: i128| value.wrapping_sub(value.rem_euclid(width.into()));
    Some(match value {
        Value::Int(value) => Datum::Int(floor((*value).into()) as i32),
        Value::Long(value) => Datum::Long(floor((*value).into()) as i64),
        Value::Decimal(value) => Datum::Decimal(floor(*value)),
        Value::Bytes(bytes) => {
            // A string's width counts code points, so continuation bytes do not count.
            let is_string = *source == Type::String;
            let mut starts = bytes
                .iter()
                .enumerate()
                .filter(|(_, byte)| !is_string || **byte & 0xc0 != 0x80);
            let end = starts
                .nth(width as usize)
                .map_or(bytes.len(), |(index, _)| index);
            Datum::Bytes(bytes.get(..end)?.to_vec())
        }
        _ => return None,
    })
}

fn epoch_day(value: &Value<'_>) -> Option<i64> {
    match value {
        Value::Int(days) => Some((*days).into()),
        Value::Long(micros) => Some(micros.div_euclid(24 * HOUR_MICROS)),
        _ => None,
    }
}

/// Months since January 1970. Date libraries do not cover the whole range of a timestamp.
fn epoch_month(epoch_day: i64) -> i64 {
    // Counting from 2000-03-01 puts the leap day at the end of each period.
    let day = epoch_day - 11_017;
    let mut year = 2000 + 400 * day.div_euclid(146_097);
    let mut day = day.rem_euclid(146_097);
    for (years, days, most) in [(100, 36_524, 3), (4, 1461, 24), (1, 365, 3)] {
        let periods = (day / days).min(most);
        year += periods * years;
        day -= periods * days;
    }
    // From March on, every five months have 153 days.
    (year - 1970) * 12 + 2 + (5 * day + 2) / 153
}

impl fmt::Display for Transform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Bucket(count) => return write!(f, "bucket[{count}]"),
            Self::Truncate(width) => return write!(f, "truncate[{width}]"),
            Self::Identity => "identity",
            Self::Year => "year",
            Self::Month => "month",
            Self::Day => "day",
            Self::Hour => "hour",
            Self::Void => "void",
            Self::Unknown(name) => name,
        })
    }
}

impl From<String> for Transform {
    fn from(name: String) -> Self {
        let lowercase = name.to_ascii_lowercase();
        let argument = |prefix| {
            lowercase
                .strip_prefix(prefix)?
                .strip_suffix(']')?
                .parse()
                .ok()
        };
        match lowercase.as_str() {
            "identity" => Self::Identity,
            "year" => Self::Year,
            "month" => Self::Month,
            "day" => Self::Day,
            "hour" => Self::Hour,
            "void" => Self::Void,
            _ => argument("bucket[")
                .map(Self::Bucket)
                .or(argument("truncate[").map(Self::Truncate))
                .unwrap_or(Self::Unknown(name)),
        }
    }
}

impl Serialize for Transform {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
