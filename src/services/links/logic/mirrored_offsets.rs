//! Decides when a group's committed offset is copied from the source cluster, and when a promotion can stop waiting for it.
//!
//! A group's offset follows the source until the group is used on this cluster. Once the group is used here or the topic is promoted, the offset only
//! moves forward. If both are true, an offset is copied only when it is seen to change on the source, so a local reset is preserved. A copied offset
//! never exceeds the end of the records that both clusters have.

/// The cluster that controls a group's offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner {
    Source,
    /// The group has been used on this cluster, and is not promoted.
    Both,
    Here,
}

/// A group's offsets in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Offsets {
    /// The offset that is committed on the source now. `before` is the previously observed one, if any.
    pub source: i64,
    pub before: Option<i64>,
    pub here: Option<i64>,
    /// Both clusters have the same records up to this offset.
    pub common: i64,
}

/// The offset to commit on this cluster, if any.
pub fn take_over(offsets: Offsets, owner: Owner, is_promoted: bool) -> Option<i64> {
    let wanted = offsets.source.min(offsets.common);
    let is_ahead = offsets.here.is_none_or(|here| wanted > here);
    let has_moved = offsets.before.is_some_and(|was| was != offsets.source);
    let takes = match (owner, is_promoted) {
        (Owner::Source, false) => offsets.here != Some(wanted),
        (Owner::Source, true) | (Owner::Both, false) => is_ahead,
        (Owner::Both, true) | (Owner::Here, _) => is_ahead && has_moved,
    };
    takes.then_some(wanted)
}

/// Whether a promotion can stop waiting for a group. `before` is its source offset when the wait began. A group that is still consuming on the
/// source needs to reach only that offset.
pub fn has_arrived(offsets: Offsets, owner: Owner) -> bool {
    let now = offsets.source.min(offsets.common);
    let least = offsets.before.map_or(now, |before| before.min(now));
    match owner {
        Owner::Source => offsets.here.is_some_and(|at| (least..=now).contains(&at)),
        Owner::Both => offsets.here.is_some_and(|at| at >= least),
        Owner::Here => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offsets((source, before, here): (i64, Option<i64>, Option<i64>)) -> Offsets {
        Offsets {
            source,
            before,
            here,
            common: 90,
        }
    }

    #[test]
    fn a_group_resumes_at_its_previous_position() {
        let (no, at) = (None, Some);
        // Inputs: the source offset now and before, and the local offset. Results: for a group that is unused here, before and after the
        // topic's promotion, and then the same for a group that is used here.
        let table = [
            // This node sees the group for the first time, as after a restart.
            ((50, no, no), [at(50), at(50), at(50), no]),
            ((50, no, at(40)), [at(50), at(50), at(50), no]),
            ((50, at(40), at(40)), [at(50); 4]),
            ((50, at(50), at(50)), [no; 4]),
            // The group has consumed records that this cluster lacks, and may never get.
            ((95, at(80), at(80)), [at(90); 4]),
            ((95, at(95), at(90)), [no; 4]),
            // The records that the group had consumed have since been copied.
            ((85, at(85), at(70)), [at(85), at(85), at(85), no]),
            // The offset was reset on the source, possibly while this node was down, or the group has consumed further here.
            ((10, at(50), at(50)), [at(10), no, no, no]),
            ((10, no, at(50)), [at(10), no, no, no]),
        ];
        for (known, expected) in table {
            let cases = [
                (Owner::Source, false),
                (Owner::Source, true),
                (Owner::Both, false),
                (Owner::Both, true),
            ];
            let found = cases.map(|(owner, is)| take_over(offsets(known), owner, is));
            assert_eq!(found, expected, "{known:?}");
            assert_eq!(take_over(offsets(known), Owner::Here, false), expected[3]);
        }
    }

    #[test]
    fn a_promotion_waits_for_the_groups() {
        let (no, at) = (None, Some);
        // The results are for a group that is unused here, and for one that is used here.
        let table = [
            ((50, no, no), [false, false]),
            ((50, at(50), at(40)), [false, false]),
            ((50, at(50), at(50)), [true, true]),
            ((70, at(50), at(60)), [true, true]),
            ((95, at(95), at(90)), [true, true]),
            ((10, at(50), at(50)), [false, true]),
        ];
        for (known, expected) in table {
            let found = [Owner::Source, Owner::Both].map(|of| has_arrived(offsets(known), of));
            assert_eq!(found, expected, "{known:?}");
        }
    }
}
