//! The ensemble's status for operators and `dohle status`: this node's own state, and the whole ensemble's if the leader responds.

use std::time::Duration;

use futures_util::future::BoxFuture;
use serde_json::{Value, json};

use super::{MetadataHandle, Quorum};
use dohle_base::config::HostPort;
use dohle_base::types::Zxid;

/// Short, because users often check the status when the leader is not responding.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns `None` if the metadata thread has stopped.
pub fn of(metadata: &MetadataHandle) -> BoxFuture<'_, Option<Value>> {
    Box::pin(async move {
        let status = metadata.status().await.ok()?;
        let quorum = tokio::time::timeout(LEADER_TIMEOUT, metadata.describe_quorum()).await;
        let quorum = quorum.ok().and_then(Result::ok);
        let image = metadata.image();
        let brokers = image.brokers().map(|broker| {
            json!({
                "id": broker.id.0,
                "fenced": broker.fenced,
                "rack": broker.rack,
                "endpoints": broker.endpoints.iter()
                    .map(|e| format!("{}://{}", e.name, HostPort::new(&e.host, e.port)))
                    .collect::<Vec<_>>(),
            })
        });
        Some(json!({
            "node": status.node.0,
            "cluster_id": cluster_id(metadata),
            "waiting": metadata.waiting().map(|waiting| waiting.to_json()),
            "role": format!("{:?}", status.role).to_lowercase(),
            "phase": format!("{:?}", status.phase).to_lowercase(),
            "leader": status.leader.map(|node| node.0),
            "epoch": status.current_epoch,
            "elections": status.elections,
            "last_zxid": text(status.last_zxid),
            "committed": text(status.committed),
            "applied": text(image.applied()),
            "brokers": brokers.collect::<Vec<_>>(),
            "quorum": quorum.map(|quorum| of_quorum(&quorum)),
        }))
    })
}

/// The id of the cluster that this node belongs to, or has heard of and is waiting to join.
pub fn cluster_id(metadata: &MetadataHandle) -> Option<String> {
    let joined = Some(metadata.image().cluster_id().to_owned()).filter(|id| !id.is_empty());
    joined.or_else(|| metadata.waiting()?.cluster_id.clone())
}

fn of_quorum(quorum: &Quorum) -> Value {
    let members = quorum.members.iter().map(|member| {
        json!({
            "id": member.node.0,
            "voter": member.is_voter,
            "leader": member.node == quorum.leader,
            // Observers and single nodes need no address.
            "address": (!member.host.is_empty()).then(|| HostPort::new(&member.host, member.port).to_string()),
            "durable": member.durable.map(text),
            "up_to_date": member.is_up_to_date,
            "silent_ms": member.silent_ms,
        })
    });
    json!({
        "leader": quorum.leader.0,
        "epoch": quorum.epoch,
        "committed": text(quorum.committed),
        "members": members.collect::<Vec<_>>(),
    })
}

/// Formats a zxid as `epoch.counter`.
fn text(zxid: Zxid) -> String {
    format!("{}.{}", zxid.epoch(), zxid.counter())
}
