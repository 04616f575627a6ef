//! Tracks whether a replica's acknowledgements are durable, so that it still has every committed record after a crash.
//!
//! Without `durable.acks`, a replica acknowledges from memory, and only a clean shutdown guarantees a flush. The setting that counts is the one in
//! force when the replica acknowledged. Brokers may be configured differently, so each reports its setting when it registers.
//!
//! When the option is enabled, earlier records may not be on disk yet. The partition is therefore marked as volatile and gets a new leader epoch. A
//! replica fetches in that epoch only after it has seen the option and flushed its log. Once every in-sync replica has fetched in that epoch, the
//! leader notifies the controller, which clears the volatile flag.

use crate::command::RegisterBroker;
use crate::decide::Settings;
use crate::image::topic_image::{PartitionState, TopicImage};
use crate::image::{BrokerRegistration, MetadataImage};
use crate::records::{ConfigRecord, ConfigResourceType, PartitionChangeRecord, Record};
use dohle_base::types::NodeId;

const OF_TOPIC: &str = "durable.acks";
const OF_BROKER: &str = "log.durable.acks";

/// A broker's previous process, as it is known when the next one registers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct PreviousIncarnation {
    /// The incarnation flushed and closed its logs.
    pub ended_cleanly: bool,
    /// `log.durable.acks` in that process's config file. `None` if its registration lacks it, in which case the new process's value is assumed.
    pub durable_acks: Option<bool>,
    /// The next incarnation lacks one of this incarnation's log directories.
    pub lost_directory: bool,
}

impl PreviousIncarnation {
    pub fn of(past: Option<&BrokerRegistration>, next: &RegisterBroker) -> Self {
        past.map_or_else(Self::default, |past| Self {
            ended_cleanly: next.ended_cleanly == Some(past.epoch),
            durable_acks: past.durable_acks.or(next.durable_acks),
            lost_directory: past
                .directories
                .iter()
                .any(|dir| !next.directories.contains(dir)),
        })
    }

    /// Whether every record of the topic that this incarnation acknowledged is on disk. This does not cover partitions marked as volatile.
    pub fn has_acknowledged_records(
        self,
        image: &MetadataImage,
        settings: &Settings,
        topic: &TopicImage,
        broker: NodeId,
    ) -> bool {
        let by_file = self.durable_acks.unwrap_or(settings.durable_acks);
        self.ended_cleanly || is_durable(image, topic, broker, by_file)
    }
}

/// Whether a broker acknowledges a topic's records only after they are flushed.
fn is_durable(image: &MetadataImage, topic: &TopicImage, broker: NodeId, by_file: bool) -> bool {
    let of_broker = image.configs(ConfigResourceType::Broker, &broker.to_string());
    let of_all = image.configs(ConfigResourceType::Broker, "");
    let of_topic = image.configs(ConfigResourceType::Topic, &topic.name);
    let set = of_topic.get(OF_TOPIC);
    let set = set.or_else(|| of_broker.get(OF_BROKER).or_else(|| of_all.get(OF_BROKER)));
    set.map_or(by_file, |value| value.trim().eq_ignore_ascii_case("true"))
}

pub(crate) fn is_concerned(config: &ConfigRecord) -> bool {
    matches!(config.key.as_str(), OF_TOPIC | OF_BROKER)
}

/// Marks a partition as volatile if durable acknowledgements were just enabled for one of its ISR or ELR members.
pub(crate) fn on_configs(
    before: &MetadataImage,
    after: &MetadataImage,
    settings: &Settings,
) -> Vec<Record> {
    let mut records = Vec::new();
    for topic in after.topics() {
        let is_switched_on = |broker: NodeId| {
            let registered = after.broker(broker);
            let by_file = registered.and_then(|registered| registered.durable_acks);
            let by_file = by_file.unwrap_or(settings.durable_acks);
            is_durable(after, topic, broker, by_file) && !is_durable(before, topic, broker, by_file)
        };
        let switched: Vec<NodeId> = after
            .brokers()
            .map(|broker| broker.id)
            .filter(|broker| is_switched_on(*broker))
            .collect();
        if switched.is_empty() {
            continue;
        }
        for (index, state) in topic.partitions() {
            if isr_and_elr(state).any(|node| switched.contains(&node)) {
                let mut change = PartitionChangeRecord::new(topic.id, index);
                change.volatile = Some(true);
                if state.leader != NodeId::NONE {
                    change.begin_epoch(state.leader);
                }
                records.push(Record::PartitionChange(change));
            }
        }
    }
    records
}

/// The ISR and ELR members. Empty if the partition has only one replica.
fn isr_and_elr(state: &PartitionState) -> impl Iterator<Item = NodeId> {
    let have_everything = state.isr.iter().chain(state.elr().iter()).copied();
    have_everything.filter(|_| state.replicas.len() > 1)
}

#[cfg(test)]
mod tests;
