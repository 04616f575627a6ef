//! The records of streams groups, byte-compatible with Kafka's.
//!
//! By key version: 17 the group epoch, 19 a member, 20 and 21 the target assignment, 22 a member's current assignment, 23 the topology.
//! No Kafka release writes key version 18, or a topology with a regular expression.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::task::{Duties, HeldDuties, Role, Task, by_subtopology};
use super::topology::{CopartitionGroup, InternalTopic, Pairs, Subtopology, Topology};
use crate::consumer::records::{self as parts, TargetMetadata};
use dohle_base::cold::CollectMap;
use dohle_protocol::record_bytes::{Malformed, Reader, Writer};

const GROUP_KEY: i16 = 17;
const MEMBER_KEY: i16 = 19;
const TARGET_METADATA_KEY: i16 = 20;
const TARGET_KEY: i16 = 21;
const CURRENT_KEY: i16 = 22;
const TOPOLOGY_KEY: i16 = 23;

/// The value of `validated_topology_epoch` until all required topics of a topology exist.
pub const NOT_VALIDATED: i32 = -1;

/// A record of one group; a value of `None` is a tombstone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StreamsRecord {
    Group(Option<Arc<GroupValue>>),
    Member(Arc<str>, Option<Arc<MemberMetadata>>),
    TargetMetadata(Option<TargetMetadata>),
    Target(Arc<str>, Option<Arc<Duties>>),
    Current(Arc<str>, Option<Arc<CurrentAssignment>>),
    Topology(Option<Arc<Topology>>),
}

/// A group epoch, and the inputs for which it was started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupValue {
    pub epoch: i32,
    pub metadata_hash: i64,
    /// The epoch of the topology whose topics all exist.
    pub validated_topology_epoch: i32,
    pub assignment_configs: Pairs,
}

/// Where a process answers interactive queries.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Endpoint {
    pub host: Arc<str>,
    pub port: u16,
}

/// The metadata that a member reports about itself.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MemberMetadata {
    pub instance_id: Option<Arc<str>>,
    pub rack_id: Option<Arc<str>>,
    pub client_id: Arc<str>,
    /// In Java's address format: `/127.0.0.1`.
    pub client_host: Arc<str>,
    pub rebalance_timeout_ms: i32,
    pub topology_epoch: i32,
    /// The same for all threads of a process.
    pub process_id: Arc<str>,
    pub endpoint: Option<Endpoint>,
    pub tags: BTreeMap<Arc<str>, Arc<str>>,
}

/// A member's progress toward its target assignment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum MemberState {
    #[default]
    Stable = 1,
    /// The member must revoke tasks before it can move to the next epoch.
    UnrevokedTasks = 2,
    /// The member is waiting for tasks that other members have not yet revoked.
    UnreleasedTasks = 3,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CurrentAssignment {
    pub epoch: i32,
    pub previous_epoch: i32,
    pub state: MemberState,
    pub assigned: HeldDuties,
    pub pending_revocation: HeldDuties,
}

impl StreamsRecord {
    /// Whether this key version belongs to a streams group record.
    pub fn has_key(version: i16) -> bool {
        matches!(version, GROUP_KEY | MEMBER_KEY..=TOPOLOGY_KEY)
    }

    pub fn is_tombstone(&self) -> bool {
        matches!(
            self,
            Self::Group(None)
                | Self::Member(_, None)
                | Self::TargetMetadata(None)
                | Self::Target(_, None)
                | Self::Current(_, None)
                | Self::Topology(None)
        )
    }

    /// The record's key version, and its member id if it has one.
    pub fn key(&self) -> (i16, Option<&Arc<str>>) {
        match self {
            Self::Group(_) => (GROUP_KEY, None),
            Self::Member(member, _) => (MEMBER_KEY, Some(member)),
            Self::TargetMetadata(_) => (TARGET_METADATA_KEY, None),
            Self::Target(member, _) => (TARGET_KEY, Some(member)),
            Self::Current(member, _) => (CURRENT_KEY, Some(member)),
            Self::Topology(_) => (TOPOLOGY_KEY, None),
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
            Self::Group(Some(group)) => encode_group(group, out),
            Self::Member(_, Some(member)) => encode_member(member, out),
            Self::TargetMetadata(Some(target)) => parts::encode_metadata(*target, out),
            Self::Target(_, Some(target)) => encode_target(target, out),
            Self::Current(_, Some(current)) => encode_current(current, out),
            Self::Topology(Some(topology)) => encode_topology(topology, out),
            _ => return (key.bytes, None),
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
            GROUP_KEY => Self::Group(shared(value, decode_group)?),
            MEMBER_KEY => Self::Member(key.string()?, shared(value, decode_member)?),
            TARGET_METADATA_KEY => {
                Self::TargetMetadata(value.map(parts::decode_metadata).transpose()?)
            }
            TARGET_KEY => Self::Target(key.string()?, shared(value, decode_target)?),
            CURRENT_KEY => Self::Current(key.string()?, shared(value, decode_current)?),
            _ => Self::Topology(shared(value, decode_topology)?),
        })
    }
}

fn shared<T>(
    value: Option<&mut Reader<'_>>,
    decode: impl FnOnce(&mut Reader<'_>) -> Result<T, Malformed>,
) -> Result<Option<Arc<T>>, Malformed> {
    value.map(|value| decode(value).map(Arc::new)).transpose()
}

fn write_array<T>(out: &mut Writer, all: &[T], write: impl Fn(&mut Writer, &T)) {
    out.array_length(all.len());
    for item in all {
        write(out, item);
    }
}

fn read_array<'a, T>(
    value: &mut Reader<'a>,
    read: impl Fn(&mut Reader<'a>) -> Result<T, Malformed>,
) -> Result<Vec<T>, Malformed> {
    let count = value.nullable_array_length()?.unwrap_or(0);
    (0..count).map(|_| read(value)).collect()
}

/// The bytes of a tagged field.
fn written(write: impl FnOnce(&mut Writer)) -> Vec<u8> {
    let mut out = Writer {
        bytes: Vec::new(),
        flexible: true,
    };
    write(&mut out);
    out.bytes
}

/// Returns a reader for each tagged field at the end of a struct.
fn read_tags<'a>(value: &mut Reader<'a>) -> Result<BTreeMap<u32, Reader<'a>>, Malformed> {
    let mut fields = BTreeMap::new();
    value.tagged_fields(|tag, bytes| {
        let mut field = Reader::new(bytes);
        field.flexible = true;
        fields.insert(tag, field);
    })?;
    Ok(fields)
}

/// Skips the tagged fields at the end of a struct.
fn ended<T>(value: &mut Reader<'_>, read: T) -> Result<T, Malformed> {
    value.tagged_fields(|_, _| ())?;
    Ok(read)
}

fn write_pairs(out: &mut Writer, pairs: &Pairs) {
    write_array(out, pairs, |out, (name, value)| {
        out.string(name);
        out.string(value);
        out.no_tagged_fields();
    });
}

fn read_pairs(value: &mut Reader<'_>) -> Result<Pairs, Malformed> {
    read_array(value, |value| {
        let pair = (value.string()?, value.string()?);
        ended(value, pair)
    })
}

fn encode_group(group: &GroupValue, out: &mut Writer) {
    out.int32(group.epoch);
    out.int64(group.metadata_hash);
    let mut tags = Vec::new();
    if group.validated_topology_epoch != NOT_VALIDATED {
        tags.push((0, written(|out| out.int32(group.validated_topology_epoch))));
    }
    if !group.assignment_configs.is_empty() {
        let configs = written(|out| write_pairs(out, &group.assignment_configs));
        tags.push((1, configs));
    }
    out.tagged_fields(&tags);
}

fn decode_group(value: &mut Reader<'_>) -> Result<GroupValue, Malformed> {
    let (epoch, metadata_hash) = (value.int32()?, value.int64()?);
    let mut tags = read_tags(value)?;
    let validated = tags.get_mut(&0).map(Reader::int32).transpose()?;
    let configs = tags.get_mut(&1).map(read_pairs).transpose()?;
    Ok(GroupValue {
        epoch,
        metadata_hash,
        validated_topology_epoch: validated.unwrap_or(NOT_VALIDATED),
        assignment_configs: configs.unwrap_or_default(),
    })
}

/// The size of a member's record in bytes.
pub(super) fn size_of_member(member: &MemberMetadata) -> usize {
    written(|out| encode_member(member, out)).len()
}

fn encode_member(member: &MemberMetadata, out: &mut Writer) {
    out.nullable_string(member.instance_id.as_deref());
    out.nullable_string(member.rack_id.as_deref());
    out.string(&member.client_id);
    out.string(&member.client_host);
    out.int32(member.rebalance_timeout_ms);
    out.int32(member.topology_epoch);
    out.string(&member.process_id);
    match &member.endpoint {
        None => out.int8(-1),
        Some(endpoint) => {
            out.int8(1);
            out.string(&endpoint.host);
            out.int16(endpoint.port.cast_signed());
            out.no_tagged_fields();
        }
    }
    write_pairs(out, &member.tags.clone().into_iter().collect());
    out.no_tagged_fields();
}

fn decode_member(value: &mut Reader<'_>) -> Result<MemberMetadata, Malformed> {
    let member = MemberMetadata {
        instance_id: value.nullable_string()?,
        rack_id: value.nullable_string()?,
        client_id: value.string()?,
        client_host: value.string()?,
        rebalance_timeout_ms: value.int32()?,
        topology_epoch: value.int32()?,
        process_id: value.string()?,
        endpoint: match value.int8()? {
            ..0 => None,
            _ => {
                let (host, port) = (value.string()?, value.int16()?.cast_unsigned());
                Some(ended(value, Endpoint { host, port })?)
            }
        },
        tags: read_pairs(value)?.into_iter().collect_map(),
    };
    ended(value, member)
}

fn encode_target(target: &Duties, out: &mut Writer) {
    let duties = target.iter().map(|d| (d.clone(), 0)).collect_map();
    encode_duties(&duties, false, out);
    out.no_tagged_fields();
}

fn decode_target(value: &mut Reader<'_>) -> Result<Duties, Malformed> {
    let duties = decode_duties(value, 0)?;
    ended(value, duties.into_keys().collect())
}

/// Writes one list per role.
fn encode_duties(duties: &HeldDuties, with_epochs: bool, out: &mut Writer) {
    for role in Role::ALL {
        let subtopologies = by_subtopology(duties.keys(), role);
        let mut epochs = duties
            .iter()
            .filter(|((task_role, _), _)| *task_role == role);
        out.array_length(subtopologies.len());
        for (subtopology, partitions) in subtopologies {
            out.string(subtopology);
            write_array(out, &partitions, |out, partition| out.int32(*partition));
            if with_epochs && role == Role::Active {
                let epochs = epochs.by_ref().take(partitions.len());
                let epochs: Vec<i32> = epochs.map(|(_, epoch)| *epoch).collect();
                out.tagged_field(0, |out| write_array(out, &epochs, |out, e| out.int32(*e)));
            } else {
                out.no_tagged_fields();
            }
        }
    }
}

/// `epoch` is the default for active tasks without an assignment epoch.
fn decode_duties(value: &mut Reader<'_>, epoch: i32) -> Result<HeldDuties, Malformed> {
    let mut duties = HeldDuties::new();
    for role in Role::ALL {
        for _ in 0..value.array_length()? {
            let subtopology = value.string()?;
            let partitions = read_array(value, Reader::int32)?;
            let epochs = match read_tags(value)?.get_mut(&0) {
                Some(field) => read_array(field, Reader::int32)?,
                None => Vec::new(),
            };
            for (at, partition) in partitions.into_iter().enumerate() {
                let task = Task {
                    subtopology: subtopology.clone(),
                    partition,
                };
                let since = match role {
                    Role::Active => epochs.get(at).copied().unwrap_or(epoch),
                    Role::Standby | Role::Warmup => 0,
                };
                duties.insert((role, task), since);
            }
        }
    }
    Ok(duties)
}

fn encode_current(current: &CurrentAssignment, out: &mut Writer) {
    out.int32(current.epoch);
    out.int32(current.previous_epoch);
    out.int8(current.state as i8);
    encode_duties(&current.assigned, true, out);
    encode_duties(&current.pending_revocation, true, out);
    out.no_tagged_fields();
}

fn decode_current(value: &mut Reader<'_>) -> Result<CurrentAssignment, Malformed> {
    let epoch = value.int32()?;
    let current = CurrentAssignment {
        epoch,
        previous_epoch: value.int32()?,
        state: match value.int8()? {
            1 => MemberState::Stable,
            3 => MemberState::UnreleasedTasks,
            // Unknown states from newer Kafka versions also map to this state. The member keeps all its tasks until it reports which ones it owns.
            _ => MemberState::UnrevokedTasks,
        },
        assigned: decode_duties(value, epoch.max(0))?,
        pending_revocation: decode_duties(value, epoch.max(0))?,
    };
    ended(value, current)
}

/// The size of a topology's record in bytes.
pub(super) fn size_of_topology(topology: &Topology) -> usize {
    written(|out| encode_topology(topology, out)).len()
}

fn encode_topology(topology: &Topology, out: &mut Writer) {
    let names = |out: &mut Writer, all: &[Arc<str>]| write_array(out, all, |out, t| out.string(t));
    let places = |out: &mut Writer, all: &[i16]| write_array(out, all, |out, at| out.int16(*at));
    out.int32(topology.epoch);
    write_array(out, &topology.subtopologies, |out, subtopology| {
        out.string(&subtopology.id);
        names(out, &subtopology.source_topics);
        names(out, &[]);
        write_array(out, &subtopology.changelog_topics, encode_topic);
        names(out, &subtopology.repartition_sink_topics);
        write_array(out, &subtopology.repartition_source_topics, encode_topic);
        write_array(out, &subtopology.copartition_groups, |out, group| {
            places(out, &group.source_topics);
            places(out, &[]);
            places(out, &group.repartition_source_topics);
            out.no_tagged_fields();
        });
        out.no_tagged_fields();
    });
    out.no_tagged_fields();
}

fn encode_topic(out: &mut Writer, topic: &InternalTopic) {
    out.string(&topic.name);
    out.int32(topic.partitions);
    out.int16(topic.replication_factor);
    write_pairs(out, &topic.configs);
    out.no_tagged_fields();
}

fn decode_topology(value: &mut Reader<'_>) -> Result<Topology, Malformed> {
    let topology = Topology::new(value.int32()?, read_array(value, decode_subtopology)?);
    ended(value, topology)
}

fn decode_subtopology(value: &mut Reader<'_>) -> Result<Subtopology, Malformed> {
    let (id, source_topics) = (value.string()?, read_array(value, Reader::string)?);
    read_array(value, Reader::string)?;
    let subtopology = Subtopology {
        id,
        source_topics,
        changelog_topics: read_array(value, decode_topic)?,
        repartition_sink_topics: read_array(value, Reader::string)?,
        repartition_source_topics: read_array(value, decode_topic)?,
        copartition_groups: read_array(value, |value| {
            let source_topics = read_array(value, Reader::int16)?;
            read_array(value, Reader::int16)?;
            let group = CopartitionGroup {
                source_topics,
                repartition_source_topics: read_array(value, Reader::int16)?,
            };
            ended(value, group)
        })?,
    };
    ended(value, subtopology)
}

fn decode_topic(value: &mut Reader<'_>) -> Result<InternalTopic, Malformed> {
    let topic = InternalTopic {
        name: value.string()?,
        partitions: value.int32()?,
        replication_factor: value.int16()?,
        configs: read_pairs(value)?,
    };
    ended(value, topic)
}

#[cfg(test)]
mod tests;
