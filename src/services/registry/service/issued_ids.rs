//! Keeps the highest schema id of each context in the cluster's metadata, which outlives `_schemas`.
//!
//! The leader stores an id after its record is committed and before it responds, so a failed write leaves no gap. Every broker also stores
//! the ids that it reads, which covers a leader that failed in between, and a topic that another registry has written.

use std::sync::Arc;

use minicbor::{Decode, Encode};
use tokio::time::sleep;

use crate::peer::RETRY_TIMEOUT;
use crate::{Registry, TOPIC};
use dohle_base::error::ErrorCode;
use dohle_controller::MetadataImage;
use dohle_controller::command::ApiError;
use dohle_node::Node;
use dohle_registry_logic::State;
use dohle_service::records::{self, ServiceRecord};

#[derive(Encode, Decode)]
struct HighestId(#[n(0)] i32);

impl ServiceRecord for HighestId {
    const NAME: &'static str = "schema.highest.id";
    /// The context.
    type Key = String;
}

pub(crate) fn of(image: &MetadataImage) -> Vec<(String, i32)> {
    let stored = image.service_records::<HighestId>();
    stored.map(|(context, id)| (context, id.0)).collect()
}

/// On success, this node's metadata covers every id in `state`.
pub(crate) async fn store(node: &Node, state: &State) -> Result<(), ApiError> {
    let ids = state.highest_ids();
    for (context, id) in Vec::from_iter(ids.map(|(context, id)| (context.to_owned(), id))) {
        loop {
            let image = node.metadata();
            let stored = image.service_record::<HighestId>(&context);
            if stored.is_ok_and(|stored| stored.is_some_and(|stored| stored.0 >= id)) {
                break;
            }
            match records::replace(node, &image, &context, Some(&HighestId(id))).await {
                Ok(()) => break,
                Err(error) if error.error == ErrorCode::InvalidUpdateVersion => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

/// Stores the ids that this broker reads. Never returns.
pub(crate) async fn follow(registry: Arc<Registry>, node: Arc<Node>) {
    // A topic whose ids were never stored could be deleted before any request loads it.
    let needs_loading = || {
        let image = node.metadata();
        image.topic(TOPIC).is_some() && image.service_keys::<HighestId>().next().is_none()
    };
    while needs_loading() && registry.current(&node, RETRY_TIMEOUT).await.is_err() {
        sleep(RETRY_TIMEOUT).await;
    }
    loop {
        registry.replica.advanced.notified().await;
        let snapshot = registry.replica.snapshot();
        while store(&node, &snapshot.state).await.is_err() {
            sleep(RETRY_TIMEOUT).await;
        }
    }
}
