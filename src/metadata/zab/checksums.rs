//! Running checksums of the history, which a learner compares with its leader's before it accepts DIFF or TRUNC.
//!
//! ZAB assumes that equal zxids mean equal histories. A node restored from an old copy breaks that assumption: it can help
//! to elect a second leader for an epoch that was already used.
//!
//! Nodes compact their logs at different points, so there is no common start for a checksum. The checksums therefore run
//! backward from the last common zxid, over 1, 2, 4, … proposals, and the learner checks those that its own log covers.

use std::collections::VecDeque;

use crate::message::Proposal;
use dohle_base::types::Zxid;

/// The maximum number of proposals in a compared range. This many digests are also kept for proposals that are no longer in memory.
const MAX_COMPARED: usize = 4096;

/// The checksum of one proposal, or of a range that starts with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Digest {
    pub zxid: Zxid,
    pub(crate) crc: u32,
}

impl Digest {
    pub fn of(proposal: &Proposal) -> Self {
        let zxid = proposal.zxid;
        let head = crc32c::crc32c(&zxid.0.to_be_bytes());
        let crc = crc32c::crc32c_append(head, &proposal.payload);
        Self { zxid, crc }
    }
}

/// The digests of the newest proposals, oldest first, without gaps.
#[derive(Debug, Default)]
#[cfg_attr(any(test, feature = "test-hooks"), derive(Clone))]
pub struct Digests(VecDeque<Digest>);

impl Digests {
    pub fn new(digests: impl Iterator<Item = Digest>) -> Self {
        Self(digests.collect())
    }

    /// `is_in_memory` returns whether a proposal is still in memory, so that a learner can get a DIFF from that zxid.
    pub fn push(&mut self, proposal: &Proposal, is_in_memory: impl Fn(Zxid) -> bool) {
        self.0.push_back(Digest::of(proposal));
        while (self.0.get(MAX_COMPARED)).is_some_and(|digest| !is_in_memory(digest.zxid)) {
            self.0.pop_front();
        }
    }

    pub fn truncate(&mut self, last: Zxid) {
        let kept = self.0.partition_point(|digest| digest.zxid <= last);
        self.0.truncate(kept);
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Checksums of the ranges of 1, 2, 4, … proposals that end at `last`.
    pub fn running(&self, last: Zxid) -> Vec<Digest> {
        let end = self.0.partition_point(|digest| digest.zxid <= last);
        let backward = self.0.range(..end).rev().take(MAX_COMPARED);
        let mut crc = 0;
        let sums = (1usize..).zip(backward).filter_map(|(length, digest)| {
            crc = crc32c::crc32c_append(crc, &digest.crc.to_be_bytes());
            let zxid = digest.zxid;
            length.is_power_of_two().then_some(Digest { zxid, crc })
        });
        sums.collect()
    }

    /// Whether a range that both histories cover has different checksums.
    pub(crate) fn differ_from(&self, last: Zxid, theirs: &[Digest]) -> bool {
        let ours = self.running(last);
        ours.iter().zip(theirs).any(|(ours, theirs)| ours != theirs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The proposal at `odd` has a different payload.
    fn digests(counters: std::ops::RangeInclusive<u32>, odd: u32) -> Digests {
        let mut digests = Digests::default();
        for counter in counters {
            let payload = if counter == odd { "odd" } else { "usual" };
            digests.push(&Proposal::data(Zxid::new(1, counter), payload), |_| false);
        }
        digests
    }

    #[test]
    fn histories_are_compared_where_they_overlap() {
        let common = Zxid::new(1, 20);
        let leaders = digests(1..=30, 0).running(common);
        // Columns: the learner's proposals, which of them differs, and whether the difference is detected.
        let table = [
            (1..=20, 0, false),
            (17..=25, 0, false),
            (17..=25, 21, false),
            (20..=20, 20, true),
            (1..=25, 5, true),
        ];
        for (counters, odd, differs) in table {
            let found = digests(counters.clone(), odd).differ_from(common, &leaders);
            assert_eq!(found, differs, "{counters:?} {odd}");
        }
    }

    #[test]
    fn digests_of_trimmed_proposals_are_bounded() {
        assert_eq!(digests(1..=5000, 0).0.len(), MAX_COMPARED);
    }
}
