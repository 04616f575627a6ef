//! The obstacles to a restore whose remedy is a choice of the user. Each one renders itself for the command line or for the console's form.

use std::fmt;
use std::ops::Range;

use super::terms::{COMMAND, Terms};
use dohle_base::internal_topics::SCHEMAS;
use dohle_base::types::{Offset, PartitionId, TimestampMs, TopicId};
use dohle_base::units::counted;
use dohle_client::log_position::show;
use dohle_explain::bytes;
use dohle_tiered_logic::TierError;

pub(super) fn span(offsets: &Range<Offset>) -> String {
    format!("offsets {} to {}", offsets.start, offsets.end.0 - 1)
}

/// A variant with a single `String` has the name of the topic, unless it says otherwise.
#[derive(Debug)]
pub(super) enum Obstacle {
    InternalName(String),
    NameExists(String),
    NameLoading(String),
    AlreadyRunning(String),
    Swapped(String),
    CreatedMeanwhile(String),
    Unselected {
        topic: String,
        cause: Unselected,
        candidates: Vec<Candidate>,
    },
    UnderEarlierId {
        topic: String,
        id: TopicId,
    },
    Retention(Expiry),
    TooFewBrokers {
        active: usize,
    },
    /// Has the cause.
    GroupsUnavailable(&'static str),
    MayLackRecords(String),
    MorePartitions {
        topic: String,
        existing: usize,
        restored: usize,
    },
    /// `lost` describes the offsets of each partition.
    WouldLoseRecords {
        topic: String,
        lost: Vec<String>,
        advice: Advice,
    },
    LacksNewRecords {
        topic: String,
        partition: PartitionId,
        offsets: Range<Offset>,
    },
    OpenTransaction {
        topic: String,
        partition: PartitionId,
        advice: Advice,
    },
    /// Like `OpenTransaction`, but found after the topic was closed.
    ClosedInTransaction {
        topic: String,
        partition: PartitionId,
        advice: Advice,
    },
    MergesSchemaIds,
    MergesTieredRecords(String),
    MissingObject(TierError),
    /// Has one of the plan's warnings.
    IncompleteBackup(String),
    /// Has one of the survey's findings.
    IncompleteFiles(String),
    /// Has the list of the brokers.
    AbsentBrokers(String),
    UnsavedRecords(PartitionId),
    DamagedDuringCopy(PartitionId, TierError),
    LostDuringCopy(PartitionId, TierError),
    Diverged(PartitionId),
}

/// Why a request selects no single topic among those with its name.
#[derive(Debug, Clone, Copy)]
pub(super) enum Unselected {
    Ambiguous,
    NothingToMerge,
    AlreadyRestored,
    /// The existing topic was restored from the deleted one.
    Predecessor,
    OtherId,
}

#[derive(Debug)]
pub(super) struct Candidate {
    pub(super) id: TopicId,
    pub(super) deleted_at: Option<TimestampMs>,
    pub(super) is_restored: bool,
}

/// The restored records that the topic's retention would delete.
#[derive(Debug, thiserror::Error)]
#[error(
    "the topic's retention{} would delete {} of the restored {} at once",
    .limits.map_or_else(String::new, |(ms, size)| format!(" (retention.ms={ms}, retention.bytes={size})")),
    bytes(*.expiring_bytes),
    bytes(*.total_bytes)
)]
pub(super) struct Expiry {
    /// `retention.ms` and `retention.bytes`, if the user may see them.
    pub(super) limits: Option<(i64, i64)>,
    pub(super) expiring_bytes: u64,
    pub(super) total_bytes: u64,
}

/// The next step if a replacement would lose records.
#[derive(Debug, Clone, Copy)]
pub(super) enum Advice {
    StopProducers,
    PauseTransactions,
    Merge,
}

impl Advice {
    fn render(self, terms: &Terms) -> String {
        let first = match self {
            Self::PauseTransactions => {
                return "Pause its transactional producers, and retry".to_owned();
            }
            Self::StopProducers => "Stop its producers and retry",
            Self::Merge => &format!("Keep them with {}", terms.merge),
        };
        let (with_name, discard) = (terms.with_name, terms.discard);
        format!(
            "{first}, restore under another name {with_name}, or accept the loss with {discard}"
        )
    }
}

impl Unselected {
    fn render(self, topic: &str, candidates: &[Candidate], terms: &Terms) -> String {
        let Terms {
            pick,
            replace,
            id,
            with_id,
            ..
        } = terms;
        let mut message = match self {
            Self::Ambiguous => {
                format!("the backup has several topics named {topic}; choose one {with_id}:")
            }
            Self::NothingToMerge => format!(
                "the backup has no deleted topic {topic} to merge with the existing one; to restore deleted records, {pick} {replace}:"
            ),
            Self::AlreadyRestored => format!(
                "topic {topic} is already restored; to restore an earlier topic again, choose it with {id}:"
            ),
            Self::Predecessor => format!(
                "topic {topic} was restored from the deleted topic, which lacks all newer records; choose one {with_id}:"
            ),
            Self::OtherId => {
                format!("topic {topic} has another id in the backup; choose one {with_id}:")
            }
        };
        for candidate in candidates {
            let state = candidate
                .deleted_at
                .map_or("not deleted".to_owned(), |time| {
                    format!("deleted at {}", show(time.0))
                });
            message += &format!("\n  {}: {state}", candidate.id);
            if candidate.is_restored {
                message += ", already restored";
            }
        }
        message
    }
}

pub(super) fn unsaved_records(partition: PartitionId) -> String {
    format!(
        "the backup has not copied all deleted records of partition {partition} from its replicas yet"
    )
}

impl Obstacle {
    pub(super) fn render(&self, terms: &Terms) -> String {
        let Terms {
            add,
            skip_missing,
            replace,
            merge,
            discard,
            with_name,
            ..
        } = terms;
        let skip = format!("To restore the remaining records, {add} {skip_missing}");
        let rename = format!("Restore under another name {with_name}, or {add} {discard}");
        let retry = format!("Nothing was changed; see {}, and retry", terms.preview);
        match self {
            Self::InternalName(topic) => {
                format!("topic {topic} is internal; choose another name {with_name}")
            }
            Self::NameExists(topic) => format!(
                "topic {topic} exists; choose another name {with_name}, or {add} {replace}. To keep the records of a recreated topic too, {add} {merge}"
            ),
            Self::NameLoading(topic) => {
                format!("topic {topic} is being restored; see {}", terms.status)
            }
            Self::AlreadyRunning(topic) => format!(
                "topic {topic} is already being restored; see {}",
                terms.status
            ),
            Self::Swapped(topic) => format!(
                "the restore cannot be canceled, because it has created topic {topic}; see {}. If it cannot set a group's offsets, {}",
                terms.status, terms.open
            ),
            Self::CreatedMeanwhile(topic) => format!(
                "topic {topic} was created during the restore, perhaps automatically by a client. Retry with {merge} or {replace}"
            ),
            Self::Unselected {
                topic,
                cause,
                candidates,
            } => cause.render(topic, candidates, terms),
            Self::UnderEarlierId { topic, id } => format!(
                "topic {topic} was restored before, and records that were deleted before that remain under its earlier id; restore them with {} {id} {}",
                terms.id, terms.and_name
            ),
            Self::Retention(expiry) => format!(
                "{expiry}. Restore it with another one, such as {}",
                terms.longer_retention
            ),
            Self::TooFewBrokers { active } => format!(
                "only {active} brokers are running, which is fewer than the topic's min.insync.replicas. Start the others, or lower min.insync.replicas {}",
                terms.with_config
            ),
            Self::GroupsUnavailable(cause) => format!(
                "the groups' offsets cannot be restored now, because {cause}. Retry later, or restore under another name {with_name}"
            ),
            Self::MayLackRecords(topic) => format!(
                "with {skip_missing}, the backup may lack records that topic {topic} has. {rename}"
            ),
            Self::MorePartitions {
                topic,
                existing,
                restored,
            } => format!(
                "topic {topic} has {}, but the backup has {restored}. {rename}",
                counted(*existing, "partition")
            ),
            Self::WouldLoseRecords {
                topic,
                lost,
                advice,
            } => format!(
                "topic {topic} has records that the backup lacks: {}. {}",
                lost.join(", "),
                advice.render(terms)
            ),
            Self::LacksNewRecords {
                topic,
                partition,
                offsets,
            } => format!(
                "topic {topic} was not replaced, because the backup lacks {} of partition {partition}. {}",
                span(offsets),
                Advice::StopProducers.render(terms)
            ),
            Self::OpenTransaction {
                topic,
                partition,
                advice,
            } => format!(
                "partition {partition} of topic {topic} has an open transaction. {}",
                advice.render(terms)
            ),
            Self::ClosedInTransaction {
                topic,
                partition,
                advice,
            } => format!(
                "topic {topic} was not replaced, because partition {partition} has an open transaction. {}",
                advice.render(terms)
            ),
            Self::MergesSchemaIds => format!(
                "the registry has issued schema ids since topic {SCHEMAS} was deleted, and a merge would give one id two schemas. Export the new schemas, replace the topic with {replace} {discard}, and register them again"
            ),
            Self::MergesTieredRecords(topic) => format!(
                "topic {topic} has tiered records, which cannot follow records from kept files; restore under another name {with_name}"
            ),
            Self::MissingObject(error) => format!(
                "the backup is incomplete: {error}. Recover the object, or {add} {skip_missing} to restore the remaining records"
            ),
            Self::IncompleteBackup(damage) => format!("the backup is incomplete: {damage}. {skip}"),
            Self::IncompleteFiles(problem) => {
                format!("the kept files are incomplete: {problem}. {skip}")
            }
            Self::AbsentBrokers(brokers) => format!(
                "some deleted records are unavailable, and brokers that may keep them are not running; start broker {brokers}. {skip}"
            ),
            Self::UnsavedRecords(partition) => format!(
                "{}. Start any replicas that are down, see `dohle explain`, and retry. {skip}",
                unsaved_records(*partition)
            ),
            Self::DamagedDuringCopy(partition, error) => format!(
                "partition {partition}: {error}. Nothing was changed. Recover the object, or move it out of the bucket and {add} {skip_missing}"
            ),
            Self::LostDuringCopy(partition, error) => {
                format!("partition {partition}: {error}. {retry}")
            }
            Self::Diverged(partition) => format!(
                "partition {partition}: the backup has records of two different logs, as after an unclean election. To restore those before the difference, {add} {skip_missing}. {retry}"
            ),
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.render(COMMAND))
    }
}

impl std::error::Error for Obstacle {}

#[cfg(test)]
mod tests {
    use super::super::terms::FORM;
    use super::*;

    #[test]
    fn the_form_gets_its_own_terms_and_unchanged_values() {
        let obstacle = Obstacle::IncompleteBackup("a --merge b is missing".to_owned());
        let cause =
            "the backup is incomplete: a --merge b is missing. To restore the remaining records,";
        assert_eq!(obstacle.to_string(), format!("{cause} add --skip-missing"));
        assert_eq!(
            obstacle.render(FORM),
            format!("{cause} choose “Restore the remaining records”")
        );
    }
}
