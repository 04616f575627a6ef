//! Adds the old and new settings and versions of a subject to the audit event of a request.

use std::sync::Arc;

use serde_json::Value;

use crate::{Registry, peer};
use dohle_audit_events::changes;
use dohle_node::Node;
use dohle_node::clients::audit_trail::Trail;
use dohle_registry_logic::{Change, Error, State};

/// Like `peer::write`, and notes the effect if the request is audited.
pub(crate) async fn write(
    registry: &Arc<Registry>,
    node: &Arc<Node>,
    change: &Change,
) -> Result<String, Error> {
    let before = registry.replica.snapshot();
    let response = peer::write(registry, node, change).await?;
    let (Some(trail), Some(scope)) = (Trail::current(), change.audited_scope()) else {
        return Ok(response);
    };
    let Some(after) = registry.current_if_reachable(node).await else {
        trail.mark_uncertain();
        return Ok(response);
    };
    let (before, after) = (&before.state, &after.state);
    // Repeating a setting writes one record without effect. Any other record may have an effect that the comparison misses.
    let is_setting = matches!(change, Change::SetConfig { .. } | Change::SetMode { .. });
    if after.next_offset.abs_diff(before.next_offset) > u64::from(is_setting) {
        trail.mark_uncertain();
    }
    trail.compare(
        ("SUBJECT", scope.to_owned()),
        &fields(before, scope),
        &fields(after, scope),
    );
    Ok(response)
}

fn fields(state: &State, scope: &str) -> changes::State {
    let mut fields = changes::State::default();
    for (name, value) in state.audited_fields(scope) {
        match value {
            Value::String(text) => fields.set(name, text),
            // Metadata and the parameters of rules can contain credentials.
            Value::Object(_) | Value::Array(_) => {
                fields.set_secret(name, value.to_string().as_bytes())
            }
            _ => fields.set(name, value),
        }
    }
    fields
}
