//! The state that the service's hooks, handlers and tasks share.
//!
//! Locks are taken in this order: `Transport::uploads`, a session's state, `cache`.

use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;

use crate::client_zones::ClientZones;
use crate::options::ZoneOptions;
use crate::session::Session;
use crate::store::Store;
use crate::traffic::Traffic;
use dohle_base::config::BrokerConfig;
use dohle_base::config::transport_options::uses_bucket;
use dohle_base::memory::{Lease, Purpose, budget};
use dohle_base::small_map::SmallMap;
use dohle_base::types::TopicId;
use dohle_controller::delta::TopicDelta;
use dohle_controller::records::ConfigResourceType;
use dohle_controller::{MetadataDelta, MetadataImage};
use dohle_host::monotonic_clock;
use dohle_zones_logic::admission::UnknownProducers;
use dohle_zones_logic::cache::BatchCache;
use dohle_zones_logic::pointer::ObjectId;
use dohle_zones_logic::proxy::ExemptClients;
use dohle_zones_logic::routing::TopicUpdate;
use dohle_zones_logic::uploader::{Limits, Uploader};

pub(crate) struct Uploads {
    pub(crate) uploader: Uploader,
    /// The sessions that have batches in each unsettled object, by their address.
    pub(crate) sessions: SmallMap<ObjectId, BTreeMap<usize, Arc<Session>>>,
    /// The topics whose proxies may have changed.
    pub(crate) moved: HashSet<TopicId>,
}

pub(crate) struct Transport {
    pub(crate) store: Store,
    pub(crate) uploads: Mutex<Uploads>,
    /// Notified after each input to the uploader.
    pub(crate) changed: Notify,
}

pub(crate) struct Shared {
    pub(crate) options: ArcSwap<ZoneOptions>,
    pub(crate) has_rack: bool,
    client_zones: ArcSwap<ClientZones>,
    pub(crate) traffic: Traffic,
    /// The topics with `replication.transport=bucket`.
    pub(crate) topics: ArcSwap<HashSet<TopicId>>,
    /// Also has the topics that have returned to `direct` since this broker started, because a former proxy can still hold their batches.
    pub(crate) proxied_topics: ArcSwap<HashSet<TopicId>>,
    pub(crate) unknown_producers: Mutex<UnknownProducers>,
    /// `topics` has changed since the last sweep. It starts as true, because an earlier process may have left objects.
    pub(crate) was_in_use: AtomicBool,
    /// Empty without an object store.
    pub(crate) transport: OnceLock<Arc<Transport>>,
    /// The service has started without an object store.
    pub(crate) lacks_store: AtomicBool,
    pub(crate) cache: Mutex<BatchCache>,
    pub(crate) exempt: RwLock<ExemptClients>,
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Zones")
    }
}

impl Shared {
    pub(crate) fn new(config: &BrokerConfig) -> Self {
        Self {
            options: ArcSwap::from_pointee(ZoneOptions::of(config)),
            has_rack: config.broker_rack.is_some(),
            client_zones: ArcSwap::default(),
            traffic: Traffic::default(),
            topics: ArcSwap::default(),
            proxied_topics: ArcSwap::default(),
            unknown_producers: Mutex::default(),
            was_in_use: AtomicBool::new(true),
            transport: OnceLock::new(),
            lacks_store: AtomicBool::new(false),
            cache: Mutex::default(),
            exempt: RwLock::default(),
        }
    }

    pub(crate) fn configure(&self, config: &BrokerConfig) {
        self.options.store(Arc::new(ZoneOptions::of(config)));
        if let Some(transport) = self.transport.get() {
            transport.uploads.lock().uploader.limits = self.limits();
        }
    }

    pub(crate) fn client_zones(&self, image: &MetadataImage) -> Guard<Arc<ClientZones>> {
        let cached = self.client_zones.load();
        if cached.applied == image.applied() {
            return cached;
        }
        let updated = Arc::new(cached.updated(image));
        self.client_zones.store(Arc::clone(&updated));
        Guard::from_inner(updated)
    }

    pub(crate) fn limits(&self) -> Limits {
        let options = self.options.load();
        Limits {
            interval_ms: options.zone_bucket_interval_ms.unsigned_abs(),
            // Several objects must fit into the transport's share of a small budget.
            object_bytes: (options.zone_bucket_object_bytes.unsigned_abs() as usize)
                .min(budget().limit_bytes() / 64),
            timeout_ms: options.zone_bucket_timeout_ms.unsigned_abs(),
            min_bytes_per_second: options.zone_bucket_min_bytes_per_second.unsigned_abs(),
        }
    }

    pub(crate) fn timeout(&self) -> Duration {
        Duration::from_millis(self.options.load().zone_bucket_timeout_ms.unsigned_abs())
    }

    /// Never waits, because the direct path needs no such memory.
    pub(crate) fn lease(&self, bytes: usize) -> Option<Lease> {
        budget()
            .try_acquire(Purpose::ZoneTransport, bytes)
            .or_else(|| {
                self.cache
                    .lock()
                    .expire(monotonic_clock().minus(self.timeout()));
                budget().try_acquire(Purpose::ZoneTransport, bytes)
            })
    }

    pub(crate) fn on_metadata(&self, image: &MetadataImage, delta: &MetadataDelta) {
        let created_or_deleted = delta
            .topics
            .iter()
            .filter(|(_, change)| !matches!(change, TopicDelta::Changed(_)));
        let configured = delta
            .configs
            .iter()
            .filter_map(|resource| Some(image.topic(&resource.name)?.id));
        let before = self.topics.load_full();
        let (mut topics, mut proxied) = (Arc::clone(&before), self.proxied_topics.load_full());
        for id in created_or_deleted.map(|(id, _)| *id).chain(configured) {
            let topic = image.topic_by_id(id);
            let is_enabled = topic.is_some_and(|topic| {
                uses_bucket(image.configs(ConfigResourceType::Topic, &topic.name))
            });
            if is_enabled {
                Arc::make_mut(&mut proxied).insert(id);
            } else if topic.is_none() && proxied.contains(&id) {
                Arc::make_mut(&mut proxied).remove(&id);
            }
            if is_enabled != topics.contains(&id) {
                match is_enabled {
                    true => Arc::make_mut(&mut topics).insert(id),
                    false => Arc::make_mut(&mut topics).remove(&id),
                };
                self.was_in_use.store(true, Ordering::Relaxed);
            }
        }
        self.proxied_topics.store(proxied);
        self.topics.store(Arc::clone(&topics));
        let moved = before.iter().copied().filter(|id| {
            let update = TopicUpdate {
                uses_bucket: topics.contains(id),
                changes_partitions: delta.topics.contains_key(id),
                changes_brokers: !delta.brokers.is_empty(),
            };
            update.may_move_clients()
        });
        self.expedite(moved.collect());
    }

    /// A producer with the same address and client id moves to the real leaders too.
    pub(crate) fn add_exemption(&self, address: IpAddr, client_id: &str) {
        let now = monotonic_clock();
        let is_new = !self.exempt.read().contains(now, address, client_id);
        self.exempt.write().insert(now, address, client_id);
        if is_new {
            self.expedite(self.topics.load().iter().copied().collect());
        }
    }

    fn expedite(&self, moved: Vec<TopicId>) {
        if let Some(transport) = self.transport.get().filter(|_| !moved.is_empty()) {
            transport.uploads.lock().moved.extend(moved);
            transport.changed.notify_one();
        }
    }
}
