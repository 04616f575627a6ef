//! Leader elections requested through ElectLeaders (KIP-183, KIP-460), and the controller's automatic preferred leader elections.
//! Error codes and messages follow Kafka's `ReplicationControlManager`.

use std::collections::BTreeMap;

use crate::brokers::disk_health;
use crate::command::{ApiError, ElectLeaders, ElectedPartition, ElectionType};
use crate::decide::Settings;
use crate::image::MetadataImage;
use crate::image::topic_image::{PartitionState, TopicImage};
use crate::partitions::partition_change::{Election, PartitionChange, Rules};
use crate::partitions::quorum::MEMBERS_TO_CONFIRM;
use crate::records::{DirectoryId, PartitionChangeRecord, Record};
use dohle_base::error::ErrorCode;
use dohle_base::types::{NodeId, PartitionId, TopicId};

/// Results are in the order of the command. If the command names no partitions, they cover only the partitions that needed an election.
pub fn elect(
    image: &MetadataImage,
    command: &ElectLeaders,
    settings: &Settings,
) -> (Vec<Record>, Vec<ElectedPartition>) {
    let mut elections = Elections {
        image,
        settings,
        kind: command.kind,
        are_named: command.partitions.is_some(),
        decided: BTreeMap::new(),
    };
    let result = |topic: &str, partition, result| ElectedPartition {
        topic: topic.to_owned(),
        partition,
        result,
    };
    let results = match &command.partitions {
        Some(partitions) => {
            let each = partitions.iter().map(|(name, partition)| {
                let elected = elections.by_name(name, *partition);
                result(name, *partition, elected)
            });
            each.collect()
        }
        None => {
            let mut results = Vec::new();
            for topic in image.topics() {
                for (partition, state) in topic.partitions() {
                    let elected = elections.elect_partition(topic, partition, state);
                    if !matches!(&elected, Err(error) if error.error == ErrorCode::ElectionNotNeeded)
                    {
                        results.push(result(&topic.name, partition, elected));
                    }
                }
            }
            results
        }
    };
    let records = elections.decided.into_values();
    (records.map(Record::PartitionChange).collect(), results)
}

struct Elections<'a> {
    image: &'a MetadataImage,
    settings: &'a Settings,
    kind: ElectionType,
    /// The request names its partitions explicitly, instead of asking for all.
    are_named: bool,
    /// A partition that is named twice is elected once.
    decided: BTreeMap<(TopicId, PartitionId), PartitionChangeRecord>,
}

impl Elections<'_> {
    fn by_name(&mut self, name: &str, partition: PartitionId) -> Result<(), ApiError> {
        let unknown = |reason| ApiError::new(ErrorCode::UnknownTopicOrPartition, reason);
        let topic = self.image.topic(name);
        let topic = topic.ok_or_else(|| unknown(format!("No such topic as {name}")))?;
        let state = topic.partition(partition);
        let state =
            state.ok_or_else(|| unknown(format!("No such partition as {name}-{partition}")))?;
        self.elect_partition(topic, partition, state)
    }

    fn elect_partition(
        &mut self,
        topic: &TopicImage,
        partition: PartitionId,
        state: &PartitionState,
    ) -> Result<(), ApiError> {
        // Every new leader is briefly unconfirmed, so a request for all partitions must not force it.
        let is_forced = self.are_named && state.is_unconfirmed();
        let (election, is_led, code, reason) = match self.kind {
            ElectionType::Preferred => (
                Election::Preferred,
                state.is_preferred_leader(),
                ErrorCode::PreferredLeaderNotAvailable,
                "The preferred leader was not available.",
            ),
            ElectionType::Unclean => (
                if is_forced {
                    Election::Forced
                } else {
                    Election::Unclean
                },
                state.leader != NodeId::NONE && !is_forced,
                ErrorCode::EligibleLeadersNotAvailable,
                "Eligible topic partition leaders are not available.",
            ),
        };
        if is_led {
            return Err(not_needed());
        }
        let rules = Rules::of(self.image, self.settings, topic);
        let mut change = PartitionChange::new(state, rules).with_preferences(self.image);
        change.election = election;
        if election == Election::Preferred {
            change.overrule_objections();
        }
        let mut record = change.decide(topic.id, partition, &|node| {
            self.image.may_lead(state, node)
        });
        if record.is_none() && self.are_named && self.kind == ElectionType::Unclean {
            record = restart_empty(self.image, topic, partition, state, rules);
        }
        let record = record.ok_or_else(|| ApiError::new(code, reason))?;
        self.decided.insert((topic.id, partition), record);
        Ok(())
    }
}

fn not_needed() -> ApiError {
    let reason = "Leader election not needed for topic partition.";
    ApiError::new(ErrorCode::ElectionNotNeeded, reason)
}

/// Elects the first ISR or ELR member, or else the last leader, if all brokers are active but none still has the log's directory.
///
/// The elected broker starts an empty log. If one of its directories is offline, it reports the log as lost instead.
fn restart_empty(
    image: &MetadataImage,
    topic: &TopicImage,
    partition: PartitionId,
    state: &PartitionState,
    rules: Rules,
) -> Option<PartitionChangeRecord> {
    if !state.replicas.iter().all(|node| image.is_active(*node)) {
        // An inactive broker may still have records.
        return None;
    }
    let eligible = state.quorum_set().unwrap_or(state.elr());
    let complete = state.isr.iter().chain(eligible.iter());
    let first = *complete.chain(state.last_known_elr().iter()).next()?;
    let mut change = PartitionChange::new(state, rules);
    change.election = Election::Unclean;
    change.isr.clear();
    change.emptied = Some(first);
    let mut record = change.decide(topic.id, partition, &|node| node == first)?;
    let replicas = state.replicas.iter();
    let directories = replicas.map(|node| match *node == first {
        true => DirectoryId::UNASSIGNED,
        false => state.directory(*node),
    });
    record.directories = Some(directories.collect());
    Some(record)
}

/// The partitions that have no leader because every replica with all records has lost its log, or runs without its directory.
///
/// A partition is omitted while its only replicas with any records are unavailable, because one of them would be a better leader than an empty replica.
pub fn without_candidates(image: &MetadataImage) -> BTreeMap<TopicId, Vec<PartitionId>> {
    let is_stuck = |state: &PartitionState| {
        let lacks_directory =
            |node: NodeId| image.is_active(node) && !image.is_in_online_dir(state, node);
        let may_return = |node: &&NodeId| !lacks_directory(**node);
        let is_known = match state.quorum_set() {
            Some(members) => members.iter().filter(may_return).count() >= MEMBERS_TO_CONFIRM,
            None => (state.isr.iter().chain(state.elr().iter())).any(|node| may_return(&node)),
        };
        let has_records = |node: &&NodeId| !state.emptied().contains(node) && may_return(node);
        let mut with_records = state.replicas.iter().filter(has_records).peekable();
        state.leader == NodeId::NONE
            && !is_known
            && (with_records.peek().is_none()
                || with_records.any(|node| image.may_lead(state, *node)))
    };
    let mut stuck: BTreeMap<TopicId, Vec<PartitionId>> = BTreeMap::new();
    for topic in image.topics() {
        for (partition, _) in topic.partitions().filter(|(_, state)| is_stuck(state)) {
            stuck.entry(topic.id).or_default().push(partition);
        }
    }
    stuck
}

/// Elects leaders for leaderless partitions where possible, uncleanly if allowed. Then moves up to `max` other partitions back to their preferred
/// leaders. If `max` is 0, moves leaderships and ISR memberships away from impaired disks instead.
pub fn rebalance(image: &MetadataImage, settings: &Settings, max: usize) -> Vec<Record> {
    let mut records = elect_uncleanly(image, settings);
    if max == 0 {
        records.extend(disk_health::reroute(image, settings));
        return records;
    }
    let is_led =
        |state: &PartitionState| state.leader != NodeId::NONE && !state.is_preferred_leader();
    let changes = elections(image, settings, &is_led, |_| Election::Preferred);
    records.extend(changes.take(max));
    records
}

/// Applies only to leaderless partitions.
pub(crate) fn elect_uncleanly(image: &MetadataImage, settings: &Settings) -> Vec<Record> {
    let is_leaderless = |state: &PartitionState| state.leader == NodeId::NONE;
    let by_rules = |rules: Rules| match rules.unclean {
        true => Election::Unclean,
        false => Election::Online,
    };
    elections(image, settings, &is_leaderless, by_rules).collect()
}

fn elections<'a>(
    image: &'a MetadataImage,
    settings: &'a Settings,
    is_due: &'a dyn Fn(&PartitionState) -> bool,
    kind: impl Fn(Rules) -> Election + Copy + 'a,
) -> impl Iterator<Item = Record> + 'a {
    image.topics().flat_map(move |topic| {
        let mut rules = None;
        let due = topic.partitions().filter(|(_, state)| is_due(state));
        due.filter_map(move |(partition, state)| {
            let rules = *rules.get_or_insert_with(|| Rules::of(image, settings, topic));
            let mut change = PartitionChange::new(state, rules).with_preferences(image);
            change.election = kind(rules);
            let elected = change.decide(topic.id, partition, &|node| image.may_lead(state, node));
            elected.map(Record::PartitionChange)
        })
    })
}

/// Counts the partitions whose leader is not the preferred replica.
pub fn away_from_preferred(image: &MetadataImage) -> usize {
    let states = image.topics().flat_map(|topic| topic.partitions());
    let led = states.filter(|(_, state)| state.leader != NodeId::NONE);
    led.filter(|(_, state)| !state.is_preferred_leader())
        .count()
}

#[cfg(test)]
mod tests;
