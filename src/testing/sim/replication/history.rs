//! Records what producers and consumers have observed of the partition, and checks the invariants.

use std::collections::BTreeMap;

use super::node::{CrashRemains, SimNode, SimRecord};
use super::producer::producer_of;
use crate::runner::count;
use dohle_base::types::{LeaderEpoch, TopicId};

/// A record, identified by the number in its value.
type Value = u64;

/// A topic id and an offset. A recreated topic starts over with a new id.
type TopicOffset = (TopicId, i64);

#[derive(Debug, Default)]
pub(super) struct History {
    /// Records acknowledged to a producer with `acks=all`.
    acknowledged: BTreeMap<TopicOffset, Value>,
    /// Records below any node's high watermark, or read by a consumer.
    shown: BTreeMap<TopicOffset, Value>,
    /// The offset below which each topic's records were deleted, and are no longer checked.
    deleted: BTreeMap<TopicId, i64>,
    /// The topics that have had an unclean election.
    lossy: BTreeMap<TopicId, Loss>,
}

/// An unclean election. The new leader's log may end below the offset up to which the old leader had deleted records, so new records may reuse those
/// offsets.
#[derive(Debug)]
struct Loss {
    /// Records written in this epoch or later must survive. Earlier ones may be lost.
    since: LeaderEpoch,
    /// A replica may lack records of earlier epochs below this offset.
    deleted: i64,
}

impl History {
    pub(super) fn acknowledged(&self) -> usize {
        self.acknowledged.len()
    }

    /// Records a deletion by the leader whose term began in the epoch `reign`.
    pub(super) fn delete(&mut self, topic: TopicId, reign: LeaderEpoch, before: i64) {
        let loss = self.lossy.get_mut(&topic);
        let deleted = match loss.filter(|loss| reign < loss.since) {
            // This leader does not know yet that it was replaced.
            Some(loss) => &mut loss.deleted,
            None => self.deleted.entry(topic).or_default(),
        };
        *deleted = before.max(*deleted);
    }

    /// The highest allowed log start offset of a topic.
    pub(super) fn start(&self, topic: TopicId) -> i64 {
        self.deleted.get(&topic).copied().unwrap_or(0)
    }

    /// Records an unclean election. Existing records may be lost, but later ones must survive.
    pub(super) fn lose(&mut self, topic: TopicId, since: LeaderEpoch) {
        let before = self.lossy.get(&topic).map(|loss| loss.deleted);
        let deleted = self.deleted.remove(&topic).max(before).unwrap_or(0);
        self.lossy.insert(topic, Loss { since, deleted });
        self.acknowledged.retain(|(of, _), _| *of != topic);
        self.shown.retain(|(of, _), _| *of != topic);
    }

    pub(super) fn is_lossy(&self, topic: TopicId) -> bool {
        self.lossy.contains_key(&topic)
    }

    fn stays(&self, topic: TopicId, epoch: LeaderEpoch) -> bool {
        let loss = self.lossy.get(&topic);
        loss.is_none_or(|loss| epoch >= loss.since)
    }

    /// Whether all replicas must have this record if any of them does.
    fn is_everywhere(&self, topic: TopicId, record: &SimRecord) -> bool {
        let loss = self.lossy.get(&topic);
        record.offset >= self.start(topic)
            && (self.stays(topic, record.epoch)
                || loss.is_none_or(|loss| record.offset >= loss.deleted))
    }

    /// Records an acknowledgement by the leader whose term began in the epoch `reign`.
    pub(super) fn acknowledge(
        &mut self,
        topic: TopicId,
        reign: LeaderEpoch,
        offset: i64,
        value: Value,
    ) -> Result<(), String> {
        if !self.stays(topic, reign) {
            return Ok(());
        }
        match self.acknowledged.insert((topic, offset), value) {
            Some(other) => Err(format!(
                "{value} and {other} were both acknowledged at {offset}"
            )),
            None => Ok(()),
        }
    }

    /// Records a visible record, which must be the same on every replica and never change.
    pub(super) fn shown(&mut self, topic: TopicId, record: SimRecord) -> Result<(), String> {
        let SimRecord {
            offset,
            value,
            epoch,
        } = record;
        if !self.stays(topic, epoch) {
            return Ok(());
        }
        match self.shown.insert((topic, offset), value) {
            Some(before) if before != value => {
                Err(format!("{value} is shown at {offset}, where {before} was"))
            }
            _ => Ok(()),
        }
    }

    /// Records everything below a node's high watermark as visible. The high watermark may decrease only after a loss.
    pub(super) fn show(&mut self, node: &mut SimNode) -> Result<(), String> {
        let Some(partition) = &node.partition else {
            return Ok(());
        };
        let topic = partition.topic_id;
        let high_watermark = partition.offsets().high_watermark.0;
        // A damaged replica's high watermark decreases if its log is truncated at the damaged position.
        if high_watermark < node.shown && (self.is_lossy(topic) || node.is_damaged) {
            node.shown = high_watermark;
        }
        if high_watermark == node.shown {
            return Ok(());
        }
        if high_watermark < node.shown {
            return Err(format!(
                "the high watermark of node {} went from {} back to {high_watermark}",
                node.id, node.shown
            ));
        }
        for record in node.records(node.shown, high_watermark) {
            self.shown(topic, record)
                .map_err(|error| format!("node {}: {error}", node.id))?;
        }
        node.shown = high_watermark;
        Ok(())
    }

    /// Checks that a replica which was in sync when it crashed has all committed records on disk.
    pub(super) fn judge_files(&self, node: i32, found: &CrashRemains) -> Result<(), String> {
        let records = found.records.iter();
        let has: BTreeMap<i64, Value> = records
            .map(|record| (record.offset, record.value))
            .collect();
        let start = self.start(found.topic);
        let owed = (found.topic, start)..(found.topic, found.owed.max(start));
        for ((_, offset), value) in self.shown.range(owed) {
            let there = has.get(offset);
            if there != Some(value) {
                return Err(format!(
                    "{value} was committed at {offset}, and node {node} was in sync and has {there:?} in its files"
                ));
            }
        }
        Ok(())
    }

    /// The final check after all nodes have recovered: the replicas are complete and identical.
    pub(super) fn judge(&self, topic: TopicId, replicas: &[&SimNode]) -> Result<(), String> {
        count("acknowledged", self.acknowledged.len() as u64);
        let start = self.start(topic);
        let logs: Vec<BTreeMap<i64, Value>> = replicas
            .iter()
            .map(|node| node.records(0, i64::MAX).into_iter())
            .map(|records| {
                records
                    .filter(|record| self.is_everywhere(topic, record))
                    .map(|record| (record.offset, record.value))
                    .collect()
            })
            .collect();
        for (node, log) in replicas.iter().zip(&logs) {
            let all = (topic, start)..(topic, i64::MAX);
            let seen = self.acknowledged.range(all.clone());
            for ((_, offset), value) in seen.chain(self.shown.range(all)) {
                if log.get(offset) != Some(value) {
                    return Err(format!(
                        "{value} was acknowledged or shown at {offset}, and node {} has {:?} there",
                        node.id,
                        log.get(offset)
                    ));
                }
            }
            if Some(log) != logs.first() {
                return Err(format!("the log of node {} is another one", node.id));
            }
        }
        match logs.first() {
            // After an unclean election, a producer may or may not have resent its lost records.
            Some(log) if !self.is_lossy(topic) => in_order(log),
            _ => Ok(()),
        }
    }
}

/// Checks that each idempotent producer's records appear once and in order.
fn in_order(log: &BTreeMap<i64, Value>) -> Result<(), String> {
    let mut last: BTreeMap<u64, Value> = BTreeMap::new();
    for (offset, value) in log {
        let producer = producer_of(*value);
        let before = last.insert(producer, *value);
        if producer > 0 && before.is_some_and(|before| before >= *value) {
            return Err(format!("{value} at {offset} comes after {before:?}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOPIC: TopicId = TopicId::ZERO;

    #[test]
    fn what_comes_after_an_unclean_election_is_owed_wherever_records_were_deleted_before() {
        let mut history = History::default();
        history.delete(TOPIC, LeaderEpoch(1), 100);
        history.lose(TOPIC, LeaderEpoch(2));
        // A deletion by the old leader, which has not learned of the election.
        history.delete(TOPIC, LeaderEpoch(1), 200);
        let record = SimRecord {
            offset: 5,
            value: 7,
            epoch: LeaderEpoch(2),
        };
        history.shown(TOPIC, record).unwrap();
        let judge = |history: &History, records| {
            let found = CrashRemains {
                topic: TOPIC,
                owed: 6,
                records,
            };
            history.judge_files(1, &found)
        };
        assert_eq!(judge(&history, vec![record]), Ok(()));
        assert!(judge(&history, Vec::new()).is_err());
        history.delete(TOPIC, LeaderEpoch(2), 6);
        assert_eq!(judge(&history, Vec::new()), Ok(()));
    }
}
