//! Parses the metrics that clients push (KIP-714): OpenTelemetry `MetricsData` in Protocol Buffers encoding.
//!
//! Only gauges and sums are read, because Kafka's clients send nothing else. Other fields are skipped. Strings are not copied, and every
//! length is checked.

use std::borrow::Cow;

use super::varint;

/// The bytes are not valid Protocol Buffers, or contain a string that is not UTF-8.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the payload is not valid OpenTelemetry MetricsData")]
pub struct Malformed;

/// One value of a metric.
#[derive(Debug, Clone, PartialEq)]
pub struct Point<'a> {
    pub name: &'a str,
    /// The attributes with string or integer values.
    pub attributes: Vec<(&'a str, Cow<'a, str>)>,
    pub value: f64,
    /// The value is a monotonic sum since the client started.
    pub is_counter: bool,
}

const CUMULATIVE: u64 = 2;

#[derive(Clone, Copy)]
enum Field<'a> {
    Varint(u64),
    Fixed64([u8; 8]),
    Bytes(&'a [u8]),
    Fixed32,
}

/// Calls `each` with the number and the value of every field in a message.
fn fields<'a>(
    mut bytes: &'a [u8],
    mut each: impl FnMut(u64, Field<'a>) -> Result<(), Malformed>,
) -> Result<(), Malformed> {
    let number = |bytes: &mut &'a [u8]| {
        let (value, size) = varint::read_u64(bytes).ok_or(Malformed)?;
        bytes.split_off(..size).ok_or(Malformed)?;
        Ok(value)
    };
    while !bytes.is_empty() {
        let key = number(&mut bytes)?;
        let field = match key & 7 {
            0 => Field::Varint(number(&mut bytes)?),
            1 => {
                let eight = bytes.split_off(..8).and_then(|eight| eight.try_into().ok());
                Field::Fixed64(eight.ok_or(Malformed)?)
            }
            2 => {
                let length = usize::try_from(number(&mut bytes)?).map_err(|_| Malformed)?;
                Field::Bytes(bytes.split_off(..length).ok_or(Malformed)?)
            }
            5 => bytes
                .split_off(..4)
                .map(|_| Field::Fixed32)
                .ok_or(Malformed)?,
            _ => return Err(Malformed),
        };
        each(key >> 3, field)?;
    }
    Ok(())
}

/// Calls `each` for every nested message or string with field number `wanted`.
fn nested<'a>(
    bytes: &'a [u8],
    wanted: u64,
    mut each: impl FnMut(&'a [u8]) -> Result<(), Malformed>,
) -> Result<(), Malformed> {
    fields(bytes, |number, field| match field {
        Field::Bytes(inner) if number == wanted => each(inner),
        _ => Ok(()),
    })
}

fn text(bytes: &[u8], number: u64) -> Result<Option<&str>, Malformed> {
    let mut found = None;
    nested(bytes, number, |inner| {
        found = Some(std::str::from_utf8(inner).map_err(|_| Malformed)?);
        Ok(())
    })?;
    Ok(found)
}

/// Calls `each` for every data point, stopping at the first malformed one.
pub fn points<'a>(data: &'a [u8], each: &mut dyn FnMut(Point<'a>)) -> Result<(), Malformed> {
    nested(data, 1, |resource| {
        nested(resource, 2, |scope| {
            nested(scope, 2, |encoded| metric(encoded, each))
        })
    })
}

fn metric<'a>(bytes: &'a [u8], each: &mut dyn FnMut(Point<'a>)) -> Result<(), Malformed> {
    let name = text(bytes, 1)?.unwrap_or_default();
    fields(bytes, |number, field| {
        // A gauge, or a sum.
        let (5 | 7, Field::Bytes(series)) = (number, field) else {
            return Ok(());
        };
        let (mut is_cumulative, mut grows) = (false, false);
        fields(series, |number, field| {
            match (number, field) {
                (2, Field::Varint(temporality)) => is_cumulative = temporality == CUMULATIVE,
                (3, Field::Varint(flag)) => grows = flag != 0,
                _ => {}
            }
            Ok(())
        })?;
        nested(series, 1, |data| {
            if let Some(point) = point(data, name, is_cumulative && grows)? {
                each(point);
            }
            Ok(())
        })
    })
}

fn point<'a>(
    bytes: &'a [u8],
    name: &'a str,
    is_counter: bool,
) -> Result<Option<Point<'a>>, Malformed> {
    let (mut value, mut attributes) = (None, Vec::new());
    fields(bytes, |number, field| {
        match (number, field) {
            (4, Field::Fixed64(bits)) => value = Some(f64::from_le_bytes(bits)),
            (6, Field::Fixed64(bits)) => value = Some(i64::from_le_bytes(bits) as f64),
            (7, Field::Bytes(pair)) => {
                let key = text(pair, 1)?.unwrap_or_default();
                nested(pair, 2, |any| {
                    attributes.extend(text(any, 1)?.map(|value| (key, value.into())));
                    fields(any, |number, field| {
                        if let (3, Field::Varint(whole)) = (number, field) {
                            attributes.push((key, whole.cast_signed().to_string().into()));
                        }
                        Ok(())
                    })
                })?;
            }
            _ => {}
        }
        Ok(())
    })?;
    Ok(value.map(|value| Point {
        name,
        attributes,
        value,
        is_counter,
    }))
}

#[cfg(any(test, feature = "test-hooks"))]
pub mod testing {
    use super::{Point, varint};

    fn message(number: u8, inner: &[u8]) -> Vec<u8> {
        let mut bytes = vec![number << 3 | 2];
        varint::write_u64(&mut bytes, inner.len() as u64);
        [&bytes, inner].concat()
    }

    /// The payload in which a client pushes these points.
    pub fn pushed(all: &[Point<'_>]) -> Vec<u8> {
        let metrics = all.iter().flat_map(|sample| {
            let mut point = [&[4 << 3 | 1][..], &sample.value.to_le_bytes()].concat();
            for (key, value) in &sample.attributes {
                // librdkafka sends the id of a broker as a number.
                let value = match value.parse::<u8>() {
                    Ok(small) => message(2, &[3 << 3, small]),
                    Err(_) => message(2, &message(1, value.as_bytes())),
                };
                point.extend(message(7, &[message(1, key.as_bytes()), value].concat()));
            }
            let series = match sample.is_counter {
                true => message(7, &[&message(1, &point)[..], &[16, 2, 24, 1]].concat()),
                false => message(5, &message(1, &point)),
            };
            message(2, &[message(1, sample.name.as_bytes()), series].concat())
        });
        message(1, &message(2, &metrics.collect::<Vec<u8>>()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::testing::pushed;
    use super::*;

    fn sample() -> Vec<Point<'static>> {
        let point = |name, is_counter| Point {
            name,
            attributes: vec![("topic", "t".into()), ("node.id", "1".into())],
            value: 2.5,
            is_counter,
        };
        vec![point("rate", false), point("total", true)]
    }

    #[test]
    fn gauges_and_sums_are_read_and_what_ends_early_is_not() {
        let (bytes, mut read) = (pushed(&sample()), Vec::new());
        assert_eq!(points(&bytes, &mut |point| read.push(point)), Ok(()));
        assert_eq!(read, sample());
        for length in 1..bytes.len() {
            assert_eq!(points(&bytes[..length], &mut drop), Err(Malformed));
        }
    }

    proptest! {
        #[test]
        fn changed_bytes_give_no_more_points(at: prop::sample::Index, byte: u8) {
            let mut bytes = pushed(&sample());
            let at = at.index(bytes.len());
            bytes[at] = byte;
            let mut count = 0;
            let _ = points(&bytes, &mut |_| count += 1);
            prop_assert!(count <= 2);
        }
    }
}
