//! Records the brokers that a user has emptied with reassignments, so that only a repair moves replicas back to them.
//!
//! Internal topics are ignored, because users rarely move them. A mark ends when a broker joins, when a rebalance is requested, or when a
//! user reassigns a replica to the broker.

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};

use super::load::{state_of, target_replicas};
use crate::command::Command;
use crate::image::MetadataImage;
use crate::partitions::replay_on_scratch;
use crate::records::Record;
use crate::records::services::ServiceRecord;
use dohle_base::internal_topics;
use dohle_base::small_map::SmallMap;
use dohle_base::types::NodeId;

#[derive(Debug, Default, Encode, Decode)]
pub(crate) struct EmptiedBrokers {
    #[n(0)]
    brokers: BTreeSet<NodeId>,
}

impl ServiceRecord for EmptiedBrokers {
    const NAME: &'static str = "emptied.brokers";
    type Key = ();
}

fn marked(image: &MetadataImage) -> BTreeSet<NodeId> {
    let stored: Option<EmptiedBrokers> = image.service_record(&()).ok().flatten();
    stored.unwrap_or_default().brokers
}

/// The broker of each replica of users' topics, once the running reassignments are complete.
fn user_replicas(image: &MetadataImage) -> impl Iterator<Item = NodeId> {
    image
        .topics
        .values()
        .filter(|topic| internal_topics::find(&topic.name).is_none())
        .flat_map(|topic| topic.partitions())
        .flat_map(|(_, state)| target_replicas(state))
}

/// The marked brokers, except those to which new topics have given half as many replicas as the fullest broker has.
pub(super) fn brokers(image: &MetadataImage) -> BTreeSet<NodeId> {
    let mut brokers = marked(image);
    brokers.retain(|id| {
        image
            .broker(*id)
            .is_some_and(|broker| broker.takes_replicas())
    });
    if !brokers.is_empty() {
        let mut counts: SmallMap<NodeId, usize> = SmallMap::new();
        for id in user_replicas(image) {
            *counts.entry(id).or_default() += 1;
        }
        let most = counts.values().copied().max().unwrap_or(0);
        brokers.retain(|id| 2 * counts.get(id).copied().unwrap_or(0) < most);
    }
    brokers
}

/// The record that keeps the marks consistent with the records that were `decided` for a command.
pub(crate) fn record(
    image: &MetadataImage,
    command: &Command,
    decided: &[Record],
) -> Option<Record> {
    let brokers = match command {
        Command::AlterReassignments(command) if command.throttled != Some(true) => {
            after_reassignments(image, decided)
        }
        Command::MarkBrokers(command)
            if command.unsettled == Some(true) || command.draining == Some(false) =>
        {
            &marked(image) - &BTreeSet::from_iter(command.ids.iter().copied())
        }
        Command::RegisterBroker(command)
            if image.broker(command.id).is_none()
                && command.observes != Some(true)
                && !decided.is_empty() =>
        {
            BTreeSet::new()
        }
        _ => return None,
    };
    (brokers != marked(image)).then(|| {
        let value = (!brokers.is_empty()).then_some(EmptiedBrokers { brokers });
        EmptiedBrokers::to_record(&(), value.as_ref())
    })
}

fn after_reassignments(image: &MetadataImage, decided: &[Record]) -> BTreeSet<NodeId> {
    let mut after = image.clone();
    replay_on_scratch(&mut after, decided);
    let (mut brokers, mut sources) = (marked(image), BTreeSet::<NodeId>::new());
    for record in decided {
        if let Record::PartitionChange(change) = record
            && let Some(old) = state_of(image, (change.topic_id, change.partition))
            && let Some(new) = state_of(&after, (change.topic_id, change.partition))
        {
            let [from, to] = [old, new].map(|state| BTreeSet::from_iter(target_replicas(state)));
            brokers.retain(|id| from.contains(id) || !to.contains(id));
            // Canceling a move to a new broker does not empty that broker.
            sources.extend(
                from.difference(&to)
                    .filter(|id| !old.adding_replicas().contains(id)),
            );
        }
    }
    brokers.extend(
        sources
            .into_iter()
            .filter(|id| user_replicas(&after).all(|other| other != *id)),
    );
    brokers
}
