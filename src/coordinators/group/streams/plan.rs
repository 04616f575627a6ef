//! Resolves a topology against the existing topics: the partition counts of its internal topics, and its number of tasks.
//!
//! A repartition topic gets its count from upstream (`repartition.rs`), unless the application sets a count or co-partitions it
//! with another topic. A changelog topic gets one partition per task. Existing topics are never changed: if they do not match, the group
//! reports a status and has no tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::command::{Status, StatusCode};
use super::repartition::{self, PartitionCounts};
use super::task::{MAX_TASKS, Task};
use super::topology::{InternalTopic, Subtopology, Topology, invalid};
use crate::consumer::Refusal;
use dohle_base::cold::CollectMap;
use dohle_controller::image::MetadataImage;

/// The maximum number of topic names in a status.
const NAMED: usize = 3;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Plan {
    /// The hash of the topic metadata from which the plan was derived.
    pub metadata_hash: i64,
    /// Why there are no tasks yet.
    pub obstacle: Option<Status>,
    /// The task count of each subtopology; empty while there is an obstacle.
    pub tasks: BTreeMap<Arc<str>, i32>,
    /// The partition counts of the internal topics.
    pub partitions: BTreeMap<Arc<str>, i32>,
    /// The internal topics to create, with their partition counts.
    pub missing: Vec<InternalTopic>,
}

enum Fault {
    /// Creating or changing topics can resolve this fault.
    Topics(Status),
    Topology(Refusal),
}

fn badly_partitioned(detail: String) -> Fault {
    Fault::Topics(Status::new(
        StatusCode::IncorrectlyPartitionedTopics,
        detail,
    ))
}

impl Plan {
    pub fn new(
        topology: &Topology,
        image: &MetadataImage,
        metadata_hash: i64,
    ) -> Result<Self, Refusal> {
        let mut planner = Planner {
            topology,
            image,
            decided: BTreeMap::new(),
        };
        let plan = match planner.plan() {
            Ok(plan) => plan,
            Err(Fault::Topology(refusal)) => return Err(refusal),
            Err(Fault::Topics(status)) => Plan {
                obstacle: Some(status),
                ..Plan::default()
            },
        };
        Ok(Plan {
            metadata_hash,
            ..plan
        })
    }

    pub fn is_ready(&self) -> bool {
        self.obstacle.is_none()
    }

    /// Every task, and whether it is stateful.
    pub fn all_tasks(&self, topology: &Topology) -> BTreeMap<Task, bool> {
        let mut all = BTreeMap::new();
        for subtopology in &topology.subtopologies {
            for partition in 0..self.tasks.get(&subtopology.id).copied().unwrap_or(0) {
                let task = Task {
                    subtopology: subtopology.id.clone(),
                    partition,
                };
                all.insert(task, !subtopology.changelog_topics.is_empty());
            }
        }
        all
    }

    /// The topology with the partition counts of its internal topics filled in.
    pub fn applied_to(&self, topology: &Topology) -> Topology {
        let mut topology = topology.clone();
        for subtopology in &mut topology.subtopologies {
            let internal = subtopology.changelog_topics.iter_mut();
            for topic in internal.chain(&mut subtopology.repartition_source_topics) {
                let planned = self.partitions.get(&topic.name).copied();
                topic.partitions = planned.unwrap_or(topic.partitions);
            }
        }
        topology
    }
}

struct Planner<'a> {
    topology: &'a Topology,
    image: &'a MetadataImage,
    decided: PartitionCounts,
}

impl Planner<'_> {
    fn plan(&mut self) -> Result<Plan, Fault> {
        let all = &self.topology.subtopologies;
        let sources = all
            .iter()
            .flat_map(|subtopology| &subtopology.source_topics);
        let absent: BTreeSet<&Arc<str>> =
            sources.filter(|t| self.existing(t).is_none()).collect_set();
        if !absent.is_empty() {
            let detail = format!("Source topics {} are missing.", summary(absent.into_iter()));
            let status = Status::new(StatusCode::MissingSourceTopics, detail);
            return Err(Fault::Topics(status));
        }
        let counts = repartition::partition_counts(self.topology, |name| self.existing(name));
        self.decided = counts.map_err(Fault::Topology)?;
        let repartitioned = all
            .iter()
            .flat_map(|subtopology| &subtopology.repartition_source_topics);
        let is_fixed = repartitioned.map(|topic| (&topic.name, topic.partitions != 0));
        let is_fixed: BTreeMap<&Arc<str>, bool> = is_fixed.collect_map();
        for subtopology in all {
            let groups = subtopology.copartition_groups.iter();
            for topics in groups.filter_map(|group| subtopology.topics_of(group)) {
                self.copartition(&topics, &is_fixed)?;
            }
        }
        let tasks = self.decide_changelogs()?;
        let missing = self.missing_topics()?;
        let obstacle = (!missing.is_empty()).then(|| {
            let names = summary(missing.iter().map(|topic| &topic.name));
            let detail = format!("Internal topics are missing: {names}");
            Status::new(StatusCode::MissingInternalTopics, detail)
        });
        Ok(Plan {
            metadata_hash: 0,
            tasks: if missing.is_empty() {
                tasks
            } else {
                BTreeMap::new()
            },
            obstacle,
            partitions: std::mem::take(&mut self.decided),
            missing,
        })
    }

    fn existing(&self, topic: &str) -> Option<i32> {
        let count = self.image.topic(topic)?.partition_count();
        Some(i32::try_from(count).unwrap_or(i32::MAX))
    }

    /// The existing partition count of a topic, or else the planned one.
    fn partitions(&self, topic: &str) -> Option<i32> {
        let decided = || self.decided.get(topic).copied();
        self.existing(topic).or_else(decided)
    }

    /// Gives co-partitioned topics one count: that of the source topics, or else a fixed count, or else the largest.
    fn copartition(
        &mut self,
        topics: &BTreeSet<&Arc<str>>,
        is_fixed: &BTreeMap<&Arc<str>, bool>,
    ) -> Result<(), Fault> {
        let counts = topics.iter();
        let counts = counts.map(|topic| (*topic, self.partitions(topic).unwrap_or(0)));
        let (repartitioned, sources): (Vec<_>, Vec<_>) =
            counts.partition(|(topic, _)| is_fixed.contains_key(topic));
        let fixed = repartitioned.iter().copied();
        let fixed: Vec<_> = fixed
            .filter(|(topic, _)| is_fixed.get(topic) == Some(&true))
            .collect();
        let (leading, shown) = match sources.is_empty() {
            true => (&fixed, &repartitioned),
            false => (&sources, &sources),
        };
        let largest = repartitioned.iter().map(|(_, count)| *count).max();
        let Some(count) = leading.first().map(|(_, count)| *count).or(largest) else {
            return Ok(());
        };
        if leading
            .iter()
            .any(|(_, partition_count)| *partition_count != count)
        {
            let shown = shown
                .iter()
                .map(|(topic, partition_count)| format!("{topic}={partition_count}"));
            return Err(badly_partitioned(format!(
                "Following topics do not have the same number of partitions: [{{{}}}]",
                shown.collect::<Vec<_>>().join(", ")
            )));
        }
        if let Some((topic, its)) = fixed
            .iter()
            .find(|(_, partition_count)| *partition_count != count)
        {
            return Err(badly_partitioned(format!(
                "Number of partitions [{its}] of repartition topic [{topic}] doesn't match number of partitions [{count}] of the source topic."
            )));
        }
        for (topic, _) in repartitioned {
            self.decided.insert(topic.clone(), count);
        }
        Ok(())
    }

    /// Returns the number of tasks of each subtopology.
    fn decide_changelogs(&mut self) -> Result<BTreeMap<Arc<str>, i32>, Fault> {
        let mut tasks = BTreeMap::new();
        for subtopology in &self.topology.subtopologies {
            let Some(max) = subtopology
                .inputs()
                .filter_map(|t| self.partitions(t))
                .max()
            else {
                let reason = format!("No source topics found for subtopology {}", subtopology.id);
                return Err(Fault::Topology(invalid(reason)));
            };
            tasks.insert(subtopology.id.clone(), max);
            for topic in &subtopology.changelog_topics {
                self.decided.insert(topic.name.clone(), max);
            }
        }
        let count: u64 = tasks.values().map(|n| u64::from(n.unsigned_abs())).sum();
        if count > MAX_TASKS as u64 {
            return Err(badly_partitioned(format!(
                "The topology requires {count} tasks, which exceeds the limit of {MAX_TASKS} per application."
            )));
        }
        Ok(tasks)
    }

    fn missing_topics(&mut self) -> Result<Vec<InternalTopic>, Fault> {
        let mut missing = BTreeMap::new();
        let all = self.topology.subtopologies.iter();
        for topic in all.flat_map(Subtopology::internal_topics) {
            let name = &topic.name;
            let partitions = match topic.partitions {
                0 => self.decided.get(name).copied().unwrap_or(0),
                fixed => fixed,
            };
            match self.existing(name) {
                Some(found) if found == partitions => {}
                Some(found) => {
                    return Err(badly_partitioned(format!(
                        "Existing topic {name} has different number of partitions: expected {partitions}, found {found}"
                    )));
                }
                None => {
                    let topic = InternalTopic {
                        partitions,
                        ..topic.clone()
                    };
                    missing.insert(name, topic);
                }
            }
        }
        Ok(missing.into_values().collect())
    }
}

fn summary<'a>(topics: impl ExactSizeIterator<Item = &'a Arc<str>>) -> String {
    let more = topics.len().saturating_sub(NAMED);
    let named: Vec<&str> = topics.take(NAMED).map(|name| &**name).collect();
    match more {
        0 => named.join(", "),
        more => format!("{} and {more} additional topics", named.join(", ")),
    }
}
