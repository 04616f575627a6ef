//! Code shared by the group APIs: string conversions, and the checks that precede a call to the coordinator.
//!
//! Strings that the coordinator keeps are copied, because a string borrowed from the request would keep its whole frame in memory.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::messages::GroupId;
use kafka_protocol::protocol::StrBytes;

use crate::RequestContext;
use dohle_base::error::ErrorCode;
use dohle_security::{Operation, ResourceType};

pub fn shared(text: &StrBytes) -> Arc<str> {
    text.as_str().into()
}

pub fn shared_option(text: Option<&StrBytes>) -> Option<Arc<str>> {
    text.map(shared)
}

pub fn copied(bytes: &Bytes) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

pub fn wire(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

pub fn wire_option(text: Option<&Arc<str>>) -> Option<StrBytes> {
    text.map(|text| wire(text))
}

pub fn group_id(text: &str) -> GroupId {
    GroupId(wire(text))
}

/// A member's host is stored in the format in which Java prints a connection's address.
pub fn client_host(address: IpAddr) -> Arc<str> {
    format!("/{address}").into()
}

/// Checks the permission on the group, and that its id is valid.
pub fn check_group(
    ctx: &RequestContext,
    operation: Operation,
    group_id: &str,
) -> Result<(), ErrorCode> {
    if !ctx.authorize(operation, ResourceType::Group, group_id) {
        return Err(ErrorCode::GroupAuthorizationFailed);
    }
    if group_id.is_empty() {
        return Err(ErrorCode::InvalidGroupId);
    }
    Ok(())
}
