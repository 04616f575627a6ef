//! The command with which a leader gives up the partitions whose followers cannot connect to it.
//!
//! The leader sends the command itself. A leader that has lost the controller too may still hold its lease, so only its fencing may replace it.
//! A hand-over is a clean election, and the old leader stays in the ISR, because it may still be able to fetch.

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};

use super::Suspicion;
use crate::brokers::check_epoch;
use crate::command::{ApiError, Command};
use crate::decide::Settings;
use crate::image::MetadataImage;
use crate::partitions::partition_change::{Election, PartitionChange, Rules};
use crate::records::Record;
use dohle_base::types::{NodeId, PartitionId, TopicId, Zxid};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct HandOver {
    #[n(0)]
    pub(crate) broker: NodeId,
    #[n(1)]
    epoch: Zxid,
    /// The partitions that have records above the high watermark, and no follower in the ISR. A successor would truncate all that was written since it left.
    #[n(2)]
    kept: Vec<(TopicId, PartitionId)>,
}

impl HandOver {
    /// The command for this broker, if it would change a leader. Visits no partition unless a witness reports the broker.
    pub fn due(
        image: &MetadataImage,
        broker: NodeId,
        settings: &Settings,
        has_uncommitted: &dyn Fn(TopicId, PartitionId) -> bool,
    ) -> Option<Command> {
        image.connection_failures(broker).next()?;
        let epoch = image.broker(broker)?.epoch;
        let mut kept = Vec::new();
        for topic in image.topics() {
            let alone = topic
                .partitions()
                .filter(|(_, state)| *state.isr == [broker] && state.replicas.len() > 1);
            let keys = alone.map(|(index, _)| (topic.id, index));
            kept.extend(keys.filter(|(topic, index)| has_uncommitted(*topic, *index)));
        }
        let command = Self {
            broker,
            epoch,
            kept,
        };
        let records = command.decide(image, settings).ok()?;
        (!records.is_empty()).then_some(Command::HandOver(command))
    }

    pub(crate) fn decide(
        &self,
        image: &MetadataImage,
        settings: &Settings,
    ) -> Result<Vec<Record>, ApiError> {
        check_epoch(image, self.broker, self.epoch)?;
        let (mut records, kept) = (Vec::new(), BTreeSet::from_iter(&self.kept));
        for topic in image.topics() {
            let mut rules = None;
            for (index, state) in topic.partitions() {
                let is_reachable = |id| image.suspicion(state, id) < Suspicion::Unreachable;
                if state.leader != self.broker
                    || is_reachable(self.broker)
                    || kept.contains(&(topic.id, index))
                {
                    continue;
                }
                let rules = *rules.get_or_insert_with(|| Rules::of(image, settings, topic));
                let serves = |id| image.may_lead(state, id) && is_reachable(id);
                let mut change = PartitionChange::new(state, rules).with_preferences(image);
                change.election = Election::Online;
                if change.isr == [self.broker] {
                    // The followers have dropped out already. An eligible one can lead only if the ISR is empty.
                    change.isr.clear();
                }
                let record = change.decide(topic.id, index, &serves).filter(|record| {
                    record.leader.is_some_and(|leader| leader != NodeId::NONE)
                        && record.recovering != Some(true)
                });
                records.extend(record.map(Record::PartitionChange));
            }
        }
        Ok(records)
    }
}
