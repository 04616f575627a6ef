//! Adds the partition directories that the metadata does not know to the metadata: logs for `dohle standalone`, and strays for `dohle log adopt`.

use std::collections::BTreeMap;

use dohle_base::config::BrokerConfig;
use dohle_base::types::{NodeId, TopicId, TopicPartition};
use dohle_controller::command::ConfigEntry;
use dohle_controller::records::{ConfigResourceType, RemoveTopicRecord};
use dohle_controller::salvage::{Draft, TopicOnDisk};
use dohle_controller::{Record, restore};
use dohle_log::{LogFolder, OpenError};

use super::history::Condition;
use super::{RecoveredNode, StandaloneError};
use crate::coordinators::internal_topics;

#[derive(Debug, thiserror::Error)]
pub enum AdoptError {
    #[error(transparent)]
    Node(#[from] StandaloneError),
    #[error("the metadata of this node is damaged or missing: run dohle standalone first")]
    Damaged,
    #[error("this node has never run: start it once, stop it, and retry")]
    Unused,
    #[error(
        "this node is not the only voter, so its metadata cannot be changed while it is stopped. Move the stray directories into the log \
         directory of a separate, single node, and adopt them there"
    )]
    OtherVoters,
    #[error(
        "--as applies to one topic, but strays of {0} topics match: select one with --topic and --topic-id"
    )]
    Ambiguous(usize),
}

/// Which strays to adopt.
#[derive(Debug, Default)]
pub struct Selection {
    pub topic: Option<String>,
    pub topic_id: Option<TopicId>,
    pub new_name: Option<String>,
}

/// The strays that can be adopted, and the metadata for them.
#[derive(Debug)]
pub struct Adoption {
    /// One line for each topic.
    pub report: Vec<String>,
    draft: Draft,
    renames: Vec<(LogFolder, TopicPartition, TopicId)>,
}

impl Adoption {
    pub fn is_empty(&self) -> bool {
        self.renames.is_empty()
    }
}

/// The directories of each topic, largest topic first. Of several directories of one partition, only the largest is included.
fn by_topic<'a>(folders: impl Iterator<Item = &'a LogFolder>) -> Vec<Vec<&'a LogFolder>> {
    let mut topics: BTreeMap<_, BTreeMap<_, &LogFolder>> = BTreeMap::new();
    for folder in folders {
        let partitions = topics
            .entry((&folder.name.topic, folder.topic_id))
            .or_default();
        let largest = partitions.entry(folder.name.partition).or_insert(folder);
        if folder.bytes > largest.bytes {
            *largest = folder;
        }
    }
    let mut topics: Vec<Vec<_>> = topics
        .into_values()
        .map(|partitions| partitions.into_values().collect())
        .collect();
    topics.sort_by_key(|folders| {
        std::cmp::Reverse(folders.iter().map(|folder| folder.bytes).sum::<u64>())
    });
    topics
}

/// The original options are unknown, so the topic gets those that delete nothing more.
fn on_disk(
    (name, id): (&str, TopicId),
    folders: &[&LogFolder],
    is_compacted: bool,
    config: &BrokerConfig,
) -> TopicOnDisk {
    let epochs: BTreeMap<_, _> = folders
        .iter()
        .map(|one| (one.name.partition, one.last_epoch))
        .collect();
    let mut partitions = epochs
        .keys()
        .last()
        .map_or(0, |last| last.0.saturating_add(1));
    let policy = if is_compacted { "compact" } else { "delete" };
    let options = [
        ("cleanup.policy", policy),
        ("retention.ms", "-1"),
        ("retention.bytes", "-1"),
    ];
    let mut configs = Vec::from(options.map(|(name, value)| ConfigEntry {
        name: name.into(),
        value: Some(value.into()),
    }));
    if let Some(internal) = dohle_base::internal_topics::find(name) {
        let internal = internal_topics::creatable(internal, config, 1);
        // The partition count decides which partition has a group's state, and missing directories must not lower it.
        if usize::try_from(partitions) != Ok(epochs.len()) || folders.iter().any(|one| one.is_stray)
        {
            partitions = partitions.max(internal.num_partitions);
        }
        configs = internal.configs;
    }
    TopicOnDisk {
        name: name.to_owned(),
        id,
        epochs,
        partitions,
        configs,
    }
}

/// Adopts `topic`, and describes the change if there is a visible one.
fn adopt(draft: &mut Draft, node: NodeId, topic: &TopicOnDisk) -> Option<String> {
    let before = draft
        .image
        .topic_by_id(topic.id)
        .map(|known| known.partition_count());
    draft.adopt(node, topic);
    let (name, count) = (
        &topic.name,
        draft.image.topic_by_id(topic.id)?.partition_count(),
    );
    let added = count
        .checked_sub(before.unwrap_or(0))
        .filter(|added| *added > 0)?;
    let found = topic
        .epochs
        .keys()
        .filter(|index| usize::try_from(index.0).ok() >= before)
        .count();
    let mut line =
        format!("topic {name}: {found} of {count} partitions are adopted from their directories");
    if found < added {
        line += &format!("; {} have no directory and start empty", added - found);
    }
    if before.is_none() {
        let configs = draft.image.configs(ConfigResourceType::Topic, name);
        let shown = ["cleanup.policy", "retention.ms"].into_iter();
        line.extend(shown.filter_map(|key| Some(format!("; {key}={}", configs.get(key)?))));
    }
    Some(line)
}

impl RecoveredNode {
    /// Adopts the logs that are not strays. Returns one line for each topic that is affected.
    pub(super) fn adopt_logs(&self, draft: &mut Draft) -> Vec<String> {
        let logs = || {
            self.folders
                .iter()
                .filter(|one| !one.is_stray && !one.topic_id.is_zero())
        };
        let mut report = Vec::new();
        for folders in by_topic(logs()) {
            let Some(first) = folders
                .first()
                .filter(|first| !draft.was_deleted(first.topic_id))
            else {
                continue;
            };
            let is_compacted = folders.iter().any(|folder| folder.was_compacted);
            let topic = on_disk(
                (&first.name.topic, first.topic_id),
                &folders,
                is_compacted,
                &self.config,
            );
            // The topic was deleted and created again in the lost part of the history.
            if let Some(topic_id) = draft
                .image
                .topic_id(&topic.name)
                .filter(|id| *id != topic.id)
                && self.history.has_loss()
                && !draft.has_tier(topic_id)
                && logs().all(|folder| folder.topic_id != topic_id)
            {
                draft.add([Record::RemoveTopic(RemoveTopicRecord { topic_id })]);
            }
            report.extend(match draft.obstacle(&topic) {
                Some(why) => Some(format!(
                    "topic {}: its directories become strays, because {why}",
                    topic.name
                )),
                None => adopt(draft, self.node, &topic),
            });
        }
        report.sort();
        report
    }

    /// Decides which strays become topics. Nothing is changed.
    #[doc(hidden)]
    pub fn plan_adoption(&self, selection: &Selection) -> Result<Adoption, AdoptError> {
        match &self.history.voters {
            _ if self.history.condition != Condition::Intact => return Err(AdoptError::Damaged),
            Some(voters) if !voters.nodes().eq([self.node]) => return Err(AdoptError::OtherVoters),
            _ if self.history.draft.image.broker(self.node).is_none() => {
                return Err(AdoptError::Unused);
            }
            _ => {}
        }
        let mut adoption = Adoption {
            report: Vec::new(),
            draft: self.history.draft.clone(),
            renames: Vec::new(),
        };
        let image = &self.history.draft.image;
        // The next start would rename the others to strays.
        let is_in_use = |one: &LogFolder| {
            let TopicPartition { topic, partition } = &one.name;
            !one.is_stray
                && image.topic_id(topic) == Some(one.topic_id)
                && image.partition(topic, *partition).is_some()
        };
        let topics = by_topic(self.folders.iter().filter(|one| {
            !is_in_use(one)
                && selection.topic.iter().all(|name| **name == *one.name.topic)
                && selection.topic_id.iter().all(|id| *id == one.topic_id)
        }));
        if selection.new_name.is_some() && topics.len() > 1 {
            return Err(AdoptError::Ambiguous(topics.len()));
        }
        for folders in topics {
            self.plan_topic(&folders, selection.new_name.as_deref(), &mut adoption)
                .map_err(StandaloneError::from)?;
        }
        Ok(adoption)
    }

    fn plan_topic(
        &self,
        folders: &[&LogFolder],
        new_name: Option<&str>,
        adoption: &mut Adoption,
    ) -> Result<(), OpenError> {
        let (Some(first), draft) = (folders.first(), &mut adoption.draft) else {
            return Ok(());
        };
        let (old_name, old_id) = (&*first.name.topic, first.topic_id);
        let name = new_name.unwrap_or(old_name);
        let is_known = draft.image.topic_by_id(old_id).is_some();
        // Committed offsets refer to the id, so it is kept if possible. The tier of a deleted topic is being purged.
        let id = match old_id.is_zero() || name != old_name || !is_known && draft.has_tier(old_id) {
            // Kafka's tools would take an id that starts with a dash for a flag.
            true => TopicId(uuid::Uuid::from_u128(rand::random::<u128>() >> 1)),
            false => old_id,
        };
        let mut is_compacted = false;
        for folder in folders {
            let store = self.logs.store_of(&folder.path);
            let has_gaps = || store.and_then(|store| store.has_offset_gaps(folder));
            is_compacted = is_compacted
                || folder.was_compacted
                || has_gaps().map_err(OpenError::at(&folder.path))?;
        }
        let topic = on_disk((name, id), folders, is_compacted, &self.config);
        let target = |folder: &LogFolder| TopicPartition::new(name, folder.name.partition.0);
        let taken = folders.iter().find(|folder| {
            let target = target(folder);
            let is_other_log = |other: &LogFolder| {
                !other.is_stray && other.name == target && other.path != folder.path
            };
            draft.image.partition(name, target.partition).is_some()
                || self.folders.iter().any(is_other_log)
        });
        let taken = taken.map(|folder| format!("partition {} exists", target(folder)));
        if let Some(why) = draft.obstacle(&topic).or(taken) {
            adoption.report.push(format!(
                "topic {old_name}: not adopted, because {why}. Choose another name with --topic {old_name} --topic-id {old_id} --as NAME"
            ));
            return Ok(());
        }
        adoption.report.extend(adopt(draft, self.node, &topic));
        let renames = folders
            .iter()
            .map(|folder| ((*folder).clone(), target(folder), id));
        adoption.renames.extend(renames);
        Ok(())
    }

    /// Renames the directories before it changes the metadata. After a crash in between, they can be adopted again.
    #[doc(hidden)]
    pub fn adopt(self, mut adoption: Adoption) -> Result<(), StandaloneError> {
        for (folder, name, id) in &adoption.renames {
            let store = self.logs.store_of(&folder.path);
            let renamed = store.and_then(|store| store.reinstate(folder, name, *id));
            renamed.map_err(OpenError::at(&folder.path))?;
        }
        adoption.draft.add([restore::hold_retention()]);
        self.commit(adoption.draft, Vec::new())
    }
}
