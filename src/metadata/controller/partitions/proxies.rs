//! The metadata from which brokers choose a client's proxy (`services/zones/README.md`).
//!
//! Invariant: a proposal that changes this metadata also starts a new leader epoch, because some clients ignore another leader within an epoch. The
//! leadership term continues. `raise_epochs` compares the images before and after every decision, so no command can omit the new epoch.

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Encode};

use super::replay_on_scratch;
use crate::image::topic_image::{PartitionState, TopicImage};
use crate::image::{BrokerRegistration, MetadataImage};
use crate::records::services::ServiceRecord;
use crate::records::{ConfigResourceType, PartitionChangeRecord, Record};
use dohle_base::cold::CollectMap;
use dohle_base::config::transport_options::{self, ADDRESS_RANGES, TRANSPORT};
use dohle_base::small_map::SmallMap;
use dohle_base::types::{NodeId, PartitionId, TopicId};

/// The static value of `zone.client.address.ranges` on the broker whose id is the key. These values differ during a rolling restart.
#[derive(Debug, Encode, Decode)]
pub struct StaticRanges(#[n(0)] pub String);

impl ServiceRecord for StaticRanges {
    const NAME: &'static str = "zone.ranges";
    type Key = String;
}

impl StaticRanges {
    /// The first record also applies to brokers that have none.
    pub fn of(image: &MetadataImage, broker: NodeId) -> String {
        let own = image.service_record::<Self>(&broker.to_string());
        let first = || Some(image.service_records::<Self>().next()?.1);
        own.ok()
            .flatten()
            .or_else(first)
            .map(|ranges| ranges.0)
            .unwrap_or_default()
    }
}

/// The value of `zone.client.address.ranges` on each broker.
pub fn address_ranges(image: &MetadataImage) -> SmallMap<NodeId, String> {
    let dynamic = |name: &str| {
        image
            .configs(ConfigResourceType::Broker, name)
            .get(ADDRESS_RANGES)
    };
    let of = |id: NodeId| match dynamic(&id.to_string()).or_else(|| dynamic("")) {
        Some(ranges) => ranges.as_str().to_owned(),
        None => StaticRanges::of(image, id),
    };
    image
        .brokers()
        .map(|broker| (broker.id, of(broker.id)))
        .collect()
}

pub fn uses_bucket(image: &MetadataImage, topic: &TopicImage) -> bool {
    transport_options::uses_bucket(image.configs(ConfigResourceType::Topic, &topic.name))
}

/// The broker and its zone, if the broker can serve the clients in that zone.
pub fn candidate(image: &MetadataImage, id: NodeId) -> Option<(&BrokerRegistration, &str)> {
    let broker = image.broker(id).filter(|broker| broker.is_active())?;
    Some((broker, broker.rack.as_deref()?))
}

/// The properties of an in-sync replica that decide which clients it serves.
#[derive(PartialEq)]
struct Candidate<'a> {
    id: NodeId,
    zone: &'a str,
    listeners: Vec<&'a str>,
    ranges: Option<&'a String>,
}

/// In order of preference. Empty if all clients see the real leader.
fn candidates<'a>(
    image: &'a MetadataImage,
    ranges: &'a SmallMap<NodeId, String>,
    topic: &TopicImage,
    state: &PartitionState,
) -> Vec<Candidate<'a>> {
    if !uses_bucket(image, topic) || state.isr.len() < 2 {
        return Vec::new();
    }
    let in_sync = state.replicas.iter().filter(|id| state.isr.contains(id));
    in_sync
        .filter_map(|id| candidate(image, *id))
        .map(|(broker, zone)| Candidate {
            id: broker.id,
            zone,
            listeners: broker
                .endpoints
                .iter()
                .map(|endpoint| endpoint.name.as_str())
                .collect(),
            ranges: ranges.get(&broker.id),
        })
        .collect()
}

/// The partitions whose candidates the records may change.
fn affected(image: &MetadataImage, records: &[Record]) -> BTreeSet<(TopicId, PartitionId)> {
    let (mut partitions, mut topics, mut changes_brokers) = (BTreeSet::new(), Vec::new(), false);
    for record in records {
        match record {
            Record::PartitionChange(change) => {
                let topic = image
                    .topic_by_id(change.topic_id)
                    .filter(|topic| uses_bucket(image, topic));
                partitions.extend(topic.map(|topic| (topic.id, change.partition)));
            }
            Record::Config(config) => match config.key.as_str() {
                TRANSPORT => topics.extend(image.topic(&config.resource_name)),
                ADDRESS_RANGES => changes_brokers = true,
                _ => {}
            },
            Record::Service(key, _) if key.name == StaticRanges::NAME => changes_brokers = true,
            Record::RegisterBroker(_) | Record::BrokerChange(_) | Record::UnregisterBroker(_) => {
                changes_brokers = true
            }
            _ => {}
        }
    }
    if changes_brokers {
        topics.extend(image.topics().filter(|topic| uses_bucket(image, topic)));
    }
    for topic in topics {
        partitions.extend(topic.partitions().map(|(index, _)| (topic.id, index)));
    }
    partitions
}

/// Adds a new leader epoch for each partition whose proxies the records would change within an epoch.
pub fn raise_epochs(before: &MetadataImage, records: &mut Vec<Record>) {
    let affected = affected(before, records);
    if affected.is_empty() {
        return;
    }
    let mut after = before.clone();
    replay_on_scratch(&mut after, records);
    let (old_ranges, new_ranges) = (address_ranges(before), address_ranges(&after));
    let changed = affected.into_iter().filter_map(|(id, index)| {
        let topic = before.topic_by_id(id)?;
        let (old, new) = (
            topic.partition(index)?,
            after.topic_by_id(id)?.partition(index)?,
        );
        let needs_epoch = old.leader_epoch == new.leader_epoch
            && new.leader != NodeId::NONE
            && candidates(before, &old_ranges, topic, old)
                != candidates(&after, &new_ranges, topic, new);
        needs_epoch.then_some(((id, index), new.leader))
    });
    let mut leaders: BTreeMap<_, _> = changed.collect_map();
    for record in records.iter_mut() {
        if let Record::PartitionChange(change) = record
            && let Some(leader) = leaders.remove(&(change.topic_id, change.partition))
        {
            change.begin_epoch(leader);
        }
    }
    for ((topic, index), leader) in leaders {
        let mut change = PartitionChangeRecord::new(topic, index);
        change.begin_epoch(leader);
        records.push(Record::PartitionChange(change));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, RegisterBroker};
    use crate::records::ConfigRecord;
    use crate::testing::{cluster_of, commit, fence, partition_of, registration, run};

    type Change = fn(&mut MetadataImage);

    fn set(image: &mut MetadataImage, resource: &str, key: &str, value: Option<&str>) {
        let mut records = vec![Record::Config(ConfigRecord {
            resource_type: match resource {
                "t" => ConfigResourceType::Topic,
                _ => ConfigResourceType::Broker,
            },
            resource_name: resource.into(),
            key: key.into(),
            value: value.map(Into::into),
        })];
        raise_epochs(image, &mut records);
        commit(image, &records);
    }

    fn publish(image: &mut MetadataImage, broker: &str, ranges: &str) {
        let command =
            image.replace_service_record(&broker.to_owned(), Some(&StaticRanges(ranges.into())));
        run(image, command);
    }

    fn register(image: &mut MetadataImage, rack: &str, listener: &str) {
        let mut broker: RegisterBroker = registration(2, Some(rack));
        broker.endpoints[0].name = listener.into();
        run(image, Command::RegisterBroker(broker));
    }

    #[test]
    fn only_a_change_of_proxies_starts_an_epoch() {
        let mut image = cluster_of(&[
            (1, Some("a")),
            (2, Some("b")),
            (3, Some("c")),
            (4, Some("c")),
        ]);
        partition_of(&mut image, &[1, 2, 3], &[1, 2, 3], 1);
        let steps: [(Change, i32); 15] = [
            (|image| set(image, "t", TRANSPORT, Some("direct")), 0),
            (|image| set(image, "t", TRANSPORT, Some("bucket")), 1),
            (|image| register(image, "b", "PLAINTEXT"), 0),
            (|image| register(image, "c", "PLAINTEXT"), 1),
            (|image| register(image, "c", "OTHER"), 1),
            (|image| publish(image, "1", "b=10.0.0.0/8"), 1),
            (|image| publish(image, "2", "b=10.0.0.0/8"), 0),
            (|image| publish(image, "3", ""), 1),
            (|image| set(image, "", ADDRESS_RANGES, Some("c=::/0")), 1),
            (|image| set(image, "4", ADDRESS_RANGES, Some("a=::/0")), 0),
            (|image| set(image, "2", ADDRESS_RANGES, Some("a=::/0")), 1),
            (|image| fence(image, 4), 0),
            (|image| fence(image, 3), 1),
            (|image| set(image, "t", TRANSPORT, None), 1),
            (|image| fence(image, 2), 0),
        ];
        let mut epoch = 0;
        for (step, (change, new_epochs)) in steps.into_iter().enumerate() {
            change(&mut image);
            epoch += new_epochs;
            let state = image.partition("t", PartitionId(0)).unwrap();
            assert_eq!(
                (state.leader.0, state.leader_epoch.0, state.reign().0),
                (1, epoch, 0),
                "step {step}"
            );
        }
    }
}
