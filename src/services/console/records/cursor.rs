//! The cursors for paging through a topic.
//!
//! A cursor is written as `0.17-2.40`, a list of `partition.offset` pairs. The HTTP port rejects URLs above 64 KiB, and a link can contain two
//! cursors, so a cursor with many partitions is packed instead: `z`, followed by one variable-length number per partition, which is the difference
//! from the previous partition's offset.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::str::FromStr;

use dohle_base::cold::CollectMap;

/// A cursor with more partitions is packed.
const MAX_PLAIN_PARTITIONS: usize = 64;
const PACKED_PREFIX: char = 'z';
/// The digits of the packed form. Each holds five bits, least significant first. A digit from the second half of the alphabet means that another
/// digit follows.
const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// An offset for each partition. A partition that is not listed is at offset 0, so a cursor stays valid when partitions are added.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Cursor(pub(crate) BTreeMap<i32, i64>);

impl Cursor {
    pub(crate) fn offset(&self, partition: i32) -> i64 {
        self.0.get(&partition).copied().unwrap_or(0)
    }

    /// The highest partition number, or `None` if the packed form is not worthwhile. The packed form needs at least one digit for every partition up
    /// to that number.
    fn packed_until(&self) -> Option<i32> {
        let count = self.0.values().filter(|offset| **offset != 0).count();
        let last = *self.0.last_key_value()?.0;
        let is_dense = usize::try_from(last).is_ok_and(|last| last / 4 < count);
        (count > MAX_PLAIN_PARTITIONS && is_dense).then_some(last)
    }

    fn unpack(text: &str) -> Option<Self> {
        let mut offsets = BTreeMap::new();
        let (mut partition, mut offset) = (0_i32, 0_i64);
        let (mut number, mut shift) = (0_u64, 0_u32);
        for byte in text.bytes() {
            let digit = DIGITS.iter().position(|digit| *digit == byte)? as u64;
            number |= (digit % 32).checked_shl(shift)?;
            shift += 5;
            if digit < 32 {
                let distance = i64::try_from(number / 2).ok()?;
                offset = match number % 2 {
                    0 => offset.checked_add(distance)?,
                    _ => Some(offset - distance).filter(|offset| *offset >= 0)?,
                };
                offsets.insert(partition, offset);
                partition = partition.checked_add(1)?;
                (number, shift) = (0, 0);
            }
        }
        (shift == 0 && !offsets.is_empty()).then_some(Self(offsets))
    }

    fn pack(&self, last: i32, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_char(PACKED_PREFIX)?;
        let mut previous = 0_i64;
        for partition in 0..=last {
            let offset = self.offset(partition).max(0);
            let mut number = offset.abs_diff(previous) * 2 + u64::from(offset < previous);
            previous = offset;
            loop {
                let has_more = number >= 32;
                let index = usize::try_from(number % 32).unwrap_or(0) + 32 * usize::from(has_more);
                formatter.write_char(char::from(*DIGITS.get(index).ok_or(fmt::Error)?))?;
                if !has_more {
                    break;
                }
                number /= 32;
            }
        }
        Ok(())
    }
}

impl FromStr for Cursor {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let entry = |entry: &str| -> Option<(i32, i64)> {
            let (partition, offset) = entry.split_once('.')?;
            Some((partition.parse().ok()?, offset.parse().ok()?))
        };
        let cursor = match text.strip_prefix(PACKED_PREFIX) {
            Some(packed) => Self::unpack(packed),
            None => {
                let offsets: Option<Vec<(i32, i64)>> = text.split('-').map(entry).collect();
                offsets.map(|offsets| Self(offsets.into_iter().collect_map()))
            }
        };
        cursor.ok_or("expected a cursor such as 0.17-2.40")
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(last) = self.packed_until() {
            return self.pack(last, formatter);
        }
        // Always write partition 0, because an empty parameter would mean that there is no cursor.
        write!(formatter, "0.{}", self.offset(0))?;
        for (partition, offset) in &self.0 {
            if *partition != 0 && *offset != 0 {
                write!(formatter, "-{partition}.{offset}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_round_trips() {
        let cursor: Cursor = "0.0-2.40".parse().unwrap();
        assert_eq!([0, 1, 2].map(|index| cursor.offset(index)), [0, 0, 40]);
        assert_eq!(cursor.to_string(), "0.0-2.40");
        assert_eq!(Cursor::default().to_string(), "0.0");
    }

    #[test]
    fn two_cursors_of_thousands_of_partitions_fit_in_a_url() {
        let offset = |partition: i32| 900_000_000 + i64::from(partition) * 7919 % 400_000;
        let mut cursor = Cursor((0..7000).map(|index| (index, offset(index))).collect());
        cursor.0.extend([(5, 0), (6, i64::MAX), (7, 1)]);
        let text = cursor.to_string();
        assert!(text.len() < 30_000, "{} bytes", text.len());
        assert_eq!(text.parse::<Cursor>(), Ok(cursor));
    }

    #[test]
    fn a_sparse_cursor_is_not_packed() {
        let mut cursor = Cursor((0..100).map(|index| (index, 1)).collect());
        cursor.0.insert(i32::MAX, 1);
        assert!(cursor.to_string().starts_with("0.1-1.1"));
    }

    #[test]
    fn an_invalid_packed_cursor_is_rejected() {
        // Empty, truncated, below zero, outside the alphabet, and above 64 bits.
        for text in ["z", "zCg", "zD", "zC.", "z______________A"] {
            assert!(text.parse::<Cursor>().is_err(), "{text}");
        }
    }
}
