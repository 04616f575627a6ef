//! Delays the retry of partitions whose records the source cluster has rejected on a reverse link.
//!
//! A rejection interrupts the writes of the other partitions, which then restart from their checkpoints. Retrying the rejected
//! partition at that restart would interrupt them again.

use std::collections::BTreeMap;

use tokio::time::Instant;

use dohle_base::types::TopicPartition;

/// All partitions share one retry time, so that the others get a full interval without interruptions.
#[derive(Debug, Default)]
pub(super) struct Rejections {
    reasons: BTreeMap<TopicPartition, String>,
    retry_at: Option<Instant>,
}

impl Rejections {
    pub(super) fn add(&mut self, partition: TopicPartition, reason: String, retry_at: Instant) {
        self.reasons.insert(partition, reason);
        self.retry_at = Some(retry_at);
    }

    /// `None` if the partition may be written.
    pub(super) fn reason(&self, partition: &TopicPartition) -> Option<&str> {
        self.reasons.get(partition).map(String::as_str)
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.retry_at.is_some_and(|retry_at| retry_at <= now)
    }

    /// Releases the partitions if their retry is due.
    pub(super) fn on_restart(&mut self, now: Instant) {
        if self.is_due(now) {
            *self = Self::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn rejected_partitions_stay_stopped_across_restarts_until_the_retry_time() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let [first, second] = [0, 1].map(|index: i32| TopicPartition::new("t", index));
        let mut rejections = Rejections::default();
        rejections.add(first.clone(), "too large".to_owned(), at(5));
        rejections.on_restart(at(1));
        assert_eq!(rejections.reason(&first), Some("too large"));
        assert_eq!(rejections.reason(&second), None);

        rejections.add(second.clone(), "invalid".to_owned(), at(6));
        assert!(!rejections.is_due(at(5)));
        assert!(rejections.is_due(at(6)));
        rejections.on_restart(at(6));
        assert_eq!(rejections.reason(&first), None);
        assert_eq!(rejections.reason(&second), None);
        assert!(!rejections.is_due(at(7)));
    }
}
