//! The cluster link part of the metadata image, and its records: links, their topics and groups, and each node's status reports.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::access::{Brought, Grant};
use dohle_base::types::{LeaderEpoch, NodeId, Offset, PartitionId, TopicId};

/// The `link` of a promoted topic after its link is deleted. No link can have this name, so earlier releases ignore such a topic.
pub(super) const DELETED_LINK: &str = "";

/// Under the rules of `records`.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum LinkRecord {
    /// In the place of the one that has its name.
    #[n(0)]
    Link(#[n(0)] Link),
    /// With its topics, as far as links go.
    #[n(1)]
    RemoveLink(#[n(0)] String),
    /// In the place of what was known of the topic.
    #[n(2)]
    Topic(#[n(0)] LinkedTopic),
    #[n(3)]
    Group(#[n(0)] LinkedGroup),
    /// In the place of what the node said before.
    #[n(4)]
    Notes(#[n(0)] Notes),
    #[n(5)]
    Brought(#[n(0)] Brought),
    #[n(6)]
    Copies(#[n(0)] Copies),
    /// A topic that was this cluster's own is deleted: the link does not bring it again.
    #[n(7)]
    Deleted(#[n(0)] Deleted),
    /// A topic has got this id from another cluster. No other one gets it: logs, offsets and clients tell topics of one name apart by their ids.
    #[n(20)]
    IdTaken(#[n(0)] TopicId),
}

/// Another cluster that topics come from.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Link {
    #[n(0)]
    pub name: String,
    /// `host:port`, several by commas.
    #[n(1)]
    pub bootstrap: String,
    /// A file of client options, which every server has. Passwords stay in it: metadata is in every backup.
    #[n(2)]
    pub command_config: Option<String>,
    /// A regular expression for whole names.
    #[n(3)]
    pub topics: String,
    /// `None` until somebody asks for the way back.
    #[n(4)]
    pub returns: Option<Returns>,
    /// ACLs and quotas come, too.
    #[n(5)]
    pub copies_access: Option<bool>,
}

/// Whether the source gets what is written here.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cbor(index_only)]
#[serde(rename_all = "lowercase")]
pub enum Returns {
    #[n(0)]
    Running,
    /// It stops when all records and groups are back.
    #[n(1)]
    Finishing,
    #[n(2)]
    Stopped,
}

impl Link {
    pub fn writes_back(&self) -> bool {
        matches!(self.returns, Some(Returns::Running | Returns::Finishing))
    }

    /// Whether the same client reaches the source of both.
    pub fn has_source_of(&self, other: &Self) -> bool {
        (&self.bootstrap, &self.command_config) == (&other.bootstrap, &other.command_config)
    }
}

/// A group of which more is known than that it is the source's.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct LinkedGroup {
    #[n(0)]
    pub link: String,
    #[n(1)]
    pub name: String,
    #[n(2)]
    pub state: MirrorState,
    /// Somebody here has committed for it, or joined it: the link never sets it back.
    #[n(3)]
    pub is_read: bool,
}

/// What one node has to say of a link, so that every node can show it.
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
    /// Something does not get on.
    #[n(0)]
    Fails(#[n(0)] String),
    /// What a promotion, or the end of the way back, waits for.
    #[n(1)]
    Waits(#[n(0)] String),
    /// What does not come by the link.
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

/// How many replicas an imported topic is to get when there are servers for them; `None`: it has them.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Copies {
    #[n(0)]
    pub topic: String,
    #[n(1)]
    pub wanted: Option<i16>,
}

/// A topic that came, or comes, by a link. Its name is the same on both sides.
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
    /// Of partitions, those that go on among them.
    #[n(4)]
    pub troubles: Vec<PartitionTrouble>,
    /// Where this cluster's own records begin, by partition; empty until it is promoted, and -1 until its leader has said it.
    #[n(5)]
    pub own_from: Vec<i64>,
    /// From the last record that came until it took others: nobody could write that long.
    #[n(6)]
    pub closed_ms: Option<u64>,
    /// The last epoch of each partition under which it was copied; empty until it is promoted.
    #[n(7)]
    pub last_epochs: Vec<LeaderEpoch>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum MirrorState {
    #[n(0)]
    Mirrored,
    /// It becomes this cluster's own when everything has come.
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
    /// The offsets that it is about, the last one not included.
    #[n(2)]
    pub from: Offset,
    #[n(3)]
    pub to: Offset,
}

/// Where copying alone would lose records without a word.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Trouble {
    /// The source lacks records that are here: one of its replicas led that did not have them.
    #[n(0)]
    Diverged,
    /// The source deleted records before they were copied. Copying goes on behind them.
    #[n(1)]
    Missed,
    /// Another topic has the name at the source.
    #[n(2)]
    MadeAgain,
    /// The source has batches that cannot be kept as they are.
    #[n(3)]
    Unreadable,
    /// The reverse link wrote after unknown records on the source. Their offsets are known only if the range is not empty.
    #[n(4)]
    Passed,
}

impl Trouble {
    /// Whether nothing more is copied.
    pub fn stops(self) -> bool {
        !matches!(self, Self::Missed | Self::Passed)
    }
}

impl PartitionTrouble {
    /// In words, for whoever has to decide.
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
    /// Where this cluster's own records begin, if that is known. A partition that was added here has no others.
    pub fn own_from(&self, partition: PartitionId) -> Option<i64> {
        let at = usize::try_from(partition.0).ok()?;
        let from = self.own_from.get(at).copied().unwrap_or(0);
        (self.state == MirrorState::Own && from >= 0).then_some(from)
    }

    /// From which offset on the source has other records than those that were written back, if it may have any.
    pub fn passed_at(&self, partition: PartitionId) -> Option<i64> {
        let troubles = self.troubles.iter();
        let passed =
            troubles.filter(|of| (of.partition, of.trouble) == (partition, Trouble::Passed));
        passed.map(|of| of.from.0).min()
    }

    /// Why it cannot be promoted without a loss.
    pub fn why_stopped(&self) -> Option<String> {
        let trouble = self.troubles.iter().find(|known| known.trouble.stops())?;
        Some(format!(
            "Mirroring of {}-{} has stopped: {}. Delete the mirror topic to copy it again, or use --as-it-is to promote it with the records mirrored so far",
            self.name,
            trouble.partition,
            trouble.what()
        ))
    }

    /// Whether a part of it is not copied any more, until somebody decides.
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

/// Cheap to clone, as all of the image.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LinksImage {
    links: OrdMap<Arc<str>, Arc<Link>>,
    topics: OrdMap<Arc<str>, Arc<LinkedTopic>>,
    /// By link.
    beside: OrdMap<Arc<str>, Beside>,
    /// By topic.
    copies: OrdMap<Arc<str>, i16>,
    /// They outlast their topics and links.
    pub(super) taken_ids: OrdSet<TopicId>,
}

/// What a link has beside its topics.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Beside {
    groups: OrdMap<Arc<str>, Arc<LinkedGroup>>,
    notes: OrdMap<NodeId, Arc<Notes>>,
    brought: OrdSet<Grant>,
    /// Topics that were promoted, and then deleted here.
    deleted: OrdSet<String>,
}

impl LinksImage {
    pub fn link(&self, name: &str) -> Option<&Arc<Link>> {
        self.links.get(name)
    }

    /// By name.
    pub fn links(&self) -> impl Iterator<Item = &Arc<Link>> {
        self.links.values()
    }

    /// A topic of an existing link.
    pub fn topic(&self, name: &str) -> Option<&Arc<LinkedTopic>> {
        self.copied_topic(name)
            .filter(|topic| topic.link != DELETED_LINK)
    }

    /// Like `topic`, including the topics of deleted links.
    #[doc(hidden)]
    pub fn copied_topic(&self, name: &str) -> Option<&Arc<LinkedTopic>> {
        self.topics.get(name)
    }

    /// All promoted topics, including those of deleted links.
    #[doc(hidden)]
    pub fn promoted_topics(&self) -> impl Iterator<Item = &Arc<LinkedTopic>> {
        let topics = self.topics.values();
        topics.filter(|topic| topic.state == MirrorState::Own)
    }

    /// Of one link, by name.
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

    /// What a node has last said.
    pub fn notes(&self, link: &str, node: NodeId) -> &[Note] {
        let beside = self.beside.get(link);
        let said = beside.and_then(|beside| beside.notes.get(&node));
        said.map_or(&[][..], |said| said.notes.as_slice())
    }

    /// The ACLs and quotas that a link has made here.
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

    /// Imported topics that had more replicas than they have, and how many.
    pub fn wanted_copies(&self) -> impl Iterator<Item = (&str, i16)> {
        self.copies.iter().map(|(topic, count)| (&**topic, *count))
    }

    pub fn replay(&mut self, record: &LinkRecord) {
        match record {
            LinkRecord::Link(link) => {
                let name: Arc<str> = link.name.as_str().into();
                self.beside.entry(Arc::clone(&name)).or_default();
                self.links.insert(name, Arc::new(link.clone()));
            }
            LinkRecord::RemoveLink(name) => {
                self.links.remove(name.as_str());
                self.beside.remove(name.as_str());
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
                if let Some(beside) = self.beside.get_mut(group.link.as_str()) {
                    let name = group.name.as_str().into();
                    beside.groups.insert(name, Arc::new(group.clone()));
                }
            }
            LinkRecord::Notes(notes) => {
                if let Some(beside) = self.beside.get_mut(notes.link.as_str()) {
                    beside.notes.insert(notes.node, Arc::new(notes.clone()));
                }
            }
            LinkRecord::Brought(brought) => {
                if let Some(beside) = self.beside.get_mut(brought.link.as_str()) {
                    match brought.is_there {
                        true => beside.brought.insert(brought.grant.clone()),
                        false => beside.brought.remove(&brought.grant),
                    };
                }
            }
            LinkRecord::Deleted(deleted) => {
                if let Some(beside) = self.beside.get_mut(deleted.link.as_str()) {
                    beside.deleted.insert(deleted.topic.clone());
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

    /// It is deleted here. If it was still mirrored, it comes anew.
    pub(crate) fn forget_topic(&mut self, name: &str) {
        self.topics.remove(name);
        self.copies.remove(name);
    }

    /// What makes this image anew.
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
                    topic: topic.clone(),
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
