//! Decides when a mirror topic can be promoted: all records are copied, no transaction is open, and writes to the source have stopped.
//!
//! It is impossible to know that no producer will write to the source again, so its end offsets must stay unchanged for a while. Later
//! writes are detected by comparing with the end offsets recorded at promotion.

use dohle_base::state_machine::Tick;

/// Longer than a producer's linger and its retries after a hiccup, and short enough to be waited for.
pub const QUIET_MS: u64 = 1_000;

/// Of one partition at the source.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SourceEnd {
    pub end: i64,
    /// Below it every transaction is decided.
    pub stable: i64,
}

/// The ends at the source, and since when they are so.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seen {
    ends: Vec<SourceEnd>,
    since: Tick,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    /// Records that are not here yet.
    Copying(i64),
    /// Records of transactions that are not decided.
    Open(i64),
    /// More is here than the source has: it has lost records.
    Ahead,
    /// Something was written a moment ago.
    Written,
    /// Where each partition ends, and for how long nothing new has come.
    Complete { ends: Vec<i64>, closed_ms: u64 },
}

/// One look at all partitions of a topic; `here` is how far each is copied and committed. The source was asked after `seen` was made.
pub fn look(seen: &mut Option<Seen>, source: &[SourceEnd], here: &[i64], now: Tick) -> Progress {
    let since = match seen {
        Some(seen) if seen.ends == source => seen.since,
        _ => {
            *seen = Some(Seen {
                ends: source.to_vec(),
                since: now,
            });
            now
        }
    };
    let missing = source.iter().zip(here);
    let missing: i64 = missing.map(|(there, here)| (there.end - here).max(0)).sum();
    if missing > 0 || source.len() != here.len() {
        return Progress::Copying(missing);
    }
    if source
        .iter()
        .zip(here)
        .any(|(there, here)| there.end < *here)
    {
        return Progress::Ahead;
    }
    let open: i64 = source.iter().map(|there| there.end - there.stable).sum();
    if open > 0 {
        return Progress::Open(open);
    }
    let closed_ms = now.0.saturating_sub(since.0);
    if closed_ms < QUIET_MS {
        return Progress::Written;
    }
    Progress::Complete {
        ends: here.to_vec(),
        closed_ms,
    }
}

/// Whether all that is missing lies behind what is decided at the source, so that it may not be given to anybody yet.
pub fn is_held_back(source: &[SourceEnd], here: &[i64]) -> bool {
    let both = || source.iter().zip(here);
    both().any(|(there, here)| there.end > *here)
        && both().all(|(there, here)| there.stable <= *here)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_source_does_not_give_yet_is_told_from_a_lag() {
        let source = [SourceEnd { end: 9, stable: 5 }];
        let found = [4, 5, 8, 9].map(|here| is_held_back(&source, &[here]));
        assert_eq!(found, [false, true, true, false]);
    }

    #[test]
    fn a_topic_is_complete_when_its_source_is_silent_and_decided() {
        let mut seen = None;
        let mut at = |ms: u64, source: &[(i64, i64)], here: &[i64]| {
            let source = source.iter().map(|(end, stable)| SourceEnd {
                end: *end,
                stable: *stable,
            });
            look(&mut seen, &source.collect::<Vec<_>>(), here, Tick(ms))
        };
        assert_eq!(at(0, &[(10, 10), (5, 5)], &[8, 5]), Progress::Copying(2));
        assert_eq!(at(500, &[(10, 10), (5, 5)], &[10, 5]), Progress::Written);
        // A last record, within a transaction.
        assert_eq!(at(900, &[(10, 10), (7, 5)], &[10, 7]), Progress::Open(2));
        assert_eq!(at(2500, &[(10, 10), (7, 5)], &[10, 7]), Progress::Open(2));
        // Its marker.
        assert_eq!(
            at(3000, &[(10, 10), (8, 8)], &[10, 7]),
            Progress::Copying(1)
        );
        assert_eq!(at(3900, &[(10, 10), (8, 8)], &[10, 8]), Progress::Written);
        let complete = Progress::Complete {
            ends: vec![10, 8],
            closed_ms: 1000,
        };
        assert_eq!(at(4000, &[(10, 10), (8, 8)], &[10, 8]), complete);
        // Its leader there has lost its end.
        for ms in [5000, 8000] {
            assert_eq!(at(ms, &[(9, 9), (8, 8)], &[10, 8]), Progress::Ahead);
        }
        // A partition that is new there is not here yet.
        assert_eq!(
            at(9000, &[(10, 10), (8, 8), (0, 0)], &[10, 8]),
            Progress::Copying(0)
        );
    }
}
