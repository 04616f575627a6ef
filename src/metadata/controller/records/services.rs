//! The typed metadata records of services, and the commands that change them. Only this module knows how they are stored.
//!
//! Release 0.6 cannot read a new variant of `Command` or `Record`. A record is therefore stored as a config
//! that no client can address, whose value is CBOR in base64. A command sets a config of the resource type `BROKER_LOGGER`, which no client
//! can send to the controller. A controller rejects a command that it does not know.
//!
//! | record | resource type | resource name | a release that does not know the record |
//! | --- | --- | --- | --- |
//! | `TierHead` | `BROKER_LOGGER` | the key | exits, because it would otherwise treat the tiered records as deleted |
//! | `QuorumSet` | `BROKER_LOGGER` | the key | exits, because it would otherwise elect a replica that lacks committed records |
//! | `Ownership` | `BROKER` | `bucket.owner` | keeps it unchanged |
//! | any `OpaqueRecord` | `BROKER` | `service/NAME/KEY` | keeps it unchanged |

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use imbl::OrdMap;
use minicbor::{Decode, Encode};

use super::{ConfigRecord, ConfigResourceType, Record};
use crate::brokers::vetting::hand_over::HandOver;
use crate::command::{AlterConfigOp, ApiError, Command};
use crate::decide::Environment;
use crate::links::restored_source::FollowRestore;
use crate::partitions::quorum::{AlterQuorum, QuorumSet};
use crate::recovery::topic_restore::RestoreCommand;
use crate::tiers::ownership::{Ownership, OwnershipCommand};
use crate::tiers::{self, TierCommand, TierHead};
use crate::topics::replication::FollowReplicas;
use crate::{ConfigResource, MetadataDelta, MetadataImage, ReplayError};
use dohle_base::config::ConfigText;
use dohle_base::error::ErrorCode;
use dohle_base::types::{NodeId, PartitionId, TopicId};

/// The resource type of commands, and of the entries in `MetadataDelta::configs` that stand for records.
const CARRIER: ConfigResourceType = ConfigResourceType::BrokerLogger;
const OPAQUE_PREFIX: &str = "service/";

/// A later release may only add optional fields to a record.
pub trait ServiceRecord: Encode<()> + for<'a> Decode<'a, ()> {
    /// Unique among all records, and the same in every release. It contains no slash.
    const NAME: &'static str;
    type Key: RecordKey;

    /// The stored record that sets or removes the value of `key`.
    fn to_record(key: &Self::Key, value: Option<&Self>) -> Record {
        let name = resource_name::<Self>(key);
        config_record(Self::NAME, name, value.map(encode))
    }
}

/// A record that only its service reads. The controller stores it without decoding it, so it needs no code there.
///
/// It must contain no secret, because the backup in the bucket copies it.
pub trait OpaqueRecord: ServiceRecord {
    /// The inverse of `to_record`. `None` for a removal or another kind of record.
    fn from_record(record: &Record) -> Option<(Self::Key, Self)> {
        let Record::Config(record) = record else {
            return None;
        };
        let key = record.resource_name.strip_prefix(&prefix::<Self>());
        let key = key.filter(|_| record.resource_type == ConfigResourceType::Broker)?;
        Self::Key::from_text(key).zip(decode(record.value.as_deref()?))
    }
}

/// Distinguishes the records of one type.
pub trait RecordKey: Sized {
    fn to_text(&self) -> String;
    fn from_text(text: &str) -> Option<Self>;
}

/// One record per cluster.
impl RecordKey for () {
    fn to_text(&self) -> String {
        String::new()
    }

    fn from_text(text: &str) -> Option<Self> {
        text.is_empty().then_some(())
    }
}

impl RecordKey for String {
    fn to_text(&self) -> String {
        self.clone()
    }

    fn from_text(text: &str) -> Option<Self> {
        Some(text.to_owned())
    }
}

impl RecordKey for NodeId {
    fn to_text(&self) -> String {
        self.to_string()
    }

    fn from_text(text: &str) -> Option<Self> {
        text.parse().ok().map(NodeId)
    }
}

impl RecordKey for TopicId {
    fn to_text(&self) -> String {
        self.to_string()
    }

    fn from_text(text: &str) -> Option<Self> {
        text.parse().ok()
    }
}

impl RecordKey for (TopicId, PartitionId) {
    fn to_text(&self) -> String {
        format!("{}/{}", self.0, self.1)
    }

    fn from_text(text: &str) -> Option<Self> {
        let (topic, index) = text.split_once('/')?;
        Some((topic.parse().ok()?, PartitionId(index.parse().ok()?)))
    }
}

/// A record that a release with an incompatible format has written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot decode the metadata record {0}")]
pub struct UnreadableRecord(String);

fn encode(value: &impl Encode<()>) -> ConfigText {
    // Writing to a vector cannot fail.
    let bytes = minicbor::to_vec(value).unwrap_or_default();
    STANDARD_NO_PAD.encode(bytes).into()
}

fn decode<T: for<'a> Decode<'a, ()>>(text: &str) -> Option<T> {
    minicbor::decode(&STANDARD_NO_PAD.decode(text).ok()?).ok()
}

/// The part of a resource name that precedes the key.
fn prefix<R: ServiceRecord>() -> String {
    match R::NAME {
        TierHead::NAME | QuorumSet::NAME => String::new(),
        Ownership::NAME => R::NAME.to_owned(),
        name => format!("{OPAQUE_PREFIX}{name}/"),
    }
}

fn resource_name<R: ServiceRecord>(key: &R::Key) -> String {
    prefix::<R>() + &key.to_text()
}

/// The `ServiceRecord::NAME` within the resource name of an opaque record.
fn opaque_type(resource_name: &str) -> Option<&str> {
    let (name, _) = resource_name.strip_prefix(OPAQUE_PREFIX)?.split_once('/')?;
    Some(name)
}

fn config_record(record_type: &str, resource_name: String, value: Option<ConfigText>) -> Record {
    Record::Config(ConfigRecord {
        resource_type: match record_type {
            TierHead::NAME | QuorumSet::NAME => CARRIER,
            _ => ConfigResourceType::Broker,
        },
        resource_name,
        key: record_type.into(),
        value,
    })
}

/// Wraps a command that changes a record of the type `R`.
pub(crate) fn command_for<R: ServiceRecord>(key: &R::Key, command: &impl Encode<()>) -> Command {
    let set = AlterConfigOp::set(R::NAME, encode(command));
    Command::alter_configs(
        ConfigResource::new(CARRIER, resource_name::<R>(key)),
        vec![set],
    )
}

impl TierCommand {
    /// The controller replies with `Reply::Done`.
    pub fn to_command(&self) -> Command {
        command_for::<TierHead>(&self.key, self)
    }
}

impl AlterQuorum {
    /// `None` for any other command, including a plain AlterPartition.
    pub fn of(command: &Command) -> Option<Self> {
        let (_, set) = carried_by(command)?;
        let value = set.value.as_deref();
        decode(value.filter(|_| set.name.as_str() == QuorumSet::NAME)?)
    }
}

/// The resource name and the operation of a command that `command_for` has created.
fn carried_by(command: &Command) -> Option<(&str, &AlterConfigOp)> {
    let Command::IncrementalAlterConfigs(command) = command else {
        return None;
    };
    let first = command.resources.first();
    let first = first.filter(|record| record.resource.kind == CARRIER)?;
    Some((first.resource.name.as_str(), first.ops.first()?))
}

impl OwnershipCommand {
    pub fn to_command(&self) -> Command {
        command_for::<Ownership>(&(), self)
    }
}

/// A compare-and-swap of an opaque record. It compares the stored text, which may have fields that the sender does not know.
#[derive(Debug, Clone, Encode, Decode)]
pub(crate) struct Swap {
    #[n(0)]
    expected: Option<ConfigText>,
    #[n(1)]
    new: Option<ConfigText>,
}

impl Swap {
    fn decide(&self, image: &MetadataImage, resource_name: &str) -> Result<Vec<Record>, ApiError> {
        if image.opaque_records.0.get(resource_name) != self.expected.as_ref() {
            let reason = "the record has changed since the request was made";
            return Err(ApiError::new(ErrorCode::InvalidUpdateVersion, reason));
        }
        let is_changed = self.new != self.expected;
        let record = is_changed.then(|| opaque_record(resource_name, self.new.clone()));
        Ok(Vec::from_iter(record))
    }
}

/// A compare-and-swap that is part of another command.
#[derive(Debug, Clone, Encode, Decode)]
pub struct RecordSwap(#[n(0)] String, #[n(1)] Swap);

impl RecordSwap {
    pub(crate) fn decide(&self, image: &MetadataImage) -> Result<Vec<Record>, ApiError> {
        self.1.decide(image, &self.0)
    }
}

pub(crate) enum ServiceCommand<'a> {
    Tier(TierCommand),
    Ownership(Box<OwnershipCommand>),
    Restore(Box<RestoreCommand>),
    FollowRestore(FollowRestore),
    HandOver(HandOver),
    FollowReplicas,
    Swap { resource_name: &'a str, swap: Swap },
}

impl<'a> ServiceCommand<'a> {
    /// `None` unless `command_for` has created the command.
    pub(crate) fn of(command: &'a Command) -> Option<Self> {
        let (resource_name, set) = carried_by(command)?;
        let value = set.value.as_deref()?;
        match set.name.as_str() {
            TierHead::NAME => decode(value).map(Self::Tier),
            Ownership::NAME => decode(value).map(Self::Ownership),
            RestoreCommand::NAME => decode(value).map(Self::Restore),
            FollowRestore::NAME => decode(value).map(Self::FollowRestore),
            HandOver::NAME => decode(value).map(Self::HandOver),
            FollowReplicas::NAME => Some(Self::FollowReplicas),
            name if opaque_type(resource_name) == Some(name) => Some(Self::Swap {
                resource_name,
                swap: decode(value)?,
            }),
            _ => None,
        }
    }

    pub(crate) fn decide(
        self,
        image: &MetadataImage,
        env: &mut Environment<'_>,
    ) -> Result<Vec<Record>, ApiError> {
        match self {
            Self::Tier(command) => tiers::decide(image, &command),
            Self::Ownership(command) => command.decide(image),
            Self::Restore(command) => command.decide(image, env),
            Self::FollowRestore(command) => command.decide(image),
            Self::HandOver(command) => command.decide(image, env.settings),
            Self::FollowReplicas => Ok(FollowReplicas::decide(image, env.settings)),
            Self::Swap {
                resource_name,
                swap,
            } => swap.decide(image, resource_name),
        }
    }
}

fn opaque_record(resource_name: &str, value: Option<ConfigText>) -> Record {
    let record_type = opaque_type(resource_name).unwrap_or_default();
    config_record(record_type, resource_name.to_owned(), value)
}

/// The stored values, by resource name.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct OpaqueRecords(OrdMap<String, ConfigText>);

impl OpaqueRecords {
    /// The entries of `MetadataDelta::configs` for the records that differ from those in `before`.
    pub(crate) fn changes_since(&self, before: &Self) -> Vec<ConfigResource> {
        let names = before.0.keys().chain(self.0.keys());
        let changed = names.filter(|name| before.0.get(*name) != self.0.get(*name));
        changed
            .map(|name| ConfigResource::new(CARRIER, name))
            .collect()
    }
}

impl MetadataImage {
    pub fn service_record<R: OpaqueRecord>(
        &self,
        key: &R::Key,
    ) -> Result<Option<R>, UnreadableRecord> {
        let name = resource_name::<R>(key);
        let value = self.opaque_records.0.get(&name);
        value
            .map(|text| decode(text).ok_or(UnreadableRecord(name)))
            .transpose()
    }

    /// All records of one type, except those that this release cannot decode.
    pub fn service_records<R: OpaqueRecord>(&self) -> impl Iterator<Item = (R::Key, R)> {
        let texts = self.service_texts::<R>();
        texts.filter_map(|(key, text)| Some((key, decode(text)?)))
    }

    /// Like `service_records`, but decodes no value.
    pub fn service_keys<R: OpaqueRecord>(&self) -> impl Iterator<Item = R::Key> {
        self.service_texts::<R>().map(|(key, _)| key)
    }

    pub fn has_service_record<R: OpaqueRecord>(&self, key: &R::Key) -> bool {
        self.opaque_records.0.contains_key(&resource_name::<R>(key))
    }

    fn service_texts<R: OpaqueRecord>(&self) -> impl Iterator<Item = (R::Key, &ConfigText)> {
        let prefix = prefix::<R>();
        let from = self.opaque_records.0.range::<_, String>(prefix.clone()..);
        from.map_while(move |(name, text)| Some((name.strip_prefix(prefix.as_str())?, text)))
            .filter_map(|(key, text)| Some((R::Key::from_text(key)?, text)))
    }

    /// The records that recreate all opaque records, for a snapshot or a backup.
    pub fn stored_service_records(&self) -> impl Iterator<Item = Record> {
        let values = self.opaque_records.0.iter();
        values.map(|(name, value)| opaque_record(name, Some(value.clone())))
    }

    /// The command that sets or removes a record. The controller replies with `Reply::Done`, and with INVALID_UPDATE_VERSION if the record is
    /// no longer the one in this image.
    pub fn replace_service_record<R: OpaqueRecord>(
        &self,
        key: &R::Key,
        new: Option<&R>,
    ) -> Command {
        command_for::<R>(key, &self.record_swap(key, new).1)
    }

    /// Like `replace_service_record`, as part of another command.
    pub fn record_swap<R: OpaqueRecord>(&self, key: &R::Key, new: Option<&R>) -> RecordSwap {
        let name = resource_name::<R>(key);
        let swap = Swap {
            expected: self.opaque_records.0.get(&name).cloned(),
            new: new.map(encode),
        };
        RecordSwap(name, swap)
    }

    /// Returns whether the record belongs to a service. Otherwise it is an ordinary config.
    pub(crate) fn replay_service_record(
        &mut self,
        record: &ConfigRecord,
        delta: &mut MetadataDelta,
    ) -> Result<bool, ReplayError> {
        let (name, value) = (record.resource_name.as_str(), record.value.as_ref());
        match record.resource_type {
            CARRIER if record.key.as_str() == QuorumSet::NAME => {
                let key = RecordKey::from_text(name).ok_or(ReplayError::NotAResource)?;
                let set = value.map(|text| decode(text).ok_or(ReplayError::NotAResource));
                self.replay_quorum_set(key, set.transpose()?, delta)?;
            }
            CARRIER => self
                .replay_tier(record, delta)
                .ok_or(ReplayError::NotAResource)?,
            // Do not add the change to the delta, so that an ownership heartbeat wakes no task.
            ConfigResourceType::Broker if name == Ownership::NAME => {
                match value.and_then(|text| decode(text)) {
                    Some(ownership) => self.ownership = Arc::new(ownership),
                    None => return Ok(false),
                }
            }
            ConfigResourceType::Broker if opaque_type(name).is_some() => {
                match value {
                    Some(value) => self.opaque_records.0.insert(name.to_owned(), value.clone()),
                    None => self.opaque_records.0.remove(name),
                };
                delta.configs.insert(ConfigResource::new(CARRIER, name));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// `None` if the record does not describe a head.
    fn replay_tier(&mut self, record: &ConfigRecord, delta: &mut MetadataDelta) -> Option<()> {
        let key = RecordKey::from_text(&record.resource_name);
        let key = key.filter(|_| record.key.as_str() == TierHead::NAME)?;
        match record.value.as_deref() {
            Some(value) => self.tiers.insert(key, Arc::new(decode(value)?)),
            None => self.tiers.remove(&key),
        };
        delta.on_service_record::<TierHead>(&key);
        Some(())
    }
}

impl MetadataDelta {
    pub(crate) fn on_service_record<R: ServiceRecord>(&mut self, key: &R::Key) {
        let resource = ConfigResource::new(CARRIER, resource_name::<R>(key));
        self.configs.insert(resource);
    }

    /// The keys of the records that have been set or removed. `MetadataDelta::whole` lists only opaque records, and no delta lists `Ownership`.
    pub fn service_records<R: ServiceRecord>(&self) -> impl Iterator<Item = R::Key> {
        let (resources, prefix) = (self.configs.iter(), prefix::<R>());
        let resources = resources.filter(|resource| resource.kind == CARRIER);
        resources
            .filter_map(move |resource| R::Key::from_text(resource.name.strip_prefix(&prefix)?))
    }
}

#[cfg(test)]
mod tests;
