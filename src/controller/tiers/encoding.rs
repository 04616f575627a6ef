//! How the heads of remote tiers travel in commands and records.
//!
//! `Command` and `Record` are released enums, so they cannot get new variants. Tiers instead use configs of the resource type `BROKER_LOGGER`,
//! which no client can send to the controller. The value is CBOR in base64. An earlier release cannot decode such a record, which is intended:
//! it would treat the tiered records as deleted.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use minicbor::{Decode, Encode};

use super::{TierCommand, TierHead, TierKey};
use crate::command::{
    AlterConfigOp, AlterResourceConfigs, Command, IncrementalAlterConfigs, OpType,
};
use crate::image::MetadataImage;
use crate::image::delta::{ConfigResource, MetadataDelta};
use crate::records::{ConfigRecord, ConfigResourceType, Record};
use dohle_base::config::ConfigText;
use dohle_base::types::PartitionId;

pub(super) const KIND: ConfigResourceType = ConfigResourceType::BrokerLogger;
const KEY: &str = "remote.tier";

pub(super) fn encode(value: &impl Encode<()>) -> ConfigText {
    // Writing to a vector cannot fail.
    let bytes = minicbor::to_vec(value).unwrap_or_default();
    STANDARD_NO_PAD.encode(bytes).into()
}

pub(super) fn decode<T: for<'a> Decode<'a, ()>>(text: &str) -> Option<T> {
    minicbor::decode(&STANDARD_NO_PAD.decode(text).ok()?).ok()
}

fn resource((topic, index): TierKey) -> ConfigResource {
    ConfigResource::new(KIND, format!("{topic}/{index}"))
}

fn parse_key(name: &str) -> Option<TierKey> {
    let (topic, index) = name.split_once('/')?;
    Some((topic.parse().ok()?, PartitionId(index.parse().ok()?)))
}

/// The record that sets or removes a head.
pub fn record(key: TierKey, head: Option<&TierHead>) -> Record {
    Record::Config(ConfigRecord {
        resource_type: KIND,
        resource_name: resource(key).name,
        key: KEY.into(),
        value: head.map(encode),
    })
}

pub(super) fn set_command(resource: ConfigResource, key: &str, value: &impl Encode<()>) -> Command {
    let set = AlterConfigOp {
        name: key.into(),
        op: OpType::Set,
        value: Some(encode(value)),
    };
    Command::IncrementalAlterConfigs(IncrementalAlterConfigs {
        resources: vec![AlterResourceConfigs {
            resource,
            ops: vec![set],
        }],
        validate_only: false,
    })
}

/// The value of a command that `set_command` has created for `key`.
pub(super) fn value_of<T: for<'a> Decode<'a, ()>>(command: &Command, key: &str) -> Option<T> {
    let Command::IncrementalAlterConfigs(command) = command else {
        return None;
    };
    let first = command.resources.first();
    let set = first.filter(|one| one.resource.kind == KIND)?.ops.first()?;
    decode(set.value.as_deref().filter(|_| set.name.as_str() == key)?)
}

impl TierCommand {
    /// The controller replies with `Reply::Done`.
    pub fn to_command(&self) -> Command {
        set_command(resource(self.key), KEY, self)
    }

    pub(crate) fn from_command(command: &Command) -> Option<Self> {
        value_of(command, KEY)
    }
}

impl MetadataImage {
    /// `None` if the record does not describe a head.
    pub(crate) fn replay_tier(
        &mut self,
        record: &ConfigRecord,
        delta: &mut MetadataDelta,
    ) -> Option<()> {
        let key = parse_key(&record.resource_name).filter(|_| record.key.as_str() == KEY)?;
        match record.value.as_deref() {
            Some(value) => self.tiers.insert(key, Arc::new(decode(value)?)),
            None => self.tiers.remove(&key),
        };
        delta.on_tier(key);
        Some(())
    }
}

impl MetadataDelta {
    pub(crate) fn on_tier(&mut self, key: TierKey) {
        self.configs.insert(resource(key));
    }

    /// The partitions whose heads have changed. `MetadataDelta::whole` lists none.
    pub fn tiers(&self) -> impl Iterator<Item = TierKey> {
        let resources = self.configs.iter().filter(|one| one.kind == KIND);
        resources.filter_map(|one| parse_key(&one.name))
    }
}
