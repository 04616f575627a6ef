//! ReadShareGroupStateSummaryRequest, versions 0 to 1.
//!
//! Generated from `schema/messages.txt`: `DOHLE_BLESS=1 cargo test` writes it anew.

use std::collections::BTreeMap;

use anyhow::Result;
use bytes::Bytes;
use kafka_protocol::protocol::buf::{ByteBuf, ByteBufMut};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Message, Request, StrBytes, VersionRange};
use uuid::Uuid;

use crate::messages::wire::{self, Count, Out, Sink};

#[derive(Debug, Clone, PartialEq, Default)]
pub struct ReadShareGroupStateSummaryRequest {
    /// Versions 0 to 1.
    pub group_id: StrBytes,
    /// Versions 0 to 1.
    pub topics: Vec<ReadStateSummaryData>,
    pub unknown_tagged_fields: BTreeMap<i32, Bytes>,
}

impl ReadShareGroupStateSummaryRequest {
    fn write<S: Sink>(&self, out: &mut S, version: i16) -> Result<()> {
        let flexible = true;
        out.string(Some(&self.group_id), flexible)?;
        out.array(Some(&self.topics), flexible, |out, it| it.write(out, version))?;
        out.tagged_fields(&self.unknown_tagged_fields, flexible)?;
        Ok(())
    }

    fn read<B: ByteBuf>(input: &mut B, version: i16) -> Result<Self> {
        let flexible = true;
        let mut this = Self::default();
        this.group_id = wire::some(wire::string(input, flexible)?)?;
        this.topics = wire::some(wire::array(input, flexible, |input| ReadStateSummaryData::read(input, version))?)?;
        wire::tagged_fields(input, flexible, &mut this.unknown_tagged_fields)?;
        Ok(this)
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct ReadStateSummaryData {
    /// Versions 0 to 1.
    pub topic_id: Uuid,
    /// Versions 0 to 1.
    pub partitions: Vec<PartitionData>,
    pub unknown_tagged_fields: BTreeMap<i32, Bytes>,
}

impl ReadStateSummaryData {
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
    /// Versions 0 to 1.
    pub partition: i32,
    /// Versions 0 to 1.
    pub leader_epoch: i32,
    pub unknown_tagged_fields: BTreeMap<i32, Bytes>,
}

impl PartitionData {
    fn write<S: Sink>(&self, out: &mut S, _version: i16) -> Result<()> {
        let flexible = true;
        out.put(&self.partition.to_be_bytes());
        out.put(&self.leader_epoch.to_be_bytes());
        out.tagged_fields(&self.unknown_tagged_fields, flexible)?;
        Ok(())
    }

    fn read<B: ByteBuf>(input: &mut B, _version: i16) -> Result<Self> {
        let flexible = true;
        let mut this = Self::default();
        this.partition = wire::int32(input)?;
        this.leader_epoch = wire::int32(input)?;
        wire::tagged_fields(input, flexible, &mut this.unknown_tagged_fields)?;
        Ok(this)
    }
}

impl Message for ReadShareGroupStateSummaryRequest {
    const VERSIONS: VersionRange = VersionRange { min: 0, max: 1 };
    const DEPRECATED_VERSIONS: Option<VersionRange> = None;
}

impl Encodable for ReadShareGroupStateSummaryRequest {
    fn encode<B: ByteBufMut>(&self, buf: &mut B, version: i16) -> Result<()> {
        wire::check_version("ReadShareGroupStateSummaryRequest", version, 0, 1)?;
        self.write(&mut Out(buf), version)
    }

    fn compute_size(&self, version: i16) -> Result<usize> {
        wire::check_version("ReadShareGroupStateSummaryRequest", version, 0, 1)?;
        let mut count = Count::default();
        self.write(&mut count, version)?;
        Ok(count.0)
    }
}

impl Decodable for ReadShareGroupStateSummaryRequest {
    fn decode<B: ByteBuf>(buf: &mut B, version: i16) -> Result<Self> {
        wire::check_version("ReadShareGroupStateSummaryRequest", version, 0, 1)?;
        Self::read(buf, version)
    }
}

impl HeaderVersion for ReadShareGroupStateSummaryRequest {
    fn header_version(_: i16) -> i16 {
        2
    }
}

impl Request for ReadShareGroupStateSummaryRequest {
    const KEY: i16 = 87;
    type Response = super::read_share_group_state_summary_response::ReadShareGroupStateSummaryResponse;
}
