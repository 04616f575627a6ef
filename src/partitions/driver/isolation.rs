//! Finds partitions that this node leads according to its own metadata but that may have another leader. This happens when this node cannot reach the
//! ensemble and the followers have stopped fetching, or when a slow disk keeps the node from applying a committed election. Clients of these
//! partitions are told to look for the current leader.
//!
//! One task runs the checks, and is idle while the lease is valid and the disks are fast. `dohle_partition_logic::admission` makes the decisions. Requests read
//! the result without taking a partition's lock.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::watch;

use crate::Replicas;
use crate::storage::disk_monitor;
use dohle_base::cold::join_all;
use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, PartitionId, TopicId};
use dohle_controller::{MetadataImage, PartitionState};
use dohle_host::{long_work, monotonic_clock};
use dohle_metadata_driver::peers::broker_connection::endpoint_for_brokers;
use dohle_partition_logic::admission::{Isolated, Standing};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The minimum time without a fetch after which a follower counts as silent. A healthy follower fetches several times in this period, even when there
/// are no records.
const MIN_SILENT_MS: i64 = 3_000;
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// If no check completes for this long, a partition's lock or every worker thread is stuck.
const STUCK_AFTER_MS: i64 = 2_000;

type Verdicts = BTreeMap<(TopicId, PartitionId), Isolated>;

#[derive(Debug, Default)]
pub struct IsolatedPartitions {
    verdicts: ArcSwap<Verdicts>,
    /// Set when a write is hanging and the lease has expired. Partitions then cannot be checked individually.
    is_frozen: AtomicBool,
    last_complete_check: AtomicU64,
    /// Changes whenever the results of `get` may have changed.
    version: AtomicU64,
}

impl IsolatedPartitions {
    /// Returns why a partition is isolated, if it is. Call it only for a partition that this node leads according to its own metadata.
    pub fn get(
        &self,
        topic_id: TopicId,
        index: PartitionId,
        state: &PartitionState,
    ) -> Option<Isolated> {
        if self.is_frozen.load(Ordering::Acquire) && state.isr.len() > 1 {
            return Some(Isolated::CutOff);
        }
        self.verdicts.load().get(&(topic_id, index)).copied()
    }

    pub fn any(&self) -> bool {
        self.is_frozen.load(Ordering::Acquire) || !self.verdicts.load().is_empty()
    }

    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    pub(crate) fn is_check_stuck(&self, now: Tick) -> bool {
        now > Tick(self.last_complete_check.load(Ordering::Relaxed)).plus_ms(STUCK_AFTER_MS)
    }

    fn on_complete_check(&self) {
        let now = monotonic_clock();
        self.last_complete_check.store(now.0, Ordering::Relaxed);
    }

    pub(crate) fn set_frozen(&self, is_frozen: bool) {
        if self.is_frozen.swap(is_frozen, Ordering::AcqRel) != is_frozen {
            self.version.fetch_add(1, Ordering::AcqRel);
        }
    }

    fn publish(&self, verdicts: Verdicts) {
        let before = self.verdicts.load();
        if **before == verdicts {
            return;
        }
        match (before.len(), verdicts.len()) {
            (0, count) => dohle_base::warn!(
                count,
                "leader is isolated: its lease has expired and another broker may lead; producers get NOT_LEADER_OR_FOLLOWER"
            ),
            (_, 0) => dohle_base::info!("leader is no longer isolated"),
            _ => {}
        }
        self.verdicts.store(Arc::new(verdicts));
        self.version.fetch_add(1, Ordering::AcqRel);
    }
}

/// Runs until shutdown.
pub async fn run(replicas: Arc<Replicas>, mut shutdown: watch::Receiver<bool>) {
    let lease = replicas.cluster.metadata.lease();
    let mut down: Option<Vec<NodeId>> = None;
    loop {
        tokio::select! {
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
            _ = shutdown.wait_for(|stopping| *stopping) => return,
        }
        if lease.holds() && !replicas.isolated.any() && !disk_monitor::any_slow(&replicas) {
            replicas.isolated.on_complete_check();
            down = None;
            continue;
        }
        // Probe the other brokers' ports once when an outage begins, and again while any partition is isolated. No further probes are needed while
        // the followers keep replicating.
        if lease.is_in_contact() {
            down = None;
        } else if down.is_none() || replicas.isolated.any() {
            down = Some(refusing_brokers(&replicas).await);
        }
        let count = replicas.cluster.metadata().partition_count();
        long_work::for_partitions(count, || {
            check(&replicas, down.as_deref().unwrap_or_default())
        });
    }
}

fn check(replicas: &Replicas, down: &[NodeId]) {
    let fetch_wait_ms = i64::from(replicas.cluster.config().replica_fetch_wait_max_ms);
    let silent_ms = MIN_SILENT_MS.max(3 * fetch_wait_ms);
    let (applied, newest) = (
        replicas.cluster.metadata(),
        replicas.cluster.newest_metadata(),
    );
    let is_heard = replicas.cluster.metadata.lease().is_in_contact();
    let before = replicas.isolated.verdicts.load_full();
    let (mut verdicts, mut is_complete) = (Verdicts::new(), true);
    for partition in replicas.partitions.all() {
        let key = (partition.topic_id, partition.index);
        let leader =
            |image: &MetadataImage| Some(image.topic_by_id(key.0)?.partition(key.1)?.leader);
        let is_deposed = leader(&applied) == Some(replicas.cluster.id)
            && leader(&newest) != Some(replicas.cluster.id);
        let standing = Standing::of(is_deposed, is_heard);
        let checked = partition.check_isolation(standing, silent_ms, down);
        is_complete &= checked.is_some();
        let verdict = checked.unwrap_or_else(|| before.get(&key).copied());
        verdicts.extend(verdict.map(|verdict| (key, verdict)));
    }
    replicas.isolated.publish(verdicts);
    if is_complete {
        replicas.isolated.on_complete_check();
    }
}

/// The other brokers that refuse connections. Brokers that are merely unreachable are not included.
async fn refusing_brokers(replicas: &Replicas) -> Vec<NodeId> {
    let (image, config) = (replicas.cluster.metadata(), replicas.cluster.config());
    let others = image
        .brokers()
        .filter(|broker| broker.id != replicas.cluster.id);
    let attempts = others.map(async |broker| {
        let endpoint = endpoint_for_brokers(broker, &config)?;
        let connecting = tokio::net::TcpStream::connect((endpoint.host.as_str(), endpoint.port));
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, connecting)
            .await
            .ok()?;
        (connected.err()?.kind() == ErrorKind::ConnectionRefused).then_some(broker.id)
    });
    join_all(attempts).await.into_iter().flatten().collect()
}
