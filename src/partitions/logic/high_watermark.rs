//! The rule for the high watermark, which limits what is read and acknowledged.
//!
//! The high watermark is the smallest end offset among the in-sync replicas. With `durable.acks`, only flushed records count, so everything
//! that a consumer has read or an `acks=all` producer has had acknowledged survives the loss of every page cache.

use dohle_base::types::Offset;

/// The offsets that one in-sync replica has reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaProgress {
    pub log_end: Offset,
    /// All records below this offset are on the replica's disk.
    pub durable: Offset,
}

/// The high watermark, given the progress of the in-sync replicas, including the leader. It never decreases, even if a lagging replica joins or
/// `durable` is enabled.
pub fn advance(
    current: Offset,
    in_sync: impl IntoIterator<Item = ReplicaProgress>,
    durable: bool,
) -> Offset {
    in_sync
        .into_iter()
        .map(|replica| {
            if durable {
                replica.durable.min(replica.log_end)
            } else {
                replica.log_end
            }
        })
        .min()
        .map_or(current, |reached| reached.max(current))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(log_end: i64, durable: i64) -> ReplicaProgress {
        ReplicaProgress {
            log_end: Offset(log_end),
            durable: Offset(durable),
        }
    }

    #[test]
    fn the_slowest_in_sync_replica_decides() {
        let table = [
            // Columns: the current high watermark, the replicas, whether acks are durable, and the expected result.
            (0, vec![at(10, 0)], false, 10),
            (0, vec![at(10, 0)], true, 0),
            (0, vec![at(10, 7)], true, 7),
            (0, vec![at(10, 10), at(8, 3), at(9, 9)], false, 8),
            (0, vec![at(10, 10), at(8, 3), at(9, 9)], true, 3),
            // Neither a lagging replica that joins nor enabling durability lowers the high watermark.
            (9, vec![at(10, 10), at(5, 5)], false, 9),
            (9, vec![at(10, 2)], true, 9),
            // Without in-sync replicas, the high watermark does not move.
            (4, vec![], false, 4),
            // After a truncation, the durable offset counts only up to the log end.
            (0, vec![at(5, 9)], true, 5),
        ];
        for (current, replicas, durable, expected) in table {
            assert_eq!(
                advance(Offset(current), replicas.clone(), durable),
                Offset(expected),
                "{current} {replicas:?} {durable}"
            );
        }
    }
}
