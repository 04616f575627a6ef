//! Drives the uploader and the sweeper: uploads, announces and deletes transport objects.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;

use crate::client_zones;
use crate::failure::{Failure, Failures};
use crate::leased::leased;
use crate::peers::Announcement;
use crate::shared::{Shared, Transport, Uploads};
use crate::store::Store;
use crate::traffic::StoreRequest;
use dohle_base::cold::CollectMap;
use dohle_base::memory::{Purpose, budget};
use dohle_base::small_map::SmallMap;
use dohle_base::types::NodeId;
use dohle_bucket::{BucketError, Listing};
use dohle_host::monotonic_clock;
use dohle_host::task::{boxed, spawn_blocking};
use dohle_node::{Node, peer_requests};
use dohle_service::{Context, Stop};
use dohle_zones_logic::object::{self, Entry, Section};
use dohle_zones_logic::pointer::ObjectId;
use dohle_zones_logic::sweep::{
    ForeignSweeper, INTERVAL_TIMEOUTS, ROOT, Sweeper, is_cluster_directory,
};
use dohle_zones_logic::uploader::{Action, Uploader};

/// How long a stopping broker waits for its last deletions. Other brokers sweep the rest.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// Unused batches stay cached for this multiple of the transfer timeout.
const CACHE_TIMEOUTS: u32 = 3;

#[derive(Clone)]
struct Driver {
    node: Arc<Node>,
    shared: Arc<Shared>,
    transport: Arc<Transport>,
    /// The failures of each unsettled object.
    errors: Arc<Mutex<SmallMap<ObjectId, Failures>>>,
}

pub(crate) fn start(shared: &Arc<Shared>, context: &Context) -> io::Result<Stop> {
    let store = Store::open(&context.node).map_err(|error| io::Error::other(error.to_string()))?;
    let (supervisor, mut tasks) = (context.node.supervisor(), JoinSet::new());
    tasks.spawn(supervisor.until_shutdown(
        "client-zones",
        client_zones::publish(Arc::clone(&context.node)),
    ));
    let (configured, config, mut changed) = (
        Arc::clone(shared),
        Arc::clone(&context.config),
        context.config_changed.clone(),
    );
    tasks.spawn(supervisor.until_shutdown("zone-options", async move {
        while changed.changed().await.is_ok() {
            configured.configure(&config.load());
        }
    }));
    let Some(store) = store else {
        shared.lacks_store.store(true, Ordering::Relaxed);
        return Ok(Stop::new(async move { tasks.shutdown().await }));
    };
    let uploader = Uploader::new(context.node.id, shared.limits(), rand::random());
    let uploads = Mutex::new(Uploads {
        uploader,
        sessions: SmallMap::new(),
        moved: HashSet::new(),
    });
    let transport = Arc::clone(shared.transport.get_or_init(|| {
        Arc::new(Transport {
            store,
            uploads,
            changed: Notify::new(),
        })
    }));
    let driver = Driver {
        node: Arc::clone(&context.node),
        shared: Arc::clone(shared),
        transport,
        errors: Arc::default(),
    };
    let (stop, stopping) = oneshot::channel();
    tasks.spawn(supervisor.until_shutdown("transport-sweep", driver.clone().sweep()));
    tasks.spawn(supervisor.until_shutdown("bucket-transport", driver.run(stopping)));
    Ok(Stop::new(async move {
        drop(stop);
        let _ = tokio::time::timeout(STOP_TIMEOUT, tasks.join_next()).await;
        tasks.shutdown().await;
    }))
}

impl Driver {
    /// Returns when the broker is stopping and its objects are deleted.
    async fn run(self, mut stopping: oneshot::Receiver<()>) {
        let (mut requests, mut is_stopping) = (JoinSet::new(), false);
        loop {
            let now = monotonic_clock();
            self.shared
                .cache
                .lock()
                .expire(now.minus(self.shared.timeout() * CACHE_TIMEOUTS));
            let (actions, deadline, is_idle) = {
                let uploader = &mut self.transport.uploads.lock().uploader;
                (
                    uploader.poll(now),
                    uploader.next_deadline(),
                    uploader.is_idle(),
                )
            };
            self.execute(actions, &mut requests);
            self.expedite();
            if is_stopping && is_idle && requests.is_empty() {
                return;
            }
            let wait = deadline.map_or(self.shared.timeout(), |deadline| {
                Duration::from_millis(deadline.0.saturating_sub(now.0))
            });
            tokio::select! {
                _ = tokio::time::timeout(wait, self.transport.changed.notified()) => {}
                Some(_) = requests.join_next() => {}
                _ = &mut stopping, if !is_stopping => is_stopping = true,
            }
        }
    }

    fn execute(&self, actions: Vec<Action>, requests: &mut JoinSet<()>) {
        let mut errors = Failures::new();
        for action in actions {
            match action {
                Action::Upload(object, entries) => {
                    self.errors.lock().insert(object, Failures::new());
                    self.shared.cache.lock().insert(
                        monotonic_clock(),
                        self.node.id,
                        object,
                        entries.clone(),
                    );
                    requests.spawn(boxed(self.clone().transfer(object, entries)));
                }
                Action::Settle(object, holders) => {
                    errors = self.errors.lock().remove(&object).unwrap_or_default();
                    self.shared.traffic.on_settled(&holders);
                    let sessions = self.transport.uploads.lock().sessions.remove(&object);
                    for session in sessions.into_iter().flat_map(BTreeMap::into_values) {
                        session.update(&self.node, |forwarder| {
                            forwarder.on_settled(object, &holders)
                        });
                    }
                }
                Action::Report(bytes, failed) => {
                    let failures = failed.into_iter().map(|node| {
                        let timeout = || Failure::Store(self.timeout_message(node));
                        (node, errors.remove(&node).unwrap_or_else(timeout))
                    });
                    self.shared
                        .traffic
                        .on_failed_transfer(failures.collect(), bytes);
                }
                Action::Delete(object) => {
                    let driver = self.clone();
                    requests.spawn(boxed(async move {
                        driver
                            .delete(vec![driver.transport.store.key(object)])
                            .await
                    }));
                }
            }
        }
    }

    fn expedite(&self) {
        let mut uploads = self.transport.uploads.lock();
        let moved = std::mem::take(&mut uploads.moved);
        if moved.is_empty() {
            return;
        }
        let sessions: BTreeMap<_, _> = uploads
            .sessions
            .values()
            .flatten()
            .map(|(address, session)| (*address, Arc::clone(session)))
            .collect_map();
        drop(uploads);
        for session in sessions.into_values() {
            session.update(&self.node, |forwarder| {
                forwarder.expedite(|(topic, _)| moved.contains(&topic))
            });
        }
    }

    fn timeout_message(&self, node: NodeId) -> String {
        let step = match node == self.node.id {
            true => "the upload".to_owned(),
            false => format!("the download on broker {node}"),
        };
        format!(
            "{step} did not finish within zone.bucket.timeout.ms ({} ms), or was too slow for quorum.acks",
            self.shared.timeout().as_millis()
        )
    }

    fn note_error(&self, object: ObjectId, node: NodeId, failure: Failure) {
        if let Some(failures) = self.errors.lock().get_mut(&object) {
            failures.insert(node, failure);
        }
    }

    async fn transfer(self, object: ObjectId, entries: Vec<Entry>) {
        let sections = self.upload(object, entries).await.inspect_err(|error| {
            self.note_error(object, self.node.id, Failure::Store(error.to_string()));
        });
        let is_announced = self
            .transport
            .uploads
            .lock()
            .uploader
            .on_uploaded(object, sections.is_ok());
        if is_announced {
            join_all(
                sections
                    .into_iter()
                    .flatten()
                    .map(|(receiver, section)| self.announce(object, receiver, section)),
            )
            .await;
        }
    }

    async fn upload(
        &self,
        object: ObjectId,
        entries: Vec<Entry>,
    ) -> Result<BTreeMap<NodeId, Section>, BucketError> {
        let (me, transport) = (self.node.id, Arc::clone(&self.transport));
        let encoded = spawn_blocking(move || {
            transport
                .store
                .check_folder()
                .map(|()| object::encode(me, &entries))
        });
        let (bytes, sections) = encoded.await??;
        self.shared
            .traffic
            .on_store_request(StoreRequest::Put, bytes.len());
        // The leases of the batches limit this charge.
        let (store, lease) = (
            &self.transport.store,
            budget().charge(Purpose::ZoneTransport, bytes.len()),
        );
        store
            .bucket
            .put(&store.key(object), leased(bytes, lease))
            .await?;
        Ok(sections)
    }

    async fn announce(&self, object: ObjectId, receiver: NodeId, Section { range, crc }: Section) {
        let response = peer_requests::send(
            &self.node,
            receiver,
            &Announcement {
                object: object.0,
                range,
                crc,
            },
        )
        .await;
        let result = match response {
            Ok(response) => response
                .value
                .map_err(|error| Failure::of_download(receiver, &error)),
            Err(error) => Err(Failure::of_request(receiver, &error)),
        };
        let is_cached = result.is_ok();
        if let Err(failure) = result {
            self.note_error(object, receiver, failure);
        }
        self.transport
            .uploads
            .lock()
            .uploader
            .on_downloaded(object, receiver, is_cached);
    }

    /// After a failure, a sweep finds the objects again.
    async fn delete(&self, keys: Vec<String>) {
        self.shared
            .traffic
            .on_store_request(StoreRequest::Delete, 0);
        if let Err(error) = self.transport.store.bucket.delete(keys).await {
            self.shared.traffic.on_cleanup_error(error.to_string());
        }
    }

    async fn list(&self, directory: &str) -> Result<Listing, BucketError> {
        self.shared.traffic.on_store_request(StoreRequest::List, 0);
        self.transport.store.bucket.list(directory).await
    }

    async fn sweep(self) {
        let (mut sweeper, mut foreign) = (Sweeper::default(), ForeignSweeper::default());
        loop {
            tokio::time::sleep(self.shared.timeout() * INTERVAL_TIMEOUTS as u32).await;
            let is_in_use = self.shared.was_in_use.swap(false, Ordering::Relaxed)
                || !self.shared.topics.load().is_empty();
            if !sweeper.is_due(is_in_use) && !foreign.is_due() {
                continue;
            }
            let listing = self.list(&self.transport.store.directory).await;
            match listing.map(|listing| {
                sweeper.on_listing(listing.objects.into_iter().map(|object| object.key))
            }) {
                Ok(orphans) if orphans.is_empty() => {}
                Ok(orphans) => self.delete(orphans).await,
                Err(error) => self.shared.traffic.on_cleanup_error(error.to_string()),
            }
            // No warning: the bucket's policy may confine this cluster to its own directory.
            if let Err(error) = self.sweep_other_clusters(&mut foreign).await {
                dohle_base::debug!(%error, "cannot clean up the transport objects of other clusters");
            }
        }
    }

    async fn sweep_other_clusters(&self, sweeper: &mut ForeignSweeper) -> Result<(), BucketError> {
        let (store, mut keys) = (&self.transport.store, Vec::new());
        for directory in self.list(ROOT).await?.directories {
            if directory != store.directory && is_cluster_directory(&directory) {
                let objects = self.list(&directory).await?.objects;
                keys.extend(objects.into_iter().map(|object| object.key));
            }
        }
        let orphans = sweeper.on_listing(monotonic_clock(), keys);
        if !orphans.is_empty() {
            self.shared
                .traffic
                .on_store_request(StoreRequest::Delete, 0);
            store.bucket.delete(orphans).await?;
        }
        Ok(())
    }
}
