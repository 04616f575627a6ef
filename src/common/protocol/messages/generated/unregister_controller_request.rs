//! UnregisterControllerRequest, versions 0.
//!
//! Generated from `schema/messages.txt`: `DOHLE_BLESS=1 cargo test` writes it anew.

use std::collections::BTreeMap;

use anyhow::Result;
use bytes::Bytes;
use kafka_protocol::protocol::buf::{ByteBuf, ByteBufMut};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Message, Request, VersionRange};

use crate::messages::wire::{self, Count, Out, Sink};

#[derive(Debug, Clone, PartialEq, Default)]
pub struct UnregisterControllerRequest {
    /// Versions 0.
    pub controller_id: i32,
    pub unknown_tagged_fields: BTreeMap<i32, Bytes>,
}

impl UnregisterControllerRequest {
    fn write<S: Sink>(&self, out: &mut S, _version: i16) -> Result<()> {
        let flexible = true;
        out.put(&self.controller_id.to_be_bytes());
        out.tagged_fields(&self.unknown_tagged_fields, flexible)?;
        Ok(())
    }

    fn read<B: ByteBuf>(input: &mut B, _version: i16) -> Result<Self> {
        let flexible = true;
        let mut this = Self::default();
        this.controller_id = wire::int32(input)?;
        wire::tagged_fields(input, flexible, &mut this.unknown_tagged_fields)?;
        Ok(this)
    }
}

impl Message for UnregisterControllerRequest {
    const VERSIONS: VersionRange = VersionRange { min: 0, max: 0 };
    const DEPRECATED_VERSIONS: Option<VersionRange> = None;
}

impl Encodable for UnregisterControllerRequest {
    fn encode<B: ByteBufMut>(&self, buf: &mut B, version: i16) -> Result<()> {
        wire::check_version("UnregisterControllerRequest", version, 0, 0)?;
        self.write(&mut Out(buf), version)
    }

    fn compute_size(&self, version: i16) -> Result<usize> {
        wire::check_version("UnregisterControllerRequest", version, 0, 0)?;
        let mut count = Count::default();
        self.write(&mut count, version)?;
        Ok(count.0)
    }
}

impl Decodable for UnregisterControllerRequest {
    fn decode<B: ByteBuf>(buf: &mut B, version: i16) -> Result<Self> {
        wire::check_version("UnregisterControllerRequest", version, 0, 0)?;
        Self::read(buf, version)
    }
}

impl HeaderVersion for UnregisterControllerRequest {
    fn header_version(_: i16) -> i16 {
        2
    }
}

impl Request for UnregisterControllerRequest {
    const KEY: i16 = 94;
    type Response = super::unregister_controller_response::UnregisterControllerResponse;
}
