//! State shared by the console's pages: this node, its metadata handle, and a cached client that keeps its connections to the cluster open.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::Console;
use crate::actions::Submissions;
use crate::admission::quota::ChargedPreviews;
use crate::records::memory::ExternalSchemas;
use crate::records::write_history::WriteHistory;
use crate::records::writer::Writer;
use crate::topics::record_counts::RecordCounts;
use dohle_base::types::{NodeId, Zxid};
use dohle_client::{Client, ClientError};
use dohle_controller::image::MetadataImage;
use dohle_metadata_driver::zab_peer::MetadataHandle;
use dohle_net::http::HttpState;
use dohle_net::http_access::Access;
use dohle_node::Node;
use dohle_pages::response::PageError;

/// Limits concurrent record reads, because each can keep a thread busy. Further reads wait.
const READERS: usize = 4;
/// The maximum number of concurrent live tails. Additional ones are rejected.
pub(crate) const MAX_TAILS: usize = 8;
/// Clients are replaced after this time, because brokers close idle connections.
const CLIENT_LASTS: Duration = Duration::from_secs(60);

/// One pointer, because axum clones the state of every layer several times per request.
#[derive(Clone)]
pub(crate) struct ConsoleState(Arc<Shared>);

impl std::ops::Deref for ConsoleState {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.0
    }
}

pub(crate) struct Shared {
    pub(crate) services: Console,
    pub(crate) http: HttpState,
    pub(crate) access: Arc<Access>,
    /// Set once this node serves clients.
    pub(crate) node: Arc<OnceLock<Arc<Node>>>,
    pub(crate) ensemble: Arc<OnceLock<MetadataHandle>>,
    /// `auto.rebalance.enable` in this node's config file.
    pub(crate) spreads: bool,
    pub(crate) writes: Arc<WriteHistory>,
    pub(crate) readers: Arc<Semaphore>,
    pub(crate) tails: Arc<Semaphore>,
    pub(crate) external_schemas: Arc<ExternalSchemas>,
    pub(crate) traffic: Arc<crate::traffic::Caches>,
    pub(crate) record_counts: Arc<RecordCounts>,
    pub(crate) charged_previews: Arc<ChargedPreviews>,
    pub(crate) submissions: Arc<Submissions>,
    pub(crate) writer: Writer,
    client: Mutex<Option<CachedClient>>,
}

/// A cached client. It identifies brokers by their process keys, so it is valid only while the same processes are running.
struct CachedClient {
    client: Arc<Client>,
    of: Vec<(NodeId, Zxid)>,
    since: Instant,
}

fn processes(image: &MetadataImage) -> Vec<(NodeId, Zxid)> {
    let brokers = image.brokers().filter(|broker| broker.is_active());
    brokers.map(|broker| (broker.id, broker.epoch)).collect()
}

impl ConsoleState {
    pub(crate) fn new(http: &HttpState, services: Console) -> Self {
        Self(Arc::new(Shared {
            services,
            http: http.clone(),
            access: Arc::clone(&http.access),
            node: Arc::clone(&http.node),
            ensemble: Arc::clone(&http.ensemble),
            spreads: http.spreads,
            writes: Arc::default(),
            readers: Arc::new(Semaphore::new(READERS)),
            tails: Arc::new(Semaphore::new(MAX_TAILS)),
            external_schemas: Arc::default(),
            traffic: Arc::default(),
            record_counts: Arc::default(),
            charged_previews: Arc::default(),
            submissions: Arc::default(),
            writer: Writer::default(),
            client: Mutex::default(),
        }))
    }

    pub(crate) fn node(&self) -> Result<&Arc<Node>, PageError> {
        self.node.get().ok_or(PageError::NotReady)
    }

    pub(crate) fn ensemble(&self) -> Result<&MetadataHandle, PageError> {
        self.ensemble.get().ok_or(PageError::NotReady)
    }

    /// Pages use `Viewer::client`, which applies the user's ACLs to queries.
    pub(crate) fn node_client(&self) -> Result<Arc<Client>, PageError> {
        let node = self.node()?;
        let of = processes(&node.metadata());
        let mut kept = self.client.lock();
        let known = kept.as_ref();
        if let Some(known) = known.filter(|k| k.of == of && k.since.elapsed() < CLIENT_LASTS) {
            return Ok(Arc::clone(&known.client));
        }
        let client = node.client();
        let client = client.map_err(|error| ClientError::Other(error.to_string()))?;
        let client = Arc::new(client);
        *kept = Some(CachedClient {
            client: Arc::clone(&client),
            of,
            since: Instant::now(),
        });
        Ok(client)
    }
}
