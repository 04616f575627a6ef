//! Proves that the other brokers see a warehouse that is a folder, before this broker changes a table. `dohle_tiered_logic::sharing` decides.
//!
//! An unmounted share has the right path, and accepts writes. A bucket needs no proof, because the same URL names the same bucket.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::error::OwnershipError;
use super::shared::bucket_url;
use crate::sharing::{ask_readers, is_due, refutation};
use crate::store::Store;
use dohle_base::config::table_options::{CATALOG_URL, WAREHOUSE_URL};
use dohle_host::task::spawn_blocking;
use dohle_node::Node;
use dohle_node::peer_requests::{PeerHandler, PeerRequest, PeerResponse};

/// Asks whether the probe with this number exists. Each probe has a new name, because NFS clients remember missing files.
#[derive(Serialize, Deserialize)]
pub(crate) struct FindProbe(u64);

impl PeerRequest for FindProbe {
    const NAME: &'static str = "tables.probe";
    type Response = Option<bool>;
}

impl FindProbe {
    fn file_name(&self) -> String {
        format!(".dohle-{:016x}.probe", self.0)
    }
}

fn folder(node: &Node) -> Option<PathBuf> {
    let (url, _) = bucket_url(&node.config().get(WAREHOUSE_URL)?);
    url.strip_prefix("file://").map(PathBuf::from)
}

/// Passes if the probe cannot be written, because the table's own write then reports the error.
pub(super) async fn check(node: &Node, store: &Store) -> Result<(), OwnershipError> {
    let Some(folder) = folder(node) else {
        let config = node.config();
        if config.get(WAREHOUSE_URL).is_some() || config.get(CATALOG_URL).is_some() {
            return Ok(());
        }
        // The default warehouse is in the store of tiered storage.
        let refutation = refutation(node, store).await.ok().flatten();
        return refutation.map_or(Ok(()), |error| Err(error.into()));
    };
    let mut proof = store.sharing.warehouse.lock().await;
    if !is_due(&mut proof, node, WAREHOUSE_URL) {
        return Ok(());
    }
    let request = FindProbe(rand::random());
    let (file, parent) = (folder.join(request.file_name()), folder.clone());
    let written = spawn_blocking(move || {
        dohle_base::disk::private::create_data_dir_all(&parent)?;
        std::fs::write(&file, "").map(|()| file)
    });
    let Ok(Ok(file)) = written.await else {
        return Ok(());
    };
    let verdict = ask_readers(&mut proof, node, WAREHOUSE_URL, &request).await;
    let _ = spawn_blocking(move || std::fs::remove_file(file)).await;
    verdict.map_err(|readers| OwnershipError::UnsharedFolder {
        broker: node.id,
        folder,
        readers,
    })
}

pub(crate) struct ProbeFinder;

impl PeerHandler for ProbeFinder {
    type Request = FindProbe;

    fn handle(
        self: Arc<Self>,
        node: Arc<Node>,
        request: FindProbe,
    ) -> BoxFuture<'static, PeerResponse<Option<bool>>> {
        let file = folder(&node).map(|folder| folder.join(request.file_name()));
        Box::pin(async move {
            let found = spawn_blocking(move || match std::fs::metadata(file?) {
                Ok(_) => Some(true),
                Err(error) => (error.kind() == ErrorKind::NotFound).then_some(false),
            });
            found.await.ok().flatten().into()
        })
    }
}
