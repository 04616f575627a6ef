//! The reasons why a step of a cluster link cannot complete, and their wording in `dohle link status`.

use std::fmt;

use dohle_base::types::TopicPartition;
use dohle_controller::links::Note;

/// In a variant that has only a `String`, the string is the name of a topic or group, unless the variant's comment says otherwise.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Blocker {
    /// The error of a request to either cluster.
    Failed(String),
    /// The error of a command to the controller.
    Rejected(String),
    /// The explanation of why mirroring has stopped.
    Stopped(String),
    NotOnSource(String),
    NoLeader(String),
    MissingPartitions(String),
    SourceIsWritten(String),
    SourceHasUncommitted(String),
    SourceHasOpenTransaction(String),
    SourceLostRecords(String),
    KeysNotCompared(String),
    GroupHasMembers(String),
    GroupHasOpenTransaction(String),
    GroupNotCopied(String),
    GroupIsAheadOnSource(String),
    NotSealed(TopicPartition),
    NotSealedWithoutLeader(TopicPartition),
    LocalWrites,
    LocalUncommitted,
    Diverged(TopicPartition),
    /// A group whose offsets were not copied back to the source.
    GroupNotReturned(Note),
}

impl Blocker {
    /// The form that is stored in the metadata. It contains no counters, because every change is a metadata write.
    pub fn note(&self) -> Note {
        match self {
            Self::GroupNotReturned(note) => note.clone(),
            Self::Failed(_) => Note::Fails(self.to_string()),
            _ => Note::Waits(self.to_string()),
        }
    }
}

impl fmt::Display for Blocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed(text)
            | Self::Rejected(text)
            | Self::Stopped(text)
            | Self::GroupNotReturned(Note::Fails(text) | Note::Waits(text) | Note::Lacks(text)) => {
                f.write_str(text)
            }
            Self::NotOnSource(topic) => write!(
                f,
                "{topic} was deleted on the source cluster, or the link's user is not authorized to see it. Check that user's ACLs. \
                 If the topic was deleted, delete the mirror topic, or promote it with --as-it-is"
            ),
            Self::KeysNotCompared(topic) => write!(f, "checking {topic} for keys that the source cluster has deleted"),
            Self::NoLeader(topic) => write!(f, "a partition of {topic} has no leader"),
            Self::MissingPartitions(topic) => write!(
                f,
                "{topic} has new partitions on the source cluster that are not mirrored yet"
            ),
            Self::SourceIsWritten(topic) => write!(
                f,
                "{topic} is still receiving records on the source cluster; stop its producers"
            ),
            Self::SourceHasUncommitted(topic) => write!(
                f,
                "{topic} has uncommitted records on the source cluster; a replica there may be lagging, or they are not yet due (delivery.delay.ms)"
            ),
            Self::SourceHasOpenTransaction(topic) => {
                write!(f, "{topic} has an open transaction on the source cluster")
            }
            Self::SourceLostRecords(topic) => write!(
                f,
                "mirror topic {topic} has records that the source cluster has lost"
            ),
            Self::GroupHasMembers(group) => {
                write!(f, "group {group} still has members on the source cluster")
            }
            Self::GroupHasOpenTransaction(group) => write!(
                f,
                "group {group} has offsets in an open transaction on the source cluster"
            ),
            Self::GroupNotCopied(group) => {
                write!(f, "the offsets of group {group} have not been copied yet")
            }
            Self::GroupIsAheadOnSource(group) => write!(
                f,
                "group {group} is further ahead on the source cluster than on this cluster; stop its members on this cluster, or \
                 promote it with --group {group} --as-it-is"
            ),
            Self::NotSealed(partition) => write!(
                f,
                "{partition}: the last copied records are not fully replicated on this cluster yet"
            ),
            Self::NotSealedWithoutLeader(partition) => write!(
                f,
                "{partition} has no leader; its next leader will abort the transactions that the source cluster left open"
            ),
            Self::LocalWrites => f.write_str(
                "promoted topics are still receiving records on this cluster; stop their producers",
            ),
            Self::LocalUncommitted => f.write_str(
                "this cluster has uncommitted records: a transaction is open, a replica is lagging, or they are not yet due (delivery.delay.ms)",
            ),
            Self::Diverged(partition) => write!(
                f,
                "{partition} cannot be copied back, because it does not exist on the source cluster, or has changed there since the promotion"
            ),
        }
    }
}
