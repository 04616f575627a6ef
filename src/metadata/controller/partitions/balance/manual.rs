//! Records which partitions a user has placed, so that uneven load does not undo the placement.
//!
//! There is one service record per topic. A partition loses its mark when the balancer reassigns it.

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Encode};

use crate::command::{Command, Reply};
use crate::decide::Decision;
use crate::image::MetadataImage;
use crate::records::Record;
use crate::records::services::ServiceRecord;
use dohle_base::types::{PartitionId, TopicId};

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct ManualPlacement {
    #[n(0)]
    pub partitions: BTreeSet<PartitionId>,
}

impl ServiceRecord for ManualPlacement {
    const NAME: &'static str = "manual.placement";
    /// The topic id.
    type Key = String;
}

impl ManualPlacement {
    pub fn of(image: &MetadataImage, topic: TopicId) -> Self {
        image
            .service_record(&topic.to_string())
            .ok()
            .flatten()
            .unwrap_or_default()
    }
}

/// The records that keep the marks consistent with a decision.
pub(crate) fn records(
    image: &MetadataImage,
    command: &Command,
    decision: &Decision,
) -> Vec<Record> {
    let mut topics: BTreeMap<TopicId, ManualPlacement> = BTreeMap::new();
    let mut mark = |topic, partition, is_manual| {
        let placed = topics
            .entry(topic)
            .or_insert_with(|| ManualPlacement::of(image, topic));
        match is_manual {
            true => placed.partitions.insert(partition),
            false => placed.partitions.remove(&partition),
        }
    };
    let mut assigned = BTreeSet::new();
    match (command, &decision.reply) {
        (Command::CreateTopics(command), Reply::CreateTopics(results)) => {
            let manual = command
                .topics
                .iter()
                .zip(results)
                .filter(|(topic, _)| !topic.assignments.is_empty());
            assigned.extend(manual.filter_map(|(_, created)| Some(created.as_ref().ok()?.id)));
        }
        (Command::CreatePartitions(command), _) => {
            let manual = command
                .topics
                .iter()
                .filter(|topic| topic.assignments.is_some());
            assigned.extend(manual.filter_map(|topic| image.topic_id(&topic.name)));
        }
        (Command::AlterReassignments(command), Reply::AlterReassignments(results)) => {
            for (requested, result) in command.partitions.iter().zip(results) {
                if let Some(topic) = image.topic_id(&requested.topic).filter(|_| result.is_ok()) {
                    // Only dohle's own reassignments are throttled in this way.
                    mark(topic, requested.partition, command.throttled != Some(true));
                }
            }
        }
        // The inner command has its records already.
        (Command::Paid(_), _) => return Vec::new(),
        _ => {}
    }
    let mut deleted = Vec::new();
    for record in &decision.records {
        match record {
            Record::Partition(new) if assigned.contains(&new.topic_id) => {
                mark(new.topic_id, new.partition, true);
            }
            Record::RemoveTopic(removed) => {
                deleted.push((removed.topic_id, ManualPlacement::default()))
            }
            _ => {}
        }
    }
    let changed = topics
        .into_iter()
        .chain(deleted)
        .filter(|(id, new)| *new != ManualPlacement::of(image, *id));
    let records = changed.map(|(id, new)| {
        ManualPlacement::to_record(
            &id.to_string(),
            (!new.partitions.is_empty()).then_some(&new),
        )
    });
    records.collect()
}
