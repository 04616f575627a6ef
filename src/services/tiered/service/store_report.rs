//! Checks a broker's object store before the broker leads a tiered partition, and reports the result to `dohle_controller::vetting::store`.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use crate::location;
use crate::reader::Reader;
use crate::store::Store;
use dohle_base::cold::join_all;
use dohle_base::config::scope::STORE;
use dohle_controller::vetting::store::{self, StoreCheck};
use dohle_node::Node;
use dohle_node::peer_requests::{self, PeerHandler, PeerRequest, PeerResponse};
use dohle_tiered_logic::{ErrorKind, TierError, sharing};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A client with a wrong endpoint retries for much longer.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Asks whether a broker can read the published segment lists now.
#[derive(Serialize, Deserialize)]
pub(crate) struct FindLists;

impl PeerRequest for FindLists {
    const NAME: &'static str = "tiered.lists";
    type Response = bool;
}

/// Runs until the result is conclusive, and is stored.
pub(crate) async fn run(node: Arc<Node>, store: Arc<Store>) {
    let mut warned_at: Option<Instant> = None;
    let is_reported = || store::failure(&node.metadata(), node.id).is_some();
    loop {
        let (mut result, mut others) = (check_own(&node, &store).await, Vec::new());
        if result.is_err() && !is_reported() {
            others = ask_others(&node).await;
            if others.contains(&true) {
                // An outage may have ended meanwhile.
                result = check_own(&node, &store).await;
            }
        }
        let check = match &result {
            Ok(_) => StoreCheck::Passed,
            Err(error) => StoreCheck::Failed {
                error: &error.message,
                others: &others,
            },
        };
        // A list that all brokers miss is damage, which the partition's leader reports.
        let is_missing = matches!(&result, Err(error) if error.kind == ErrorKind::Missing);
        let command = store::report(&node.metadata(), node.id, check);
        match command {
            Some(command) => drop(node.metadata.submit(command).await),
            None if result == Ok(true) || is_missing && !is_reported() => return,
            None => {}
        }
        if let Err(error) = result
            && !is_missing
            && warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL)
        {
            dohle_base::warn!(url = store.bucket.url(), %error, "object store check failed; this broker uploads no segments until it passes");
            warned_at = Some(Instant::now());
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Returns false if the check must be repeated: the cluster has published no list, or this broker may not write its probe yet.
async fn check_own(node: &Node, store: &Store) -> Result<bool, TierError> {
    let read = timeout(CHECK_TIMEOUT, location::read_lists(&node.metadata(), store)).await;
    let message = format!("the object store has not responded within {CHECK_TIMEOUT:?}");
    if !read.map_err(|_| TierError::new(ErrorKind::Store, message))?? {
        return Ok(false);
    }
    // A copy of the store may have all current lists. A store that rejects the probe can still serve the history.
    match timeout(2 * CHECK_TIMEOUT, crate::sharing::refutation(node, store)).await {
        Ok(Ok(Some(refutation))) => Err(refutation),
        Ok(Err(error)) => Ok(error.kind != ErrorKind::NotCommitted),
        Ok(Ok(None)) | Err(_) => Ok(true),
    }
}

async fn ask_others(node: &Node) -> Vec<bool> {
    let ask = |(id, _)| async move {
        let response = timeout(CHECK_TIMEOUT, peer_requests::send(node, id, &FindLists)).await;
        matches!(response, Ok(Ok(response)) if response.value)
    };
    let readers = sharing::readers(&node.metadata(), node.id, STORE);
    join_all(readers.into_iter().map(ask)).await
}

pub(crate) struct ListFinder(pub Arc<OnceLock<Arc<Reader>>>);

impl PeerHandler for ListFinder {
    type Request = FindLists;

    fn handle(
        self: Arc<Self>,
        node: Arc<Node>,
        _: FindLists,
    ) -> BoxFuture<'static, PeerResponse<bool>> {
        let finding = self.0.get().map(|reader| {
            let (store, image) = (Arc::clone(&reader.store), node.metadata());
            let find =
                async move { timeout(CHECK_TIMEOUT, location::read_lists(&image, &store)).await };
            reader.runtime.spawn(find)
        });
        Box::pin(async move {
            match finding {
                Some(finding) => matches!(finding.await, Ok(Ok(Ok(true)))),
                None => false,
            }
            .into()
        })
    }
}
