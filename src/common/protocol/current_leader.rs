//! The current leader of a partition, returned to a client that contacted the wrong broker (KIP-951).

use anyhow::Result;
use kafka_protocol::protocol::StrBytes;

use crate::messages::wire::Sink;
use dohle_base::types::{LeaderEpoch, NodeId};

/// The tagged field of a partition in Produce and Fetch responses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CurrentLeader {
    pub leader_id: NodeId,
    pub leader_epoch: LeaderEpoch,
}

/// The address of a leader named in a response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeEndpoint {
    pub node_id: NodeId,
    pub host: StrBytes,
    pub port: i32,
    pub rack: Option<StrBytes>,
}

impl CurrentLeader {
    pub fn to_bytes(self) -> [u8; 9] {
        let mut out = [0; 9];
        let (id, rest) = out.split_at_mut(4);
        id.copy_from_slice(&self.leader_id.0.to_be_bytes());
        if let Some(epoch) = rest.first_chunk_mut::<4>() {
            *epoch = self.leader_epoch.0.to_be_bytes();
        }
        // The last byte is an empty list of tagged fields.
        out
    }
}

/// Writes a response's tagged fields, which contain the endpoints if there are any.
pub(crate) fn write_endpoints<S: Sink>(out: &mut S, endpoints: &[NodeEndpoint]) -> Result<()> {
    if endpoints.is_empty() {
        out.varint(0);
        return Ok(());
    }
    let mut value = Vec::new();
    value.array(Some(endpoints), true, |out, endpoint| {
        out.put(&endpoint.node_id.0.to_be_bytes());
        out.string(Some(&endpoint.host), true)?;
        out.put(&endpoint.port.to_be_bytes());
        out.string(endpoint.rack.as_ref(), true)?;
        out.varint(0);
        Ok(())
    })?;
    out.varint(1);
    out.tagged(0, &value)
}
