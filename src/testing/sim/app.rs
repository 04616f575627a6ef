//! A digest of the proposals that a process has applied, in order. The history compares it between processes.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::history::{Content, RequestId, StateDigest, state_after};
use dohle_base::types::Zxid;
use dohle_zab::{Proposal, ProposalKind};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct App {
    pub(crate) zxid: Zxid,
    pub(crate) state: StateDigest,
}

/// The payload of a request in `model`, which has no controller.
pub(crate) fn payload(request: RequestId, padding: usize) -> Bytes {
    let mut bytes = BytesMut::with_capacity(8 + padding);
    bytes.put_u64(request);
    bytes.resize(8 + padding, request as u8);
    bytes.freeze()
}

/// The inverse of `payload`.
pub(crate) fn content_of(proposal: &Proposal) -> Content {
    let request = (&proposal.payload[..]).try_get_u64().ok();
    let request = request.filter(|_| proposal.kind == ProposalKind::Data);
    Content::new(&proposal.payload, request)
}

impl App {
    pub(crate) fn apply(&mut self, proposal: &Proposal) {
        self.state = state_after(self.state, proposal.zxid, content_of(proposal));
        self.zxid = proposal.zxid;
    }

    pub(crate) fn to_snapshot(self) -> Bytes {
        Bytes::copy_from_slice(&self.state.to_be_bytes())
    }

    pub(crate) fn from_snapshot(zxid: Zxid, body: &[u8]) -> Option<Self> {
        let state = u64::from_be_bytes(body.try_into().ok()?);
        Some(Self { zxid, state })
    }
}
