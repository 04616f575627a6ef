//! The records of share groups, byte-compatible with Kafka's.
//!
//! By key version: 10 a member, 11 the group epoch, 12 and 13 the target assignment, 14 a member's current assignment, 15 the partitions
//! whose state is being initialized, is initialized, or is being deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::consumer::TopicPartitions;
use crate::consumer::records::{self as parts, GroupValue, TargetMetadata};
use dohle_base::types::TopicId;
use dohle_protocol::record_bytes::{Malformed, Reader, Writer};

pub const MEMBER_KEY: i16 = 10;
pub const GROUP_KEY: i16 = 11;
pub const TARGET_METADATA_KEY: i16 = 12;
pub const TARGET_KEY: i16 = 13;
pub const CURRENT_KEY: i16 = 14;
pub const STATE_KEY: i16 = 15;

/// Members of a share group are always in the stable state.
const STABLE: i8 = 0;

/// A record of one group; a value of `None` is a tombstone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ShareRecord {
    Member(Arc<str>, Option<Arc<MemberMetadata>>),
    Group(Option<GroupValue>),
    TargetMetadata(Option<TargetMetadata>),
    Target(Arc<str>, Option<Arc<TopicPartitions>>),
    Current(Arc<str>, Option<Arc<CurrentAssignment>>),
    State(Option<Arc<StateTopics>>),
}

/// The metadata that a member reports about itself.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MemberMetadata {
    pub rack_id: Option<Arc<str>>,
    pub client_id: Arc<str>,
    /// In Java's address format: `/127.0.0.1`.
    pub client_host: Arc<str>,
    pub subscribed_topic_names: BTreeSet<Arc<str>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CurrentAssignment {
    pub epoch: i32,
    pub previous_epoch: i32,
    pub assigned: TopicPartitions,
}

/// A topic and some of its partitions.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NamedPartitions {
    pub name: Arc<str>,
    pub partitions: BTreeSet<i32>,
}

/// The partitions for which the share coordinator has the group's state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StateTopics {
    pub initializing: BTreeMap<TopicId, NamedPartitions>,
    pub initialized: BTreeMap<TopicId, NamedPartitions>,
    /// The topics whose state is being deleted, with their names.
    pub deleting: BTreeMap<TopicId, Arc<str>>,
}

impl ShareRecord {
    /// Whether this key version belongs to a share group record.
    pub fn has_key(version: i16) -> bool {
        matches!(version, MEMBER_KEY..=STATE_KEY)
    }

    pub fn is_tombstone(&self) -> bool {
        match self {
            Self::Member(_, value) => value.is_none(),
            Self::Group(value) => value.is_none(),
            Self::TargetMetadata(value) => value.is_none(),
            Self::Target(_, value) => value.is_none(),
            Self::Current(_, value) => value.is_none(),
            Self::State(value) => value.is_none(),
        }
    }

    fn key(&self) -> (i16, Option<&Arc<str>>) {
        match self {
            Self::Member(member, _) => (MEMBER_KEY, Some(member)),
            Self::Group(_) => (GROUP_KEY, None),
            Self::TargetMetadata(_) => (TARGET_METADATA_KEY, None),
            Self::Target(member, _) => (TARGET_KEY, Some(member)),
            Self::Current(member, _) => (CURRENT_KEY, Some(member)),
            Self::State(_) => (STATE_KEY, None),
        }
    }

    /// The bytes of the key, and of the value unless this is a tombstone.
    pub fn encode(&self, group: &str) -> (Vec<u8>, Option<Vec<u8>>) {
        let (version, name) = self.key();
        let mut key = Writer::new(version, false);
        key.string(group);
        if let Some(name) = name {
            key.string(name);
        }
        let mut value = Writer::new(0, true);
        let out = &mut value;
        match self {
            _ if self.is_tombstone() => return (key.bytes, None),
            Self::Member(_, member) => member.iter().for_each(|fields| encode_member(fields, out)),
            Self::Group(group) => group.iter().for_each(|group| {
                out.int32(group.epoch);
                out.int64(group.metadata_hash);
                out.no_tagged_fields();
            }),
            Self::TargetMetadata(target) => {
                target
                    .iter()
                    .for_each(|fields| parts::encode_metadata(*fields, out));
            }
            Self::Target(_, target) => {
                target
                    .iter()
                    .for_each(|fields| parts::encode_target(fields, out));
            }
            Self::Current(_, current) => current.iter().for_each(|current| {
                out.int32(current.epoch);
                out.int32(current.previous_epoch);
                out.int8(STABLE);
                parts::encode_target(&current.assigned, out);
            }),
            Self::State(state) => state.iter().for_each(|state| encode_state(state, out)),
        }
        (key.bytes, Some(value.bytes))
    }

    /// Decodes a record. `key` starts after the group id, and the value starts after its version.
    pub fn decode(
        version: i16,
        key: &mut Reader<'_>,
        value: Option<&mut Reader<'_>>,
    ) -> Result<Self, Malformed> {
        Ok(match version {
            MEMBER_KEY => Self::Member(key.string()?, shared(value, decode_member)?),
            GROUP_KEY => Self::Group(value.map(decode_group).transpose()?),
            TARGET_METADATA_KEY => {
                Self::TargetMetadata(value.map(parts::decode_metadata).transpose()?)
            }
            TARGET_KEY => Self::Target(key.string()?, shared(value, parts::decode_target)?),
            CURRENT_KEY => Self::Current(key.string()?, shared(value, decode_current)?),
            _ => Self::State(shared(value, decode_state)?),
        })
    }
}

fn shared<T>(
    value: Option<&mut Reader<'_>>,
    decode: impl FnOnce(&mut Reader<'_>) -> Result<T, Malformed>,
) -> Result<Option<Arc<T>>, Malformed> {
    value.map(|value| decode(value).map(Arc::new)).transpose()
}

fn decode_group(value: &mut Reader<'_>) -> Result<GroupValue, Malformed> {
    let group = GroupValue {
        epoch: value.int32()?,
        metadata_hash: value.int64()?,
    };
    value.tagged_fields(|_, _| ())?;
    Ok(group)
}

fn encode_member(member: &MemberMetadata, out: &mut Writer) {
    out.nullable_string(member.rack_id.as_deref());
    out.string(&member.client_id);
    out.string(&member.client_host);
    out.array_length(member.subscribed_topic_names.len());
    for topic in &member.subscribed_topic_names {
        out.string(topic);
    }
    out.no_tagged_fields();
}

fn decode_member(value: &mut Reader<'_>) -> Result<MemberMetadata, Malformed> {
    let member = MemberMetadata {
        rack_id: value.nullable_string()?,
        client_id: value.string()?,
        client_host: value.string()?,
        subscribed_topic_names: (0..value.array_length()?)
            .map(|_| value.string())
            .collect::<Result<_, _>>()?,
    };
    value.tagged_fields(|_, _| ())?;
    Ok(member)
}

fn decode_current(value: &mut Reader<'_>) -> Result<CurrentAssignment, Malformed> {
    let (epoch, previous_epoch) = (value.int32()?, value.int32()?);
    value.int8()?;
    Ok(CurrentAssignment {
        epoch,
        previous_epoch,
        assigned: parts::decode_target(value)?,
    })
}

fn encode_state(state: &StateTopics, out: &mut Writer) {
    for topics in [&state.initializing, &state.initialized] {
        out.array_length(topics.len());
        for (topic, NamedPartitions { name, partitions }) in topics {
            out.uuid(topic.0);
            out.string(name);
            out.array_length(partitions.len());
            for partition in partitions {
                out.int32(*partition);
            }
            out.no_tagged_fields();
        }
    }
    out.array_length(state.deleting.len());
    for (topic, name) in &state.deleting {
        out.uuid(topic.0);
        out.string(name);
        out.no_tagged_fields();
    }
    out.no_tagged_fields();
}

fn decode_state(value: &mut Reader<'_>) -> Result<StateTopics, Malformed> {
    let mut state = StateTopics::default();
    for topics in [&mut state.initializing, &mut state.initialized] {
        for _ in 0..value.array_length()? {
            let topic = TopicId(value.uuid()?);
            let named = NamedPartitions {
                name: value.string()?,
                partitions: (0..value.array_length()?)
                    .map(|_| value.int32())
                    .collect::<Result<_, _>>()?,
            };
            value.tagged_fields(|_, _| ())?;
            topics.insert(topic, named);
        }
    }
    for _ in 0..value.array_length()? {
        let topic = TopicId(value.uuid()?);
        state.deleting.insert(topic, value.string()?);
        value.tagged_fields(|_, _| ())?;
    }
    value.tagged_fields(|_, _| ())?;
    Ok(state)
}
