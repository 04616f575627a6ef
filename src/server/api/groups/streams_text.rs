//! Code shared by the streams group APIs: the check that streams groups are enabled, and string conversions.

use std::sync::Arc;

use dohle_base::error::ErrorCode;
use dohle_controller::features::STREAMS_VERSION;
use dohle_data_plane::RequestContext;
use dohle_data_plane::groups::group_text::wire;
use dohle_group::consumer::Refusal;
use dohle_group::streams::command::plain;
use dohle_protocol::messages::{StrBytes, TopicName};
use dohle_security::{Operation, ResourceType};

/// Checks that streams groups are enabled, and that the client may perform the operation on this group.
pub(crate) fn check_group(
    ctx: &RequestContext,
    operation: Operation,
    group_id: &str,
) -> Result<(), Refusal> {
    let (config, image) = (ctx.node.config(), ctx.node.metadata());
    let mut protocols = config.group_coordinator_rebalance_protocols.iter();
    if image.feature(STREAMS_VERSION) == 0 || !protocols.any(|name| name == "streams") {
        return Err(plain(ErrorCode::UnsupportedVersion));
    }
    match ctx.authorize(operation, ResourceType::Group, group_id) {
        true => Ok(()),
        false => Err(plain(ErrorCode::GroupAuthorizationFailed)),
    }
}

pub(crate) fn invalid(reason: impl Into<String>) -> Refusal {
    Refusal::new(ErrorCode::InvalidRequest, reason)
}

/// Rejects the first field that is present but blank, and names it in the error.
pub(crate) fn check_filled(fields: &[(&str, Option<&str>)]) -> Result<(), Refusal> {
    let mut fields = fields.iter();
    match fields.find(|(_, text)| text.is_some_and(|text| text.trim().is_empty())) {
        Some((name, _)) => Err(invalid(format!("{name} can't be empty."))),
        None => Ok(()),
    }
}

/// An error with an empty message. Kafka's response has no message for such errors either.
pub(crate) fn message(refusal: &Refusal) -> Option<StrBytes> {
    (!refusal.message.is_empty()).then(|| wire(&refusal.message))
}

pub(crate) fn shared_names(names: &[TopicName]) -> Vec<Arc<str>> {
    names.iter().map(|name| name.as_str().into()).collect()
}

pub(crate) fn wire_names(names: &[Arc<str>]) -> Vec<TopicName> {
    names.iter().map(|name| wire(name).into()).collect()
}
