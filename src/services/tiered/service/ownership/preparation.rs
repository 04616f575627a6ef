//! The work that precedes the takeover by a running cluster. It can take longer than an HTTP request, so it runs as a task that requests poll.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Mutex;
use tokio::task::JoinHandle;

use super::error::OwnershipError;
use super::losses::{self, Losses};
use crate::store::{Store, blocking};
use dohle_controller::tiers::cluster_directory;
use dohle_node::Node;
use dohle_tiered_logic::{ErrorKind, TierError};

/// How long one request waits for the task.
const WAIT: Duration = Duration::from_secs(1);
/// How long a result is kept, so that the result of an interrupted command is not given to a much later one.
const RESULT_LIFETIME: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Work {
    /// The era that the takeover starts.
    pub(super) era: u32,
    /// Also copy the previous owner's backup.
    pub(super) saves: bool,
}

type Task = JoinHandle<(Result<Losses, OwnershipError>, Instant)>;

#[derive(Debug, Default)]
pub(super) struct Preparation(Mutex<Option<(Work, Task)>>);

async fn run(node: Arc<Node>, store: Store, work: Work) -> Result<Losses, OwnershipError> {
    let image = node.metadata();
    let folders = blocking(move || {
        // The comparison reads segment files by name. If a write fails, it reports the unwritten records as missing.
        for partition in node.partitions.all() {
            let _ = partition.write_tail();
        }
        let (stores, mut folders) = (node.partitions.logs().stores(), Vec::new());
        for store in stores.iter().filter(|store| store.dir().is_online()) {
            folders.extend(store.inventory().map_err(|error| {
                let path = store.dir().path().display();
                let message = format!("cannot list the logs in {path}: {error}; retry");
                TierError::new(ErrorKind::Local, message)
            })?);
        }
        Ok(folders)
    });
    let folders = folders.await?;
    let losses = losses::find(&store, &image, &folders, work.era).await?;
    if work.saves {
        losses.save(&store, &cluster_directory(&image)).await?;
    }
    Ok(losses)
}

impl Preparation {
    /// Starts `work` unless it is running. Returns `None` until it is complete.
    pub(super) async fn poll(
        &self,
        node: &Arc<Node>,
        store: &Store,
        work: Work,
    ) -> Result<Option<Losses>, OwnershipError> {
        let mut slot = self.0.lock().await;
        if let Some((_, other)) = slot.take_if(|(running, _)| *running != work) {
            other.abort();
        }
        let (_, task) = slot.get_or_insert_with(|| {
            // The cluster does not own the bucket yet, so this store has no gate.
            let store = Store::new(store.bucket.clone(), Arc::clone(&store.config));
            let running = Box::pin(run(Arc::clone(node), store, work));
            let task = tokio::spawn(async move { (running.await, Instant::now()) });
            (work, task)
        });
        let Ok(joined) = tokio::time::timeout(WAIT, task).await else {
            return Ok(None);
        };
        *slot = None;
        match joined? {
            (_, ended) if ended.elapsed() > RESULT_LIFETIME => Ok(None),
            (result, _) => result.map(Some),
        }
    }
}
