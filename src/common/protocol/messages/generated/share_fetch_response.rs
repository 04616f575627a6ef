//! ShareFetchResponse, versions 1 to 2.
//!
//! Generated from `schema/messages.txt`: `DOHLE_BLESS=1 cargo test` writes it anew.

use std::collections::BTreeMap;

use anyhow::Result;
use bytes::Bytes;
use kafka_protocol::protocol::buf::{ByteBuf, ByteBufMut};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Message, StrBytes, VersionRange};
use kafka_protocol::messages::{BrokerId};
use uuid::Uuid;

use crate::messages::wire::{self, Count, Out, Sink};

#[derive(Debug, Clone, PartialEq, Default)]
pub struct ShareFetchResponse {
    /// Versions 1 to 2.
    pub throttle_time_ms: i32,
    /// Versions 1 to 2.
    pub error_code: i16,
    /// Versions 1 to 2; may be null.
    pub error_message: Option<StrBytes>,
    /// Versions 1 to 2.
    pub acquisition_lock_timeout_ms: i32,
    /// Versions 1 to 2.
    pub responses: Vec<ShareFetchableTopicResponse>,
    /// Versions 1 to 2.
    pub node_endpoints: Vec<NodeEndpoint>,
    pub unknown_tagged_fields: BTreeMap<i32, Bytes>,
}

impl ShareFetchResponse {
    fn write<S: Sink>(&self, out: &mut S, version: i16) -> Result<()> {
        let flexible = true;
        out.put(&self.throttle_time_ms.to_be_bytes());
        out.put(&self.error_code.to_be_bytes());
        out.string(self.error_message.as_ref(), flexible)?;
        out.put(&self.acquisition_lock_timeout_ms.to_be_bytes());
        out.array(Some(&self.responses), flexible, |out, it| it.write(out, version))?;
        out.array(Some(&self.node_endpoints), flexible, |out, it| it.write(out, version))?;
        out.tagged_fields(&self.unknown_tagged_fields, flexible)?;
        Ok(())
    }

    fn read<B: ByteBuf>(input: &mut B, version: i16) -> Result<Self> {
        let flexible = true;
        let mut this = Self::default();
        this.throttle_time_ms = wire::int32(input)?;
        this.error_code = wire::int16(input)?;
        this.error_message = wire::string(input, flexible)?;
        this.acquisition_lock_timeout_ms = wire::int32(input)?;
        this.responses = wire::some(wire::array(input, flexible, |input| ShareFetchableTopicResponse::read(input, version))?)?;
        this.node_endpoints = wire::some(wire::array(input, flexible, |input| NodeEndpoint::read(input, version))?)?;
        wire::tagged_fields(input, flexible, &mut this.unknown_tagged_fields)?;
        Ok(this)
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct ShareFetchableTopicResponse {
    /// Versions 1 to 2.
    pub topic_id: Uuid,
    /// Versions 1 to 2.
    pub partitions: Vec<PartitionData>,
    pub unknown_tagged_fields: BTreeMap<i32, Bytes>,
}

impl ShareFetchableTopicResponse {
    fn write<S: Sink>(&self, out: &mut S, version: i16) -> Result<()> {
        let flexible = true;
        out.put(self.topic_id.as_bytes());
        out.array(Some(&self.partitions), flexible, |out, it| it.write(out, version))?;
        out.tagged_fields(&self.unknown_tagged_fields, flexible)?;
        Ok(())
    }

    fn read<B: ByteBuf>(input: &mut B, version: i16) -> Result<Self> {
        let flexible = true;
        let mut this = Self::default();
        this.topic_id = wire::uuid(input)?;
        this.partitions = wire::some(wire::array(input, flexible, |input| PartitionData::read(input, version))?)?;
        wire::tagged_fields(input, flexible, &mut this.unknown_tagged_fields)?;
        Ok(this)
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct PartitionData {
    /// Versions 1 to 2.
    pub partition_index: i32,
    /// Versions 1 to 2.
    pub error_code: i16,
    /// Versions 1 to 2; may be null.
    pub error_message: Option<StrBytes>,
    /// Versions 1 to 2.
    pub acknowledge_error_code: i16,
    /// Versions 1 to 2; may be null.
    pub acknowledge_error_message: Option<StrBytes>,
    /// Versions 1 to 2.
    pub current_leader: LeaderIdAndEpoch,
    /// Versions 1 to 2.
    pub records: Bytes,
    /// Versions 1 to 2.
    pub acquired_records: Vec<AcquiredRecords>,
    pub unknown_tagged_fields: BTreeMap<i32, Bytes>,
}

impl PartitionData {
    fn write<S: Sink>(&self, out: &mut S, version: i16) -> Result<()> {
        let flexible = true;
        out.put(&self.partition_index.to_be_bytes());
        out.put(&self.error_code.to_be_bytes());
        out.string(self.error_message.as_ref(), flexible)?;
        out.put(&self.acknowledge_error_code.to_be_bytes());
        out.string(self.acknowledge_error_message.as_ref(), flexible)?;
        self.current_leader.write(out, version)?;
        out.bytes(Some(&self.records), flexible)?;
        out.array(Some(&self.acquired_records), flexible, |out, it| it.write(out, version))?;
        out.tagged_fields(&self.unknown_tagged_fields, flexible)?;
        Ok(())
    }

    fn read<B: ByteBuf>(input: &mut B, version: i16) -> Result<Self> {
        let flexible = true;
        let mut this = Self::default();
        this.partition_index = wire::int32(input)?;
        this.error_code = wire::int16(input)?;
        this.error_message = wire::string(input, flexible)?;
        this.acknowledge_error_code = wire::int16(input)?;
        this.acknowledge_error_message = wire::string(input, flexible)?;
        this.current_leader = LeaderIdAndEpoch::read(input, version)?;
        this.records = wire::some(wire::bytes(input, flexible)?)?;
        this.acquired_records = wire::some(wire::array(input, flexible, |input| AcquiredRecords::read(input, version))?)?;
        wire::tagged_fields(input, flexible, &mut this.unknown_tagged_fields)?;
        Ok(this)
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct LeaderIdAndEpoch {
    /// Versions 1 to 2.
    pub leader_id: i32,
    /// Versions 1 to 2.
    pub leader_epoch: i32,
    pub unknown_tagged_fields: BTreeMap<i32, Bytes>,
}

impl LeaderIdAndEpoch {
    fn write<S: Sink>(&self, out: &mut S, _version: i16) -> Result<()> {
        let flexible = true;
        out.put(&self.leader_id.to_be_bytes());
        out.put(&self.leader_epoch.to_be_bytes());
        out.tagged_fields(&self.unknown_tagged_fields, flexible)?;
        Ok(())
    }

    fn read<B: ByteBuf>(input: &mut B, _version: i16) -> Result<Self> {
        let flexible = true;
        let mut this = Self::default();
        this.leader_id = wire::int32(input)?;
        this.leader_epoch = wire::int32(input)?;
        wire::tagged_fields(input, flexible, &mut this.unknown_tagged_fields)?;
        Ok(this)
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct AcquiredRecords {
    /// Versions 1 to 2.
    pub first_offset: i64,
    /// Versions 1 to 2.
    pub last_offset: i64,
    /// Versions 1 to 2.
    pub delivery_count: i16,
    pub unknown_tagged_fields: BTreeMap<i32, Bytes>,
}

impl AcquiredRecords {
    fn write<S: Sink>(&self, out: &mut S, _version: i16) -> Result<()> {
        let flexible = true;
        out.put(&self.first_offset.to_be_bytes());
        out.put(&self.last_offset.to_be_bytes());
        out.put(&self.delivery_count.to_be_bytes());
        out.tagged_fields(&self.unknown_tagged_fields, flexible)?;
        Ok(())
    }

    fn read<B: ByteBuf>(input: &mut B, _version: i16) -> Result<Self> {
        let flexible = true;
        let mut this = Self::default();
        this.first_offset = wire::int64(input)?;
        this.last_offset = wire::int64(input)?;
        this.delivery_count = wire::int16(input)?;
        wire::tagged_fields(input, flexible, &mut this.unknown_tagged_fields)?;
        Ok(this)
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct NodeEndpoint {
    /// Versions 1 to 2.
    pub node_id: BrokerId,
    /// Versions 1 to 2.
    pub host: StrBytes,
    /// Versions 1 to 2.
    pub port: i32,
    /// Versions 1 to 2; may be null.
    pub rack: Option<StrBytes>,
    pub unknown_tagged_fields: BTreeMap<i32, Bytes>,
}

impl NodeEndpoint {
    fn write<S: Sink>(&self, out: &mut S, _version: i16) -> Result<()> {
        let flexible = true;
        out.put(&self.node_id.0.to_be_bytes());
        out.string(Some(&self.host), flexible)?;
        out.put(&self.port.to_be_bytes());
        out.string(self.rack.as_ref(), flexible)?;
        out.tagged_fields(&self.unknown_tagged_fields, flexible)?;
        Ok(())
    }

    fn read<B: ByteBuf>(input: &mut B, _version: i16) -> Result<Self> {
        let flexible = true;
        let mut this = Self::default();
        this.node_id = BrokerId(wire::int32(input)?);
        this.host = wire::some(wire::string(input, flexible)?)?;
        this.port = wire::int32(input)?;
        this.rack = wire::string(input, flexible)?;
        wire::tagged_fields(input, flexible, &mut this.unknown_tagged_fields)?;
        Ok(this)
    }
}

impl Message for ShareFetchResponse {
    const VERSIONS: VersionRange = VersionRange { min: 1, max: 2 };
    const DEPRECATED_VERSIONS: Option<VersionRange> = None;
}

impl Encodable for ShareFetchResponse {
    fn encode<B: ByteBufMut>(&self, buf: &mut B, version: i16) -> Result<()> {
        wire::check_version("ShareFetchResponse", version, 1, 2)?;
        self.write(&mut Out(buf), version)
    }

    fn compute_size(&self, version: i16) -> Result<usize> {
        wire::check_version("ShareFetchResponse", version, 1, 2)?;
        let mut count = Count::default();
        self.write(&mut count, version)?;
        Ok(count.0)
    }
}

impl Decodable for ShareFetchResponse {
    fn decode<B: ByteBuf>(buf: &mut B, version: i16) -> Result<Self> {
        wire::check_version("ShareFetchResponse", version, 1, 2)?;
        Self::read(buf, version)
    }
}

impl HeaderVersion for ShareFetchResponse {
    fn header_version(_: i16) -> i16 {
        i16::from(true)
    }
}
