//! The sizes and problems of tiered partitions and of the backup. A broker returns them as JSON in a tagged field of DescribeCluster.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Finding, bytes, listed, span};

/// The tagged field: a `Query` in the request. The response omits the field if there is nothing to report.
pub const TAG: i32 = 9421;
/// The maximum number of partitions that a finding lists by name. The rest are only counted.
const NAMED_PARTITIONS: usize = 3;
/// The minimum observation time for a useful rate of disk consumption.
const MIN_TREND_MS: i64 = 5_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Subject {
    /// `Usages` of all tiered partitions, from the metadata. Only the remote sizes are known.
    Metadata,
    /// `Usages` of the tiered partitions that the broker leads.
    Leader,
    /// A list of `Problem`.
    Problems,
    /// The backup's list of `Problem`, which may be empty. It is separate because earlier releases cannot decode these kinds.
    Backup,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query {
    pub subject: Subject,
    /// `None` selects all topics.
    pub topics: Option<BTreeSet<String>>,
}

impl Query {
    pub fn selects(&self, topic: &str) -> bool {
        self.topics.as_ref().is_none_or(|all| all.contains(topic))
    }
}

/// The optional fields come from the partition's leader.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    pub local_start: Option<i64>,
    /// The size of the leader's replica.
    pub local_bytes: Option<u64>,
    pub remote_bytes: u64,
    pub upload_lag_bytes: Option<u64>,
}

/// By topic and partition.
pub type Usages = BTreeMap<String, BTreeMap<i32, Usage>>;

impl Usage {
    /// Adds up the partitions' sizes. A sum is unknown if any of its terms is unknown.
    pub fn total(partitions: &BTreeMap<i32, Self>) -> Self {
        Self {
            local_start: None,
            local_bytes: partitions
                .values()
                .map(|partition| partition.local_bytes)
                .sum(),
            remote_bytes: partitions
                .values()
                .map(|partition| partition.remote_bytes)
                .sum(),
            upload_lag_bytes: partitions
                .values()
                .map(|partition| partition.upload_lag_bytes)
                .sum(),
        }
    }
}

/// The variants are in the order in which their findings are reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProblemKind {
    ReadOnly,
    NewerObjects,
    Damaged,
    NoStore,
    StoreFailing,
    LocalLog,
    OpenTransaction,
    Lagging,
    BackupFailing,
    BackupBehind,
    BackupHasLostRecords,
    BackupWithoutLeader,
    /// A broker that writes no backup reports only this kind, and always includes the metadata.
    BackupDisabled,
}

/// How the free space of a log directory has changed since a problem began.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskTrend {
    pub path: String,
    /// The free space above the directory's minimum.
    pub spare_bytes: u64,
    /// By how much the free space has decreased within `elapsed_ms`.
    pub consumed_bytes: u64,
    pub elapsed_ms: i64,
}

impl DiskTrend {
    fn remaining_ms(&self) -> Option<i64> {
        let is_measured = self.consumed_bytes > 0 && self.elapsed_ms >= MIN_TREND_MS;
        let ratio = self.spare_bytes as f64 / self.consumed_bytes as f64;
        is_measured.then_some((ratio * self.elapsed_ms as f64) as i64)
    }

    fn describe(&self) -> String {
        let (path, spare) = (&self.path, bytes(self.spare_bytes));
        match self.remaining_ms() {
            _ if self.spare_bytes == 0 => format!("the local disk of {path} is full"),
            Some(ms) => format!(
                "the local disk of {path} has {spare} left, and will be full in about {} at the current rate",
                span(ms)
            ),
            None => {
                format!("the local disk of {path} has {spare} left; no growth was measured yet")
            }
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    pub broker: i32,
    /// Empty if the problem concerns the whole bucket, or the backup of the metadata.
    pub topic: String,
    pub partition: i32,
    pub kind: ProblemKind,
    /// The error, or another fact about this partition. May be empty.
    pub detail: String,
    /// The size of the closed segments that the problem keeps from being uploaded.
    pub waiting_bytes: u64,
    pub disk: Option<DiskTrend>,
}

impl Problem {
    fn name(&self) -> String {
        match self.topic.is_empty() {
            true if self.kind == ProblemKind::ReadOnly => "the backup".to_owned(),
            true => "the metadata".to_owned(),
            false => format!("{}-{}", self.topic, self.partition),
        }
    }

    /// The cause and the next step, for all `partitions` of this broker with this kind of problem.
    fn advice(&self, partitions: &str) -> (String, String) {
        let Self {
            broker,
            topic,
            partition,
            ..
        } = self;
        match self.kind {
            ProblemKind::ReadOnly => (
                format!("the bucket is read-only for broker {broker}, which uploads and deletes nothing for {partitions}"),
                "`dohle bucket status` shows whether the bucket's owner is running; if it is gone for good, run `dohle bucket take-over`".to_owned(),
            ),
            ProblemKind::NewerObjects => (
                format!("the bucket is newer than the cluster's metadata, so broker {broker} has suspended tiered storage for {partitions}"),
                "if a copy of this cluster uses the same bucket, stop the copy; if the metadata was restored from an old backup, restore a newer one".to_owned(),
            ),
            ProblemKind::Damaged => (
                format!("broker {broker} has found damaged or missing objects in the remote tier of {partitions}"),
                format!("check that remote.log.storage.url on broker {broker} names the right bucket, then restore the objects from the bucket's versions or a backup; only if no copy exists, `dohle log trim {topic} --partition {partition} --before OFFSET` deletes all records before OFFSET, including intact local ones, so use the offset after the last lost record"),
            ),
            ProblemKind::NoStore => (
                format!("broker {broker} has no object store, so it cannot upload or serve the remote records of {partitions}"),
                format!("set remote.log.storage.system.enable=true and remote.log.storage.url on broker {broker}, and restart it"),
            ),
            ProblemKind::StoreFailing => (
                format!("the object store is failing on broker {broker}, which affects {partitions}"),
                format!("run `dohle check` with the configuration of broker {broker} to test the store; local segments are kept, and uploads resume automatically"),
            ),
            ProblemKind::LocalLog => (
                format!("broker {broker} cannot upload {partitions} because of an error in the local log"),
                format!("check the disk of broker {broker}, and run `dohle log verify` there"),
            ),
            ProblemKind::OpenTransaction => (
                format!("an open transaction holds back the uploads of {partitions} on broker {broker}"),
                "find the transaction with `dohle transactions list`, and have its producer commit or abort it".to_owned(),
            ),
            ProblemKind::Lagging => (
                format!("the uploads of {partitions} are lagging on broker {broker}"),
                "check the bandwidth to the object store, and raise remote.log.manager.copy.max.bytes.per.second or remote.log.manager.copier.thread.pool.size".to_owned(),
            ),
            ProblemKind::BackupFailing => (
                format!("the backup of {partitions} is failing on broker {broker}"),
                format!("correct the error above; `dohle check` with the configuration of broker {broker} tests the store. The backup resumes automatically"),
            ),
            ProblemKind::BackupDisabled => (
                format!("broker {broker} writes no backup, so the backup of {partitions} stops whenever this broker is responsible for it"),
                format!("give broker {broker} the remote.log.storage.* options and the remote.log.backup.interval.ms of the other brokers, and restart it"),
            ),
            ProblemKind::BackupBehind => (
                format!("the backup of {partitions} is behind on broker {broker}"),
                "check that the object store responds, and the bandwidth to it; raise remote.log.manager.copy.max.bytes.per.second if it is set".to_owned(),
            ),
            ProblemKind::BackupHasLostRecords => (
                format!("the backup has records that were lost from {partitions}, as in an unclean election"),
                "if you need these records, run the command above with the configuration of a separate, empty node".to_owned(),
            ),
            ProblemKind::BackupWithoutLeader => (
                format!("the backup of {partitions} is waiting for a leader"),
                "the backup in the bucket may have records that the remaining replicas lack; after an unclean election, run `dohle explain` again for the command that restores them".to_owned(),
            ),
        }
    }
}

fn finding(group: &[Problem]) -> Option<Finding> {
    let named = || group.iter().take(NAMED_PARTITIONS);
    let mut names: Vec<String> = named().map(Problem::name).collect();
    if group.len() > NAMED_PARTITIONS {
        names.push(format!("{} more", group.len() - NAMED_PARTITIONS));
    }
    let (cause, next) = group.first()?.advice(&listed(&names));
    let detailed = named().filter(|problem| !problem.detail.is_empty());
    let mut evidence: Vec<String> = detailed
        .map(|problem| format!("{}: {}", problem.name(), problem.detail))
        .collect();
    let waiting: u64 = group.iter().map(|problem| problem.waiting_bytes).sum();
    if waiting > 0 {
        evidence.push(format!("waiting for upload: {}", bytes(waiting)));
    }
    let disks = group.iter().filter_map(|problem| problem.disk.as_ref());
    let tightest =
        disks.min_by_key(|disk| (disk.remaining_ms().unwrap_or(i64::MAX), disk.spare_bytes));
    evidence.extend(tightest.map(DiskTrend::describe));
    Some(Finding {
        cause,
        evidence,
        next,
    })
}

/// Joins the brokers' responses to `Subject::Backup`. A backup that is disabled on all of them is no problem.
pub fn backup_problems(responses: Vec<Vec<Problem>>, query: &Query) -> Vec<Problem> {
    let is_disabled = |problem: &Problem| problem.kind == ProblemKind::BackupDisabled;
    let has_backup = responses.iter().any(|found| !found.iter().any(is_disabled));
    let all = responses.into_iter().flatten();
    all.filter(|problem| has_backup && query.selects(&problem.topic))
        .collect()
}

/// Appends one finding for each broker and kind of problem.
pub fn explain(mut problems: Vec<Problem>, others: Vec<Finding>) -> Vec<Finding> {
    problems.sort_by_key(|problem| (problem.kind, problem.broker));
    let groups = problems.chunk_by(|a, b| (a.kind, a.broker) == (b.kind, b.broker));
    others
        .into_iter()
        .chain(groups.filter_map(finding))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disabled_backup_is_reported_only_beside_an_enabled_one() {
        let query = Query {
            subject: Subject::Backup,
            topics: None,
        };
        let disabled = vec![Problem {
            kind: ProblemKind::BackupDisabled,
            ..failing(1, 0, 0)
        }];
        assert_eq!(backup_problems(vec![disabled.clone(); 2], &query), []);
        assert_eq!(
            backup_problems(vec![disabled.clone(), Vec::new()], &query),
            disabled
        );
    }

    fn failing(broker: i32, partition: i32, consumed_bytes: u64) -> Problem {
        Problem {
            broker,
            topic: "t".to_owned(),
            partition,
            kind: ProblemKind::StoreFailing,
            detail: "access denied".to_owned(),
            waiting_bytes: 1 << 20,
            disk: Some(DiskTrend {
                path: "/d".to_owned(),
                spare_bytes: 60 << 30,
                consumed_bytes,
                elapsed_ms: 600_000,
            }),
        }
    }

    #[test]
    fn a_failing_store_has_one_finding_per_broker_with_the_earliest_forecast() {
        let mut problems: Vec<_> = (0..4).map(|index| failing(1, index, 0)).collect();
        problems.extend([failing(2, 4, 0), failing(1, 5, 1 << 30)]);
        let findings = explain(problems, Vec::new());
        assert_eq!(findings.len(), 2);
        assert_eq!(
            findings[0].cause,
            "the object store is failing on broker 1, which affects t-0, t-1, t-2 and 2 more"
        );
        assert_eq!(
            findings[0].evidence[2..],
            [
                "t-2: access denied",
                "waiting for upload: 5.0 MiB",
                "the local disk of /d has 60 GiB left, and will be full in about 10 h at the current rate"
            ]
        );
        assert!(findings[1].evidence[2].ends_with("no growth was measured yet"));
    }

    #[test]
    fn a_total_omits_the_local_size_if_a_leader_is_missing() {
        let remote = Usage {
            remote_bytes: 7,
            ..Usage::default()
        };
        let led = Usage {
            local_bytes: Some(2),
            ..remote
        };
        let total = |second| Usage::total(&BTreeMap::from([(0, led), (1, second)]));
        assert_eq!(total(led).local_bytes, Some(4));
        assert_eq!(total(remote).local_bytes, None);
        assert_eq!(total(remote).remote_bytes, 14);
    }
}
