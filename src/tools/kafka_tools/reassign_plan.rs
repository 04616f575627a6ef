//! Parses the JSON files of `kafka-reassign-partitions`, and determines which replicas take part in a move and must be throttled. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use dohle_base::types::TopicPartition;
use dohle_command::admin::reassignments::Moving;
use serde::Serialize;
use serde_json::Value;

use super::{ToolExit, joined, json_file};

/// A replica. Replicas sort in the order in which Kafka's tool lists them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Replica {
    pub broker: i32,
    pub partition: TopicPartition,
}

impl fmt::Display for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.partition, self.broker)
    }
}

/// The brokers of each partition, and the log directories where specified.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub places: BTreeMap<TopicPartition, Vec<i32>>,
    pub dirs: BTreeMap<Replica, String>,
}

/// The directory name that allows any log directory.
const ANY: &str = "any";

fn list<'a>(entry: &'a Value, name: &str) -> Result<&'a [Value], ToolExit> {
    let value = json_file::field(entry, name)?;
    let wrong = || ToolExit::failed(format!("Expected JSON array, received {value}"));
    value.as_array().map(Vec::as_slice).ok_or_else(wrong)
}

fn entries(path: &str, name: &str) -> Result<Vec<Value>, ToolExit> {
    let file = json_file::read(path)?;
    let file = file.ok_or_else(|| ToolExit::failed("The input string is not a valid JSON"))?;
    json_file::check_version(&file)?;
    match file.get(name) {
        Some(_) => Ok(list(&file, name)?.to_vec()),
        None => Ok(Vec::new()),
    }
}

/// Reads the topics in `--topics-to-move-json-file`.
pub fn topics(path: &str) -> Result<Vec<String>, ToolExit> {
    let topics = entries(path, "topics")?;
    let topics = topics.iter().map(|entry| json_file::text(entry, "topic"));
    let topics: Vec<String> = topics.collect::<Result<_, _>>()?;
    let mut seen = BTreeSet::new();
    let twice: BTreeSet<&String> = topics.iter().filter(|topic| !seen.insert(*topic)).collect();
    match twice.is_empty() {
        true => Ok(topics),
        false => Err(ToolExit::failed(format!(
            "List of topics to reassign contains duplicate entries: [{}]",
            joined(twice, ", ")
        ))),
    }
}

fn duplicate_ids(ids: &[i32]) -> BTreeSet<i32> {
    let mut seen = BTreeSet::new();
    ids.iter().copied().filter(|id| !seen.insert(*id)).collect()
}

impl Plan {
    /// Reads `--reassignment-json-file`. With `is_executed`, also validates the plan.
    pub fn read(path: &str, is_executed: bool) -> Result<Self, ToolExit> {
        let mut plan = Self::default();
        let mut all = Vec::new();
        for entry in entries(path, "partitions")? {
            let partition = json_file::partition(&entry)?;
            let wrong = |value: &Value| {
                ToolExit::failed(format!("Expected `Integer` value, received {value}"))
            };
            let replicas = list(&entry, "replicas")?.iter().map(|id| {
                let id = id.as_i64().and_then(|id| i32::try_from(id).ok());
                id.ok_or_else(|| wrong(&entry))
            });
            let replicas: Vec<i32> = replicas.collect::<Result<_, _>>()?;
            if entry.get("log_dirs").is_some() {
                let dirs = list(&entry, "log_dirs")?;
                if dirs.len() != replicas.len() {
                    return Err(ToolExit::failed(format!(
                        "Size of replicas list [{}] is different from size of log dirs list [{}] for partition {partition}",
                        joined(&replicas, ", "),
                        joined(
                            dirs.iter().map(|dir| dir.as_str().unwrap_or_default()),
                            ", "
                        )
                    )));
                }
                for (broker, dir) in replicas.iter().zip(dirs) {
                    let dir = dir.as_str().unwrap_or(ANY);
                    if dir != ANY {
                        let replica = Replica {
                            broker: *broker,
                            partition: partition.clone(),
                        };
                        plan.dirs.insert(replica, dir.to_owned());
                    }
                }
            }
            all.push(partition.clone());
            plan.places.insert(partition, replicas);
        }
        if is_executed {
            plan.check(&all)?;
        }
        Ok(plan)
    }

    fn check(&self, all: &[TopicPartition]) -> Result<(), ToolExit> {
        if self.places.is_empty() {
            return Err(ToolExit::failed(
                "Partition reassignment list cannot be empty",
            ));
        }
        if self.places.values().any(Vec::is_empty) {
            return Err(ToolExit::failed("Partition replica list cannot be empty"));
        }
        let twice = json_file::duplicate_partitions(all.iter());
        if !twice.is_empty() {
            return Err(ToolExit::failed(format!(
                "Partition reassignment contains duplicate topic partitions: {}",
                twice.join(",")
            )));
        }
        let places = self.places.iter();
        let twice = places.map(|(partition, ids)| (partition, duplicate_ids(ids)));
        let twice = twice
            .filter(|(_, ids)| !ids.is_empty())
            .map(|(partition, ids)| {
                let ids = joined(ids, ",");
                format!("{partition} contains multiple entries for {ids}")
            });
        let twice = joined(twice, ". ");
        match twice.is_empty() {
            true => Ok(()),
            false => Err(ToolExit::failed(format!(
                "Partition replica lists may not contain duplicate entries: {twice}"
            ))),
        }
    }

    pub fn topics(&self) -> BTreeSet<&str> {
        self.places
            .keys()
            .map(|partition| &*partition.topic)
            .collect()
    }

    /// Formats the plan in the tool's input format.
    pub fn json(&self) -> String {
        #[derive(Serialize)]
        struct File<'a> {
            version: i32,
            partitions: Vec<Entry<'a>>,
        }
        #[derive(Serialize)]
        struct Entry<'a> {
            topic: &'a str,
            partition: i32,
            replicas: &'a [i32],
            log_dirs: Vec<&'a str>,
        }
        let entries = self.places.iter().map(|(partition, replicas)| {
            let dirs = replicas.iter().map(|broker| {
                let replica = Replica {
                    broker: *broker,
                    partition: partition.clone(),
                };
                self.dirs.get(&replica).map_or(ANY, String::as_str)
            });
            Entry {
                topic: &partition.topic,
                partition: partition.partition.0,
                replicas,
                log_dirs: dirs.collect(),
            }
        });
        let file = File {
            version: 1,
            partitions: entries.collect(),
        };
        serde_json::to_string(&file).unwrap_or_default()
    }
}

/// The source and destination replicas to throttle.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Throttles {
    /// `partition:broker` entries by topic, for `leader.replication.throttled.replicas`.
    pub leaders: BTreeMap<String, BTreeSet<String>>,
    /// The same for `follower.replication.throttled.replicas`.
    pub followers: BTreeMap<String, BTreeSet<String>>,
    pub brokers: BTreeSet<i32>,
}

impl Throttles {
    /// The throttles for the ongoing reassignments, and for the moves from `current` to `proposed`.
    pub fn of(
        moving: &[Moving],
        proposed: &BTreeMap<TopicPartition, Vec<i32>>,
        current: &BTreeMap<TopicPartition, Vec<i32>>,
    ) -> Self {
        let mut moves: BTreeMap<TopicPartition, (BTreeSet<i32>, BTreeSet<i32>)> = BTreeMap::new();
        for reassignment in moving {
            let adding: BTreeSet<i32> = reassignment.adding.iter().map(|id| id.0).collect();
            let all: BTreeSet<i32> = reassignment.replicas.iter().map(|id| id.0).collect();
            let partition =
                TopicPartition::new(reassignment.topic.as_str(), reassignment.partition);
            moves.insert(partition, (&all - &adding, adding));
        }
        for (partition, replicas) in proposed {
            // A partition that is already being reassigned keeps its existing sources.
            let of_now = || {
                current
                    .get(partition)
                    .into_iter()
                    .flatten()
                    .copied()
                    .collect()
            };
            let sources = moves
                .get(partition)
                .map_or_else(of_now, |(sources, _)| sources.clone());
            let wanted: BTreeSet<i32> = replicas.iter().copied().collect();
            let added = &wanted - &sources;
            moves.insert(partition.clone(), (sources, added));
        }
        let mut throttles = Self::default();
        for (TopicPartition { topic, partition }, (sources, added)) in moves {
            let shown = |ids: &BTreeSet<i32>| {
                let shown = ids.iter().map(|id| format!("{partition}:{id}"));
                shown.collect::<Vec<_>>()
            };
            let leaders = throttles.leaders.entry(topic.to_string()).or_default();
            leaders.extend(shown(&sources));
            let followers = throttles.followers.entry(topic.to_string()).or_default();
            followers.extend(shown(&added));
            throttles.brokers.extend(sources.union(&added));
        }
        throttles
    }
}

#[cfg(test)]
mod tests {
    use dohle_protocol::messages::BrokerId;

    use super::*;

    fn read(text: &str, is_executed: bool) -> Result<Plan, String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("plan.json");
        std::fs::write(&path, text).unwrap();
        Plan::read(path.to_str().unwrap(), is_executed).map_err(|ended| ended.message)
    }

    #[test]
    fn a_plan_is_read_and_written() {
        let text = r#"{"version":1,"partitions":[{"topic":"a","partition":0,"replicas":[1,2],"log_dirs":["any","/d"]}]}"#;
        let plan = read(text, true).unwrap();
        assert_eq!(plan.places[&TopicPartition::new("a", 0)], [1, 2]);
        assert_eq!(plan.json(), text);
        let table = [
            (r#"{"partitions":[]}"#, "cannot be empty"),
            (
                r#"{"partitions":[{"topic":"a","partition":0,"replicas":[1,1]}]}"#,
                "a-0 contains multiple entries for 1",
            ),
            (
                r#"{"partitions":[{"topic":"a","partition":0,"replicas":[]}]}"#,
                "replica list cannot be empty",
            ),
            (
                r#"{"partitions":[{"topic":"a","partition":0}]}"#,
                "`replicas`",
            ),
            (r#"{"version":2}"#, "Not supported version"),
            ("no", "not a valid JSON"),
        ];
        for (text, part) in table {
            let error_text = read(text, true).unwrap_err();
            assert!(error_text.contains(part), "{text}: {error_text}");
        }
        assert!(read(r#"{"partitions":[]}"#, false).is_ok());
    }

    #[test]
    fn both_ends_of_each_copy_are_throttled() {
        let partition = |index| TopicPartition::new("a", index);
        let ids = |ids: &[i32]| ids.iter().copied().map(BrokerId).collect();
        let moving = [Moving {
            topic: "a".to_owned(),
            partition: 1,
            replicas: ids(&[1, 2, 3]),
            adding: ids(&[3]),
            removing: ids(&[1]),
        }];
        let proposed = BTreeMap::from([(partition(0), vec![2, 3]), (partition(1), vec![2, 4])]);
        let current = BTreeMap::from([(partition(0), vec![1, 2]), (partition(1), vec![1, 2, 3])]);
        let throttles = Throttles::of(&moving, &proposed, &current);
        let shown = |replicas: &BTreeMap<String, BTreeSet<String>>| joined(&replicas["a"], ",");
        assert_eq!(shown(&throttles.leaders), "0:1,0:2,1:1,1:2");
        assert_eq!(shown(&throttles.followers), "0:3,1:4");
        assert_eq!(throttles.brokers, BTreeSet::from([1, 2, 3, 4]));
    }
}
