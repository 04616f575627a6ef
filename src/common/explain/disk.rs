//! Diagnoses full and failed disks: which topics use the space, and how to free it.

use std::collections::{BTreeMap, BTreeSet};

use super::{Finding, bytes, span};
use dohle_base::cold::ColdSort;

/// A log directory of a broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirFacts {
    pub broker: i32,
    pub host: String,
    pub path: String,
    pub is_online: bool,
    /// The size of the disk, or `None` if the broker does not report it.
    pub total: Option<u64>,
    pub free: Option<u64>,
    pub topics: BTreeMap<String, u64>,
}

/// A topic's retention. It is collected only for the largest topics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicFacts {
    /// Negative means unlimited.
    pub retention_ms: i64,
    /// The percentage of the topic that is older than `half_ms`.
    pub older_percent: u64,
    /// Half of the topic's retention period, or half of its age if retention is unlimited.
    pub half_ms: i64,
    pub is_compacted: bool,
}

/// The disk usage in percent at which a disk may fill up within days.
const FULL: u64 = 85;
/// The number of topics to list per disk.
pub const NAMED: usize = 3;

impl DirFacts {
    fn used_percent(&self) -> Option<u64> {
        let (total, free) = (self.total.filter(|total| *total > 0)?, self.free?);
        Some(total.saturating_sub(free) * 100 / total)
    }

    pub fn is_full(&self) -> bool {
        self.used_percent().is_some_and(|used| used >= FULL)
    }

    /// Brokers on one machine, or directories of one broker, may share a disk.
    fn shares_disk(&self, other: &Self) -> bool {
        let (total, free) = (self.total.unwrap_or(0), self.free.unwrap_or(0));
        self.host == other.host
            && total.abs_diff(other.total.unwrap_or(0)) <= total / 100
            && free.abs_diff(other.free.unwrap_or(0)) <= total / 100
    }

    /// The topics and their sizes, largest first.
    pub fn largest(&self) -> Vec<(&str, u64)> {
        let topics = self.topics.iter().filter(|(_, size)| **size > 0);
        let mut topics: Vec<(&str, u64)> =
            topics.map(|(name, size)| (name.as_str(), *size)).collect();
        topics.cold_sort_by_key(|(_, size)| std::cmp::Reverse(*size));
        topics.truncate(NAMED);
        topics
    }
}

/// The message when there are no findings. It summarizes the contents of each directory.
pub fn healthy_summary(dirs: &[DirFacts]) -> String {
    let lines = dirs.iter().map(|dir| {
        let mut line = format!("\n  {} on broker {}", dir.path, dir.broker);
        if let Some(used) = dir.used_percent() {
            line += &format!(": {used}% full");
        }
        for (topic, size) in dir.largest() {
            line += &format!(", {topic} {}", bytes(size));
        }
        line
    });
    format!("no disk is nearly full{}", lines.collect::<String>())
}

/// The `tiered` topics can free local space without deleting records.
pub fn explain(
    dirs: &[DirFacts],
    topics: &BTreeMap<String, TopicFacts>,
    tiered: &BTreeSet<String>,
) -> Vec<Finding> {
    let lost = dirs.iter().filter(|dir| !dir.is_online).map(lost);
    let mut full = full_disks(dirs);
    full.cold_sort_by_key(|(disk, _)| std::cmp::Reverse(disk.used_percent()));
    let full = full
        .iter()
        .map(|(disk, also)| filled(disk, also, topics, tiered));
    lost.chain(full).collect()
}

/// The full disks. Each is described by its first log directory, with the topic sizes of all its directories added up, and comes with the names of the other
/// directories.
fn full_disks(dirs: &[DirFacts]) -> Vec<(DirFacts, Vec<String>)> {
    let mut disks: Vec<(DirFacts, Vec<String>)> = Vec::new();
    for dir in dirs.iter().filter(|dir| dir.is_online && dir.is_full()) {
        let known = disks.iter_mut().find(|(disk, _)| disk.shares_disk(dir));
        let Some((disk, also)) = known else {
            disks.push((dir.clone(), Vec::new()));
            continue;
        };
        also.push(format!("{} of broker {}", dir.path, dir.broker));
        for (topic, size) in &dir.topics {
            *disk.topics.entry(topic.clone()).or_default() += size;
        }
    }
    disks
}

fn lost(dir: &DirFacts) -> Finding {
    let (broker, path) = (dir.broker, &dir.path);
    Finding::new(
        format!(
            "broker {broker} cannot use {path}: the disk has failed, is not mounted, or is inaccessible"
        ),
        vec!["the log directory is offline".to_owned()],
        format!(
            "check the broker's log for the error, then replace or mount the disk or correct its permissions, and restart broker {broker}; until then, `dohle explain` shows which partitions have no leader. A wrong path in log.dirs has the same effect"
        ),
    )
}

fn filled(
    dir: &DirFacts,
    also: &[String],
    topics: &BTreeMap<String, TopicFacts>,
    tiered: &BTreeSet<String>,
) -> Finding {
    let (broker, path) = (dir.broker, &dir.path);
    let (total, free) = (dir.total.unwrap_or(0), dir.free.unwrap_or(0));
    let used = total.saturating_sub(free);
    let logs: u64 = dir.topics.values().sum();
    let others = used.saturating_sub(logs);
    let percent = dir.used_percent().unwrap_or(100);
    let largest = dir.largest();
    let mut evidence: Vec<String> = largest
        .iter()
        .map(|(topic, size)| format!("{topic}: {}", bytes(*size)))
        .collect();
    evidence.push(format!(
        "files other than partition logs: {}",
        bytes(others)
    ));
    evidence.push(format!("free: {} of {}", bytes(free), bytes(total)));
    if !also.is_empty() {
        evidence.push(format!("also on this disk: {}", also.join(", ")));
    }
    let (what, next) = match largest.first() {
        Some((topic, size)) if *size >= others => (
            format!("the largest topic is {topic} ({})", bytes(*size)),
            match tiered.contains(*topic) {
                true => format!(
                    "{topic} is tiered: lower its local.retention.ms or local.retention.bytes, which deletes no records. Only uploaded segments leave the disk, so also run `dohle explain {topic}`"
                ),
                false => frees(topic, *size, topics.get(*topic)),
            },
        ),
        _ => (
            format!(
                "{} is used by files other than partition logs",
                bytes(others)
            ),
            format!(
                "on broker {broker}, check which other files are on the disk that holds {path}. The files of deleted or moved partitions remain for file.delete.delay.ms, by default a minute"
            ),
        ),
    };
    Finding::new(
        format!("the disk of {path} on broker {broker} is {percent}% full: {what}"),
        evidence,
        next,
    )
}

fn frees(topic: &str, size: u64, facts: Option<&TopicFacts>) -> String {
    match facts {
        Some(facts) if facts.is_compacted => format!(
            "{topic} is compacted, so every key is retained: have its producers delete keys, or move the topic with `dohle reassign move {topic} --to BROKERS`"
        ),
        Some(facts) if facts.older_percent > 0 => {
            let (half, freed) = (facts.half_ms, bytes(size / 100 * facts.older_percent));
            format!(
                "run `dohle configs set topic/{topic} retention.ms={half}` to retain {} of records and free about {freed}",
                span(half)
            )
        }
        _ => {
            format!(
                "lower retention.ms for {topic}, or move the topic with `dohle reassign move {topic} --to BROKERS`"
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn dir(free: u64, topics: &[(&str, u64)]) -> DirFacts {
        DirFacts {
            broker: 1,
            host: "a".to_owned(),
            path: "/d".to_owned(),
            is_online: true,
            total: Some(100 * GIB),
            free: Some(free * GIB),
            topics: topics
                .iter()
                .map(|(name, size)| ((*name).to_owned(), size * GIB))
                .collect(),
        }
    }

    #[test]
    fn disk_usage_is_reported_before_the_disk_is_full() {
        let description = healthy_summary(&[dir(60, &[("a", 2), ("logs", 30)])]);
        assert!(
            description.ends_with("/d on broker 1: 40% full, logs 30GiB, a 2GiB"),
            "{description}"
        );
    }

    #[test]
    fn a_tiered_topic_is_advised_to_lower_only_its_local_retention() {
        let tiered = BTreeSet::from(["logs".to_owned()]);
        let findings = explain(&[dir(5, &[("logs", 70)])], &BTreeMap::new(), &tiered);
        assert!(findings[0].next.contains("lower its local.retention.ms"));
    }

    #[test]
    fn a_shared_disk_is_reported_once() {
        let one = dir(5, &[("logs", 30)]);
        let mut other = one.clone();
        other.broker = 2;
        let findings = explain(
            &[one.clone(), other.clone()],
            &BTreeMap::new(),
            &BTreeSet::new(),
        );
        assert_eq!(findings.len(), 1);
        assert!(
            findings[0]
                .cause
                .ends_with("the largest topic is logs (60GiB)")
        );
        let also = "also on this disk: /d of broker 2".to_owned();
        assert!(findings[0].evidence.contains(&also));
        other.host = "b".to_owned();
        assert_eq!(
            explain(&[one, other], &BTreeMap::new(), &BTreeSet::new()).len(),
            2
        );
    }

    #[test]
    fn whatever_takes_the_most_is_named() {
        let hour = 3_600_000;
        let logs = TopicFacts {
            retention_ms: 48 * hour,
            older_percent: 40,
            half_ms: 24 * hour,
            is_compacted: false,
        };
        let known = BTreeMap::from([("logs".to_owned(), logs)]);
        let mut gone = dir(50, &[]);
        gone.is_online = false;
        let table = [
            (dir(20, &[("logs", 70)]), "", ""),
            (
                dir(5, &[("logs", 70), ("a", 2)]),
                "the disk of /d on broker 1 is 95% full: the largest topic is logs (70GiB)",
                "retention.ms=86400000` to retain 24 h of records and free about 28GiB",
            ),
            (
                dir(5, &[("logs", 7)]),
                "the disk of /d on broker 1 is 95% full: 88GiB is used by files other than partition logs",
                "which other files are on the disk",
            ),
            (gone, "broker 1 cannot use /d", "replace or mount"),
        ];
        for (dir, cause, next) in table {
            let findings = explain(&[dir], &known, &BTreeSet::new());
            let found = findings.first();
            assert!(
                found.map_or("", |found| &found.cause).starts_with(cause),
                "{findings:?}"
            );
            assert!(
                found.map_or("", |found| &found.next).contains(next),
                "{findings:?}"
            );
            assert_eq!(findings.is_empty(), cause.is_empty());
        }
    }
}
