//! Proves that the other brokers read the store to which this broker writes segments and their lists. `dohle_tiered_logic::location` decides.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use crate::reader::Reader;
use crate::store::Store;
use dohle_base::cold::join_all;
use dohle_base::types::{NodeId, Zxid};
use dohle_controller::tiers::cluster_directory;
use dohle_node::Node;
use dohle_node::peer_requests::{self, PeerHandler, PeerRequest, PeerResponse};
use dohle_tiered_logic::objects::Objects as _;
use dohle_tiered_logic::{ErrorKind, TierError, location};

const MAX_READERS: usize = 8;
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The brokers' processes with which the check has last passed. A restart of one of them repeats the check.
#[derive(Debug, Default)]
pub(crate) struct Sharing(tokio::sync::Mutex<Vec<(NodeId, Zxid)>>);

/// Asks whether the probe of broker `node` has this content. The response is `None` without a store, and if the store fails.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadProbe {
    node: i32,
    content: String,
}

impl PeerRequest for ReadProbe {
    const NAME: &'static str = "tiered.probe";
    type Response = Option<bool>;
}

/// Brokers of release 0.5 do not respond, and so do not count.
pub(crate) async fn check(node: &Node, store: &Store) -> Result<(), TierError> {
    let mut proved = store.sharing.0.lock().await;
    let image = node.metadata();
    let others = image
        .brokers()
        .filter(|other| other.id != node.id && other.is_active() && !other.observes);
    let readers = Vec::from_iter(others.take(MAX_READERS).map(|one| (one.id, one.epoch)));
    if readers.iter().all(|reader| proved.contains(reader)) {
        return Ok(());
    }
    let key = location::probe_key(&cluster_directory(&image), node.id);
    let request = ReadProbe {
        node: node.id.0,
        content: rand::random::<u64>().to_string(),
    };
    store.put(&key, request.content.clone().into()).await?;
    let read = async |(id, _): &(NodeId, Zxid)| {
        let response = peer_requests::send(node, *id, &request);
        let response = tokio::time::timeout(READ_TIMEOUT, response).await;
        Some((*id, response.ok()?.ok()?.value?))
    };
    let reads = join_all(readers.iter().map(read)).await;
    // The credentials may not allow deletion.
    let _ = store.delete(vec![key]).await;
    location::check_reads(&Vec::from_iter(reads.into_iter().flatten()))?;
    *proved = readers;
    Ok(())
}

pub(crate) struct ProbeReader(pub Arc<OnceLock<Arc<Reader>>>);

impl PeerHandler for ProbeReader {
    type Request = ReadProbe;

    fn handle(
        self: Arc<Self>,
        node: Arc<Node>,
        request: ReadProbe,
    ) -> BoxFuture<'static, PeerResponse<Option<bool>>> {
        let key = location::probe_key(&cluster_directory(&node.metadata()), NodeId(request.node));
        let reading = self.0.get().map(|reader| {
            let store = Arc::clone(&reader.store);
            reader.runtime.spawn(async move { store.get(&key).await })
        });
        Box::pin(async move {
            let Some(reading) = reading else {
                return None.into();
            };
            match reading.await {
                Ok(Ok(content)) => Some(content == request.content),
                Ok(Err(error)) if error.kind == ErrorKind::Missing => Some(false),
                _ => None,
            }
            .into()
        })
    }
}
