//! An alert that a follower sends to its leader, in a tagged field of one partition of a Fetch request. The field has one byte.

pub mod previous_release;

pub const TAG: u32 = 25_791;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FollowerAlert {
    /// The follower asks to stay outside the ISR.
    Damaged = 0,
    /// The follower was told to truncate committed records, and refuses.
    RefusesTruncation = 1,
    /// The follower has not caught up with a leader since its broker started. Sent only to an unconfirmed leader.
    Unproven = 2,
}

impl FollowerAlert {
    pub fn from_code(code: i64) -> Option<Self> {
        let mut all = [Self::Damaged, Self::RefusesTruncation, Self::Unproven].into_iter();
        all.find(|alert| *alert as i64 == code)
    }
}
