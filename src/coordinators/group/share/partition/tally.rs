//! Counts delivery outcomes for the metrics. An outcome is counted when it occurs, whether or not it has been stored.

use super::{AcknowledgeType, DeliveryState};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Tally {
    accepted: u64,
    released: u64,
    rejected: u64,
    /// Records whose lock expired or whose member left.
    expired: u64,
    /// Records that reached the delivery limit when they were released or expired.
    exhausted: u64,
}

impl Tally {
    /// `ack_type` is `None` if the member sent no acknowledgement.
    pub(super) fn count(
        &mut self,
        ack_type: Option<AcknowledgeType>,
        becomes: DeliveryState,
        records: i64,
    ) {
        let count = match ack_type {
            Some(AcknowledgeType::Gap | AcknowledgeType::Renew) => return,
            Some(AcknowledgeType::Accept) => &mut self.accepted,
            Some(AcknowledgeType::Reject) => &mut self.rejected,
            _ if becomes != DeliveryState::Available => &mut self.exhausted,
            Some(AcknowledgeType::Release) => &mut self.released,
            None => &mut self.expired,
        };
        *count += records.unsigned_abs();
    }

    pub fn add(&mut self, other: Self) {
        self.accepted += other.accepted;
        self.released += other.released;
        self.rejected += other.rejected;
        self.expired += other.expired;
        self.exhausted += other.exhausted;
    }

    pub fn named(&self) -> [(&'static str, u64); 5] {
        [
            ("accepted", self.accepted),
            ("released", self.released),
            ("rejected", self.rejected),
            ("expired", self.expired),
            ("exhausted", self.exhausted),
        ]
    }
}
