//! The cluster link part of the metadata image, and its records: links, their topics and groups, and each node's status reports.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::access::{Brought, Grant};
use dohle_base::small_map::SmallMap;
use dohle_base::types::{LeaderEpoch, NodeId, Offset, PartitionId, TopicId};

/// The `link` of a promoted topic after its link is deleted. No link can have this name.
pub(super) const DELETED_LINK: &str = "";

/// The encoding rules of `records` apply.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum LinkRecord {
    /// Replaces any link with the same name.
    #[n(0)]
    Link(#[n(0)] Link),
    /// Also removes the link state of its topics, but not the topics themselves.
    #[n(1)]
    RemoveLink(#[n(0)] String),
    /// Replaces the topic's link state.
    #[n(2)]
    Topic(#[n(0)] LinkedTopic),
    #[n(3)]
    Group(#[n(0)] LinkedGroup),
    /// Replaces the node's previous notes.
    #[n(4)]
    Notes(#[n(0)] Notes),
    #[n(5)]
    Brought(#[n(0)] Brought),
    #[n(6)]
    Copies(#[n(0)] Copies),
    /// A promoted topic was deleted. The link does not mirror it again.
    #[n(7)]
    Deleted(#[n(0)] Deleted),
    /// A mirror or imported topic got this id from another cluster. The id is never reused, because logs, offsets and clients rely on ids to distinguish topics
    /// with the same name.
    #[n(20)]
    IdTaken(#[n(0)] TopicId),
}

/// A cluster link, which mirrors topics from a source cluster.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Link {
    #[n(0)]
    pub name: String,
    /// A comma-separated list of `host:port`.
    #[n(1)]
    pub bootstrap: String,
    /// The path of a client config file that exists on every node. Passwords stay in that file, because every backup contains the metadata.
    #[n(2)]
    pub command_config: Option<String>,
    /// A regular expression that must match the whole topic name.
    #[n(3)]
    pub topics: String,
    /// `None` until a reverse link is requested.
    #[n(4)]
    pub returns: Option<Returns>,
    /// Whether ACLs and quotas are copied too.
    #[n(5)]
    pub copies_access: Option<bool>,
}

/// The state of the reverse link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cbor(index_only)]
#[serde(rename_all = "lowercase")]
pub enum Returns {
    #[n(0)]
    Running,
    /// The reverse link stops once all records and groups have been copied back.
    #[n(1)]
    Finishing,
    #[n(2)]
    Stopped,
}

impl Link {
    pub fn new(name: impl Into<String>, bootstrap: &str, topics: &str) -> Self {
        Self {
            name: name.into(),
            bootstrap: bootstrap.to_owned(),
            command_config: None,
            topics: topics.to_owned(),
            returns: None,
            copies_access: None,
        }
    }

    pub fn writes_back(&self) -> bool {
        matches!(self.returns, Some(Returns::Running | Returns::Finishing))
    }

    /// Whether both links connect to their source with the same client settings.
    pub fn has_source_of(&self, other: &Self) -> bool {
        (&self.bootstrap, &self.command_config) == (&other.bootstrap, &other.command_config)
    }
}

/// The link state of a group. A group without an entry simply belongs to the source cluster.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct LinkedGroup {
    #[n(0)]
    pub link: String,
    #[n(1)]
    pub name: String,
    #[n(2)]
    pub state: MirrorState,
    /// A client has committed offsets for the group or joined it in this cluster, so the link never rewinds its offsets.
    #[n(3)]
    pub is_read: bool,
}

/// One node's status reports for a link. They are in the metadata so that every node can show them.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Notes {
    #[n(0)]
    pub link: String,
    #[n(1)]
    pub node: NodeId,
    #[n(2)]
    pub notes: Vec<Note>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Note {
    /// An operation is failing.
    #[n(0)]
    Fails(#[n(0)] String),
    /// What a promotion, or the completion of the reverse link, is waiting for.
    #[n(1)]
    Waits(#[n(0)] String),
    /// Describes something in the source cluster that the link does not copy.
    #[n(2)]
    Lacks(#[n(0)] String),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Deleted {
    #[n(0)]
    pub link: String,
    #[n(1)]
    pub topic: String,
}

/// The replication factor that a topic should get once there are enough brokers. `None` means that it has been reached.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Copies {
    #[n(0)]
    pub topic: String,
    #[n(1)]
    pub wanted: Option<i16>,
}

/// A current or former mirror topic. It has the same name in both clusters.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct LinkedTopic {
    #[n(0)]
    pub name: String,
    #[n(1)]
    pub link: String,
    /// Zero where the source has no topic ids.
    #[n(2)]
    pub source_id: TopicId,
    #[n(3)]
    pub state: MirrorState,
    /// Problems with partitions, including those that do not stop mirroring.
    #[n(4)]
    pub troubles: Vec<PartitionTrouble>,
    /// For each partition, the offset of the first record written in this cluster. Empty until promotion, and -1 until the partition's leader
    /// reports the offset.
    #[n(5)]
    pub own_from: Vec<i64>,
    /// The write downtime: from the last mirrored record until the topic became writable.
    #[n(6)]
    pub closed_ms: Option<u64>,
    /// The last leader epoch in which each partition was mirrored. Empty until promotion.
    #[n(7)]
    pub last_epochs: Vec<LeaderEpoch>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum MirrorState {
    #[n(0)]
    Mirrored,
    /// The topic becomes writable once all records have been copied.
    #[n(1)]
    Promoting,
    #[n(2)]
    Own,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct PartitionTrouble {
    #[n(0)]
    pub partition: PartitionId,
    #[n(1)]
    pub trouble: Trouble,
    /// The affected offsets. The end is exclusive.
    #[n(2)]
    pub from: Offset,
    #[n(3)]
    pub to: Offset,
}

/// A situation in which plain copying would silently lose records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Trouble {
    /// The source lacks records that were already mirrored, because a replica without them became its leader.
    #[n(0)]
    Diverged,
    /// The source deleted records before they were copied. Mirroring continues after the gap.
    #[n(1)]
    Missed,
    /// The source topic was deleted and recreated.
    #[n(2)]
    MadeAgain,
    /// The source has batches that cannot be stored unchanged.
    #[n(3)]
    Unreadable,
    /// The source topic has records that the reverse link did not write, and the link has appended after them. Their offsets are unknown if the trouble's range
    /// is empty.
    #[n(4)]
    Passed,
}

impl Trouble {
    /// Whether this problem stops mirroring.
    pub fn stops(self) -> bool {
        !matches!(self, Self::Missed | Self::Passed)
    }
}

impl PartitionTrouble {
    /// A description for the operator.
    pub fn what(&self) -> String {
        let (from, to) = (self.from, self.to);
        match self.trouble {
            Trouble::Diverged => format!(
                "the source cluster lost offsets {from} to {} after they were mirrored, so the two logs have diverged",
                to.0 - 1
            ),
            Trouble::Missed => format!(
                "the source cluster deleted offsets {from} to {} before they were mirrored",
                to.0 - 1
            ),
            Trouble::Passed if to > from => format!(
                "another producer wrote {} on the source cluster during a write of the reverse link; records from this cluster follow at offset {to}",
                match to.0 - 1 {
                    last if last == from.0 => format!("offset {from}"),
                    last => format!("offsets {from} to {last}"),
                }
            ),
            Trouble::Passed => format!(
                "the source cluster may have records from offset {from} onward that are missing on this cluster; the reverse link appended its records after those"
            ),
            Trouble::MadeAgain => {
                "the topic was deleted and recreated on the source cluster".to_owned()
            }
            Trouble::Unreadable => format!(
                "the source cluster's records starting at offset {from} cannot be mirrored: \
                 they are corrupt or use a format older than Kafka 0.11"
            ),
        }
    }
}

impl LinkedTopic {
    /// The offset of the first record written in this cluster, if known. A partition that was added in this cluster has no mirrored records.
    pub fn own_from(&self, partition: PartitionId) -> Option<i64> {
        let at = usize::try_from(partition.0).ok()?;
        let from = self.own_from.get(at).copied().unwrap_or(0);
        (self.state == MirrorState::Own && from >= 0).then_some(from)
    }

    /// The offset from which the source may have records that the reverse link did not write.
    pub fn passed_at(&self, partition: PartitionId) -> Option<i64> {
        let troubles = self.troubles.iter();
        let passed =
            troubles.filter(|of| (of.partition, of.trouble) == (partition, Trouble::Passed));
        passed.map(|of| of.from.0).min()
    }

    /// Explains why promoting the topic would lose records.
    pub fn why_stopped(&self) -> Option<String> {
        let trouble = self.troubles.iter().find(|known| known.trouble.stops())?;
        Some(format!(
            "Mirroring of {}-{} has stopped: {}. Delete the mirror topic to copy it again, or use --as-it-is to promote it with the records mirrored so far",
            self.name,
            trouble.partition,
            trouble.what()
        ))
    }

    /// Whether mirroring of a partition has stopped until an operator acts.
    pub fn has_stopped(&self) -> bool {
        self.state != MirrorState::Own && self.troubles.iter().any(|known| known.trouble.stops())
    }

    pub fn is_stopped(&self, partition: PartitionId) -> bool {
        let mut of_it = self
            .troubles
            .iter()
            .filter(|known| known.partition == partition);
        of_it.any(|known| known.trouble.stops())
    }
}

/// Cheap to clone, like the rest of the image.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LinksImage {
    links: Arc<SmallMap<Arc<str>, Arc<Link>>>,
    topics: OrdMap<Arc<str>, Arc<LinkedTopic>>,
    /// Each link's other state, by link name.
    beside: Arc<SmallMap<Arc<str>, LinkState>>,
    /// The replication factor that each imported topic should reach, by topic name.
    copies: OrdMap<Arc<str>, i16>,
    /// These ids are kept after their topics and links are deleted.
    pub(crate) taken_ids: OrdSet<TopicId>,
}

/// A link's state other than its topics.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct LinkState {
    groups: OrdMap<Arc<str>, Arc<LinkedGroup>>,
    notes: Arc<SmallMap<NodeId, Arc<Notes>>>,
    brought: OrdSet<Grant>,
    /// Topics that were promoted, and then deleted here.
    deleted: OrdSet<Arc<str>>,
}

impl LinksImage {
    pub fn link(&self, name: &str) -> Option<&Arc<Link>> {
        self.links.get(name)
    }

    /// In name order.
    pub fn links(&self) -> impl Iterator<Item = &Arc<Link>> {
        self.links.values()
    }

    /// A topic of an existing link.
    pub fn topic(&self, name: &str) -> Option<&Arc<LinkedTopic>> {
        self.copied_topic(name)
            .filter(|topic| topic.link != DELETED_LINK)
    }

    /// Like `topic`, including the topics of deleted links.
    pub fn copied_topic(&self, name: &str) -> Option<&Arc<LinkedTopic>> {
        self.topics.get(name)
    }

    /// All promoted topics, including those of deleted links.
    pub fn promoted_topics(&self) -> impl Iterator<Item = &Arc<LinkedTopic>> {
        let topics = self.topics.values();
        topics.filter(|topic| topic.state == MirrorState::Own)
    }

    /// The topics of one link, in name order.
    pub fn topics_of(&self, link: &str) -> impl Iterator<Item = &Arc<LinkedTopic>> {
        self.topics.values().filter(move |topic| topic.link == link)
    }

    pub fn group(&self, link: &str, name: &str) -> Option<&Arc<LinkedGroup>> {
        self.beside.get(link)?.groups.get(name)
    }

    pub fn groups_of(&self, link: &str) -> impl Iterator<Item = &Arc<LinkedGroup>> {
        let beside = self.beside.get(link).into_iter();
        beside.flat_map(|beside| beside.groups.values())
    }

    /// A node's latest notes.
    pub fn notes(&self, link: &str, node: NodeId) -> &[Note] {
        let beside = self.beside.get(link);
        let notes = beside.and_then(|beside| beside.notes.get(&node));
        notes.map_or(&[][..], |notes| notes.notes.as_slice())
    }

    /// The ACLs and quotas that a link has created in this cluster.
    pub fn brought(&self, link: &str) -> impl Iterator<Item = &Grant> {
        let beside = self.beside.get(link).into_iter();
        beside.flat_map(|beside| beside.brought.iter())
    }

    /// Whether a topic of this link was promoted, and then deleted here.
    pub fn was_deleted(&self, link: &str, topic: &str) -> bool {
        let beside = self.beside.get(link);
        beside.is_some_and(|beside| beside.deleted.contains(topic))
    }

    /// Whether a topic of this link was ever promoted.
    pub fn has_promoted(&self, link: &str) -> bool {
        let beside = self.beside.get(link);
        let mut topics = self.topics_of(link);
        beside.is_some_and(|beside| !beside.deleted.is_empty())
            || topics.any(|topic| topic.state == MirrorState::Own)
    }

    /// One topic's entry in `wanted_copies`.
    pub(crate) fn wanted_replicas(&self, topic: &str) -> Option<i16> {
        self.copies.get(topic).copied()
    }

    /// The topics that gain replicas when brokers join, with the number that they should get (`topics/replication.rs`).
    pub fn wanted_copies(&self) -> impl Iterator<Item = (&str, i16)> {
        self.copies.iter().map(|(topic, count)| (&**topic, *count))
    }

    fn state_mut(&mut self, link: &str) -> Option<&mut LinkState> {
        Arc::make_mut(&mut self.beside).get_mut(link)
    }

    pub fn replay(&mut self, record: &LinkRecord) {
        match record {
            LinkRecord::Link(link) => {
                let name: Arc<str> = link.name.as_str().into();
                Arc::make_mut(&mut self.beside)
                    .entry(Arc::clone(&name))
                    .or_default();
                Arc::make_mut(&mut self.links).insert(name, Arc::new(link.clone()));
            }
            LinkRecord::RemoveLink(name) => {
                Arc::make_mut(&mut self.links).remove(name.as_str());
                Arc::make_mut(&mut self.beside).remove(name.as_str());
                let left = self.topics.iter().filter(|(_, topic)| topic.link != *name);
                self.topics = left
                    .map(|(name, topic)| (name.clone(), topic.clone()))
                    .collect();
            }
            LinkRecord::Topic(topic) => {
                let name = topic.name.as_str().into();
                self.topics.insert(name, Arc::new(topic.clone()));
            }
            LinkRecord::Group(group) => {
                if let Some(beside) = self.state_mut(&group.link) {
                    let name = group.name.as_str().into();
                    beside.groups.insert(name, Arc::new(group.clone()));
                }
            }
            LinkRecord::Notes(notes) => {
                if let Some(beside) = self.state_mut(&notes.link) {
                    Arc::make_mut(&mut beside.notes).insert(notes.node, Arc::new(notes.clone()));
                }
            }
            LinkRecord::Brought(brought) => {
                if let Some(beside) = self.state_mut(&brought.link) {
                    match brought.is_there {
                        true => beside.brought.insert(brought.grant.clone()),
                        false => beside.brought.remove(&brought.grant),
                    };
                }
            }
            LinkRecord::Deleted(deleted) => {
                if let Some(beside) = self.state_mut(&deleted.link) {
                    beside.deleted.insert(deleted.topic.as_str().into());
                }
            }
            LinkRecord::IdTaken(id) => {
                self.taken_ids.insert(*id);
            }
            LinkRecord::Copies(copies) => {
                match copies.wanted {
                    Some(count) => self.copies.insert(copies.topic.as_str().into(), count),
                    None => self.copies.remove(copies.topic.as_str()),
                };
            }
        }
    }

    /// Called when the topic is deleted in this cluster. If it was still a mirror topic, the link copies it again.
    pub(crate) fn forget_topic(&mut self, name: &str) {
        self.topics.remove(name);
        self.copies.remove(name);
    }

    /// The records that rebuild this image.
    pub fn records(&self) -> impl Iterator<Item = LinkRecord> {
        let links = self.links().map(|link| LinkRecord::Link((**link).clone()));
        let topics = self.topics.values();
        let topics = topics.map(|topic| LinkRecord::Topic((**topic).clone()));
        let beside = self.beside.iter().flat_map(|(link, beside)| {
            let groups = beside.groups.values();
            let groups = groups.map(|group| LinkRecord::Group((**group).clone()));
            let notes = beside.notes.values();
            let notes = notes.map(|notes| LinkRecord::Notes((**notes).clone()));
            let brought = beside.brought.iter().map(move |grant| {
                LinkRecord::Brought(Brought {
                    link: link.to_string(),
                    grant: grant.clone(),
                    is_there: true,
                })
            });
            let deleted = beside.deleted.iter().map(move |topic| {
                LinkRecord::Deleted(Deleted {
                    link: link.to_string(),
                    topic: topic.to_string(),
                })
            });
            groups.chain(notes).chain(brought).chain(deleted)
        });
        let copies = self.wanted_copies().map(|(topic, count)| {
            LinkRecord::Copies(Copies {
                topic: topic.to_owned(),
                wanted: Some(count),
            })
        });
        let ids = self.taken_ids.iter().copied().map(LinkRecord::IdTaken);
        links.chain(topics).chain(beside).chain(copies).chain(ids)
    }
}
