//! Ties a submitted form to the first broker that applies it, because a load balancer can send a second click to another broker.
//!
//! Each broker remembers the outcomes of only its own submissions. The form's digest selects the broker that remembers which one that was.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use dohle_client::partition_of_key;
use dohle_node::Node;
use dohle_node::peer_requests::{self, PeerHandler, PeerRequest, PeerResponse};
use dohle_pages::response::PageError;

const TIMEOUT: Duration = Duration::from_secs(2);
const MAX_CLAIMS: usize = 10_000;

#[derive(Serialize, Deserialize)]
pub(crate) struct Claim {
    digest: String,
    broker: i32,
}

impl PeerRequest for Claim {
    const NAME: &'static str = "console.claim-form";
    /// The broker of the first claim.
    type Response = i32;
}

/// Newest first.
#[derive(Default)]
pub(crate) struct Claims(Mutex<VecDeque<Claim>>);

impl PeerHandler for Claims {
    type Request = Claim;

    fn handle(
        self: Arc<Self>,
        _: Arc<Node>,
        claim: Claim,
    ) -> BoxFuture<'static, PeerResponse<i32>> {
        let mut claims = self.0.lock();
        let earlier = claims.iter().find(|other| other.digest == claim.digest);
        let (earlier, broker) = (earlier.map(|earlier| earlier.broker), claim.broker);
        if earlier.is_none() {
            claims.push_front(claim);
            claims.truncate(MAX_CLAIMS);
        }
        Box::pin(async move { earlier.unwrap_or(broker).into() })
    }
}

/// Fails if another broker has applied the form. `digest` covers its user, its inputs and its nonce.
/// A broker that does not respond must not block the change, so the claim then succeeds.
pub(crate) async fn claim(node: &Node, digest: String) -> Result<(), PageError> {
    let active = Vec::from_iter(
        node.metadata()
            .brokers()
            .filter(|broker| broker.is_active())
            .map(|broker| broker.id),
    );
    let count = i32::try_from(active.len()).unwrap_or(1).max(1);
    let index = usize::try_from(partition_of_key(digest.as_bytes(), count)).unwrap_or(0);
    let Some(keeper) = active.get(index).filter(|_| count > 1) else {
        return Ok(());
    };
    let broker = node.id.0;
    let request = Claim { digest, broker };
    match timeout(TIMEOUT, peer_requests::send(node, *keeper, &request)).await {
        Ok(Ok(first)) if first.value != broker => Err(PageError::Conflict(format!(
            "this form was already submitted to broker {}; check the result before you submit it again",
            first.value
        ))),
        _ => Ok(()),
    }
}
