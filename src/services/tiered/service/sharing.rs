//! Writes and reads the probes of `dohle_tiered_logic::sharing`, before this broker writes any object other than a claim.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use crate::store::Store;
use dohle_base::cold::join_all;
use dohle_base::config::scope::STORE;
use dohle_base::types::NodeId;
use dohle_controller::tiers::cluster_directory;
use dohle_host::monotonic_clock;
use dohle_node::Node;
use dohle_node::peer_requests::{self, PeerHandler, PeerRequest, PeerResponse};
use dohle_tiered_logic::objects::Objects as _;
use dohle_tiered_logic::sharing::{self, Proof, Reader, Refuted, Verdict};
use dohle_tiered_logic::{ErrorKind, TierError};

const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const READ_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct Sharing {
    bucket: Mutex<Proof>,
    pub warehouse: Mutex<Proof>,
}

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

/// Returns once this broker may write.
pub(crate) async fn check(node: &Node, store: &Store) -> Result<(), TierError> {
    refutation(node, store).await?.map_or(Ok(()), Err)
}

/// The reason why the other brokers do not read this store. Fails if the probe cannot be written.
pub(crate) async fn refutation(node: &Node, store: &Store) -> Result<Option<TierError>, TierError> {
    let mut proof = store.sharing.bucket.lock().await;
    if !is_due(&mut proof, node, STORE) {
        return Ok(None);
    }
    let key = sharing::probe_key(&cluster_directory(&node.metadata()), node.id);
    let request = ReadProbe {
        node: node.id.0,
        content: rand::random::<u64>().to_string(),
    };
    store.permit().await?;
    store
        .put_ungated(&key, request.content.clone().into())
        .await?;
    let verdict = ask_readers(&mut proof, node, STORE, &request).await;
    // The credentials may not allow deletion.
    let _ = store.delete(vec![key]).await;
    Ok(verdict.err().map(|readers| {
        let message = format!(
            "an object that this broker has written is missing from the object store of other brokers ({readers}); \
             check that {STORE} is the same on all brokers, and that all have mounted the same shared directory"
        );
        TierError::new(ErrorKind::Store, message)
    }))
}

pub(crate) fn is_due(proof: &mut Proof, node: &Node, option: &'static str) -> bool {
    let readers = sharing::readers(&node.metadata(), node.id, option);
    proof.is_due(&readers, monotonic_clock())
}

/// Sends `request` until there is a verdict on the store whose URL is in `option`.
pub(crate) async fn ask_readers<R>(
    proof: &mut Proof,
    node: &Node,
    option: &'static str,
    request: &R,
) -> Result<(), Refuted>
where
    R: PeerRequest<Response = Option<bool>> + Sync,
{
    let written = monotonic_clock();
    let read = |reader: Reader| async move {
        let response = timeout(READ_TIMEOUT, peer_requests::send(node, reader.0, request)).await;
        let response = response.ok().and_then(Result::ok);
        (reader, response.and_then(|response| response.value))
    };
    loop {
        let readers = sharing::readers(&node.metadata(), node.id, option);
        let reads = join_all(readers.into_iter().map(read)).await;
        match proof.on_reads(&reads, written, monotonic_clock())? {
            Verdict::AskAgain => sleep(RETRY_INTERVAL).await,
            Verdict::Write => return Ok(()),
        }
    }
}

pub(crate) struct ProbeReader(pub Arc<OnceLock<Arc<crate::reader::Reader>>>);

impl PeerHandler for ProbeReader {
    type Request = ReadProbe;

    fn handle(
        self: Arc<Self>,
        node: Arc<Node>,
        request: ReadProbe,
    ) -> BoxFuture<'static, PeerResponse<Option<bool>>> {
        let key = sharing::probe_key(&cluster_directory(&node.metadata()), NodeId(request.node));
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
