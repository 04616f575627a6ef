//! Checks the offsets at which the source cluster stored a reverse link's batches.
//!
//! A produce request cannot name an expected offset, so only the response reveals a record that another producer wrote just before it.

use std::collections::BTreeMap;

use super::reverse_link::WrittenPositions;
use dohle_base::types::TopicPartition;
use dohle_client::{Client, ClientError, FoundOffsets, Placed, When};

/// The source's end offsets, including the records that were copied back but are still pending there (`delivery.delay.ms`).
pub(super) async fn source_ends(
    source: &Client,
    leaders: &BTreeMap<TopicPartition, i32>,
    written: &WrittenPositions,
) -> Result<FoundOffsets, ClientError> {
    let mut ends = source.offsets(leaders, When::End, false).await?;
    let mut short = leaders.clone();
    short.retain(|key, _| {
        matches!((ends.get(key), written.get(key)), (Some(Ok(end)), Some(written)) if end.offset < written.there)
    });
    ends.extend(source.log_ends(&short).await?);
    Ok(ends)
}

/// The end offset of a partition's batches, which must be contiguous from `start`. Fails with the expected and the actual offset of the
/// first batch that is not.
pub(super) fn end_of(placed: &[Placed], partition: i32, start: i64) -> Result<i64, (i64, i64)> {
    let mut batches = placed.iter().filter(|at| at.partition == partition);
    batches.try_fold(start, |expected, batch| {
        // An old broker returns no offset for a duplicate.
        match batch.first_offset == expected || batch.first_offset < 0 {
            true => Ok(expected + i64::from(batch.count)),
            false => Err((expected, batch.first_offset)),
        }
    })
}

/// Explains why the source's log ends at `end` instead of at `expected`.
pub(super) fn foreign(expected: i64, end: i64) -> String {
    match end < expected {
        true => format!("the source cluster has lost the records from offset {end} onward"),
        false => format!(
            "the source cluster has records that did not come from this cluster, at or after offset {expected}"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_gap_between_batches_is_located() {
        let table = [
            ([10, 12], Ok(14)),
            ([-1, 12], Ok(14)),
            ([11, 13], Err((10, 11))),
            ([10, 15], Err((12, 15))),
            ([7, 9], Err((10, 7))),
        ];
        for (offsets, expected) in table {
            let placed = offsets.map(|first_offset| Placed {
                partition: 0,
                first_offset,
                count: 2,
            });
            assert_eq!(end_of(&placed, 0, 10), expected);
            assert_eq!(end_of(&placed, 1, 10), Ok(10));
        }
    }
}
