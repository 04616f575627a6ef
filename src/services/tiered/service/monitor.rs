//! Collects the sizes and problems of this broker's tiered partitions for `dohle explain`, `dohle topics` and the console.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::backup::{BackupStatus, without_backup};
use crate::problem::{Problem, ProblemKind};
use crate::query::tiered_topics;
use crate::reader::Reader;
use crate::status::{Statuses, TierStatus};
use dohle_base::types::{Offset, PartitionId, TopicId};
use dohle_explain::tiers::{Query, Usage, Usages};
use dohle_node::Node;
use dohle_tiered_logic::ownership::Reason;
use dohle_tiered_logic::{ErrorKind, TierError, TierKey};

const MAX_READ_ERRORS: usize = 1000;
/// How long a failed read is reported. Consumers retry after an object store error, but usually exit after an error for damaged data.
const STORE_ERROR_LIFETIME: Duration = Duration::from_secs(30);
const DAMAGE_LIFETIME: Duration = Duration::from_secs(3600);

#[derive(Debug, Clone)]
struct ReadError {
    offset: Offset,
    error: TierError,
    expires: Instant,
}

/// The last failed download of each partition.
#[derive(Debug, Default)]
pub(crate) struct ReadErrors(Mutex<BTreeMap<TierKey, ReadError>>);

impl ReadErrors {
    pub(crate) fn insert(&self, key: TierKey, offset: Offset, error: &TierError) {
        let lifetime = match error.is_loss() {
            true => DAMAGE_LIFETIME,
            false => STORE_ERROR_LIFETIME,
        };
        let failed = ReadError {
            offset,
            error: error.clone(),
            expires: Instant::now() + lifetime,
        };
        let mut errors = self.0.lock();
        errors.insert(key, failed);
        if errors.len() > MAX_READ_ERRORS {
            errors.pop_first();
        }
    }

    /// Forgets the error at an offset that has now been read.
    pub(crate) fn clear(&self, key: TierKey, offset: Offset) {
        let mut errors = self.0.lock();
        if errors.get(&key).is_some_and(|error| error.offset == offset) {
            errors.remove(&key);
        }
    }

    fn recent(&self) -> BTreeMap<TierKey, ReadError> {
        let (mut errors, now) = (self.0.lock(), Instant::now());
        errors.retain(|_, error| error.expires > now);
        errors.clone()
    }
}

#[derive(Debug)]
pub(crate) struct Monitor {
    pub(crate) statuses: Arc<Statuses>,
    pub(crate) backup: Arc<BackupStatus>,
    /// `None` on a broker without an object store.
    pub(crate) reader: Arc<OnceLock<Arc<Reader>>>,
}

fn kind_of(error: &TierError) -> Option<ProblemKind> {
    match error.kind {
        ErrorKind::Store => Some(ProblemKind::StoreFailing),
        ErrorKind::Missing | ErrorKind::Damaged => Some(ProblemKind::Damaged),
        ErrorKind::Local => Some(ProblemKind::LocalLog),
        ErrorKind::NewerObjects => Some(ProblemKind::NewerObjects),
        ErrorKind::NotCommitted | ErrorKind::TopicDeleted => None,
    }
}

pub(crate) fn problem(
    node: &Node,
    topic: &str,
    key: TierKey,
    kind: ProblemKind,
    detail: String,
) -> Problem {
    Problem {
        broker: node.id.0,
        topic: topic.to_owned(),
        partition: key.1.0,
        kind,
        detail,
        waiting_bytes: 0,
        disk: None,
    }
}

/// The problem of a read-only bucket. Without a tier `status`, it concerns only the backup.
fn read_only_problem(
    node: &Node,
    key: TierKey,
    status: Option<&TierStatus>,
    reason: Reason,
) -> Problem {
    let topic = status.map_or("", |status| &status.partition.topic);
    Problem {
        waiting_bytes: status.map_or(0, |status| status.lag_bytes),
        disk: status.and_then(TierStatus::disk_trend),
        ..problem(
            node,
            topic,
            key,
            ProblemKind::ReadOnly,
            reason.describe().to_owned(),
        )
    }
}

/// An error is the cause of any lag, so it takes precedence.
fn leader_problem(node: &Node, key: TierKey, status: &TierStatus) -> Option<Problem> {
    let (kind, detail, waiting_bytes) = if let Some(error) = &status.error {
        (kind_of(error)?, error.to_string(), status.lag_bytes)
    } else if let Some(ms) = status.lagging_ms() {
        let detail = format!("behind for {} s", ms / 1000);
        (ProblemKind::Lagging, detail, status.lag_bytes)
    } else {
        let (offset, ms) = status.open_transaction()?;
        let detail = format!(
            "the transaction at offset {} has blocked uploads for {} s",
            offset.0,
            ms / 1000
        );
        (ProblemKind::OpenTransaction, detail, status.held_bytes)
    };
    Some(Problem {
        waiting_bytes,
        disk: status.disk_trend(),
        ..problem(node, &status.partition.topic, key, kind, detail)
    })
}

/// Followers are included, because any of them may become the leader.
fn replicas_without_store(node: &Node, query: &Query) -> Vec<Problem> {
    let (image, mut problems) = (node.metadata(), Vec::new());
    for topic in tiered_topics(&image, query) {
        for (index, state) in topic.partitions() {
            if state.replicas.contains(&node.id) {
                let (key, kind) = ((topic.id, index), ProblemKind::NoStore);
                problems.push(problem(node, &topic.name, key, kind, String::new()));
            }
        }
    }
    problems
}

fn read_problem(node: &Node, query: &Query, key: TierKey, failed: &ReadError) -> Option<Problem> {
    let image = node.metadata();
    let (topic, head) = (image.topic_by_id(key.0)?, image.tier(key)?);
    if !query.selects(&topic.name) || head.is_retired || failed.offset < head.start {
        return None;
    }
    let kind = kind_of(&failed.error)?;
    let detail = format!("cannot read offset {}: {}", failed.offset.0, failed.error);
    Some(problem(node, &topic.name, key, kind, detail))
}

impl Monitor {
    /// The tiered partitions that this broker leads.
    pub(crate) fn usages(&self, query: &Query) -> Usages {
        let mut usages = Usages::new();
        for status in self.statuses.selected(query).values() {
            let usage = Usage {
                local_start: Some(status.local_start.0),
                local_bytes: Some(status.local_bytes),
                remote_bytes: status.remote_bytes,
                upload_lag_bytes: Some(status.lag_bytes),
            };
            let topic = usages.entry(status.partition.topic.to_string());
            topic
                .or_default()
                .insert(status.partition.partition.0, usage);
        }
        usages
    }

    /// `None` if this broker writes no backup, and the cluster has no bucket.
    pub(crate) fn backup_problems(&self, node: &Node, query: &Query) -> Option<Vec<Problem>> {
        let is_enabled = node.config().remote_log_backup_interval_ms >= 0;
        let Some(reader) = self.reader.get().filter(|_| is_enabled) else {
            return without_backup(node, query);
        };
        // `problems` reports a read-only bucket.
        Some(match reader.store.read_only_reason() {
            Some(_) => Vec::new(),
            None => self.backup.problems(node, query),
        })
    }

    pub(crate) fn problems(&self, node: &Node, query: &Query) -> Vec<Problem> {
        let Some(reader) = self.reader.get() else {
            return replicas_without_store(node, query);
        };
        let mut problems = BTreeMap::new();
        for (key, failed) in reader.errors.recent() {
            let found = read_problem(node, query, key, &failed);
            problems.extend(found.map(|problem| ((key, problem.kind), problem)));
        }
        let (led, reason) = (
            self.statuses.selected(query),
            reader.store.read_only_reason(),
        );
        for (&key, status) in &led {
            let found = match reason {
                Some(reason) => Some(read_only_problem(node, key, Some(status), reason)),
                None => leader_problem(node, key, status),
            };
            problems.extend(found.map(|problem| ((key, problem.kind), problem)));
        }
        if let Some(reason) = reason.filter(|_| led.is_empty() && query.topics.is_none()) {
            let key = (TopicId::ZERO, PartitionId(0));
            let found = read_only_problem(node, key, None, reason);
            problems.insert((key, found.kind), found);
        }
        problems.into_values().collect()
    }
}
