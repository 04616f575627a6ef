//! The thread that looks after damaged replicas: it starts repairs, and tells the fetchers when a follower's role changes.
//!
//! A read or the scrubber that finds damage wakes the thread. It also looks at all partitions every few seconds, for damage that the cleaner or
//! a replica move has found. Repairs run on threads of their own, so that a long one does not delay the decisions about the others.

mod backup;
pub mod jobs;
mod peers;
mod remote_tier;
mod scrub_schedule;
mod scrubber;
pub mod status;

use std::collections::HashSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{Scope, ScopedJoinHandle};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use tokio::runtime::Handle;

use self::peers::Peers;
pub use self::peers::REPAIR_REPLICA_ID;
pub(crate) use self::peers::SUSPECTED_GAP;
#[cfg(any(test, feature = "test-hooks"))]
pub use self::peers::answer_of;
use crate::node::Node;
use crate::replicas::partition::Partition;
use crate::replicas::replica_fetcher::ReplicaFetchers;
use dohle_base::types::Offset;
use dohle_log::integrity::{Skip, Skipped};

const FULL_CHECK_INTERVAL: Duration = Duration::from_secs(5);
const REVIEW_EVERY: Duration = Duration::from_millis(100);
const CONCURRENT_REPAIRS: usize = 4;

#[derive(Debug, Default)]
struct Signals {
    has_new_damage: bool,
    has_repair_ended: bool,
    is_stopping: bool,
}

#[derive(Debug, Default)]
pub struct Repairs {
    signals: Mutex<Signals>,
    signalled: Condvar,
    /// Since the start of the process.
    pub ranges_found: AtomicU64,
    pub segments_repaired: AtomicU64,
    scrubber: scrubber::Scrubber,
    pub jobs: jobs::Jobs,
}

/// A damaged replica, and the log start that its fetcher last reported to the leader.
type Watched = (Arc<Partition>, Option<Offset>);

impl Repairs {
    fn signal(&self, set: impl FnOnce(&mut Signals)) {
        set(&mut self.signals.lock());
        self.signalled.notify_all();
    }

    pub(crate) fn on_damage_found(&self, ranges: usize) {
        self.ranges_found
            .fetch_add(ranges as u64, Ordering::Relaxed);
        self.signal(|signals| signals.has_new_damage = true);
    }

    pub(crate) fn on_segment_repaired(&self) {
        self.segments_repaired.fetch_add(1, Ordering::Relaxed);
    }

    pub fn stop(&self) {
        self.signal(|signals| signals.is_stopping = true);
        self.scrubber.stop();
        self.jobs.stop();
    }

    fn is_stopping(&self) -> bool {
        self.signals.lock().is_stopping
    }

    /// Returns whether new damage was found; `None` when the broker stops.
    fn wait(&self, until: Instant) -> Option<bool> {
        let mut signals = self.signals.lock();
        let is_quiet = |signals: &mut Signals| {
            !(signals.has_new_damage || signals.has_repair_ended || signals.is_stopping)
        };
        self.signalled
            .wait_while_until(&mut signals, is_quiet, until);
        signals.has_repair_ended = false;
        (!signals.is_stopping).then(|| std::mem::take(&mut signals.has_new_damage))
    }
}

/// Repairs a replica now, and gives up the offsets in `skip` that no reachable replica has.
/// Blocks, so it must not run on a worker of `runtime`.
pub(crate) fn repair(
    node: &Node,
    runtime: &Handle,
    partition: &Arc<Partition>,
    skip: Option<&Skip>,
) -> io::Result<Skipped> {
    let peers = Peers {
        node,
        runtime,
        partition,
        backup: backup::Backup::of(node, runtime, partition),
    };
    let skipped = partition.repair(node.partitions.logs(), &peers, skip);
    node.partitions
        .repairs()
        .signal(|signals| signals.has_repair_ended = true);
    skipped
}

/// The main loop of the repair thread.
pub fn run(node: &Node, fetchers: &ReplicaFetchers, runtime: &Handle) {
    std::thread::scope(|scope| {
        let (mut damaged, mut running): (Vec<Watched>, Vec<ScopedJoinHandle<'_, ()>>) =
            (Vec::new(), Vec::new());
        let (mut next_look, mut wake_at) = (Instant::now(), Instant::now());
        while let Some(has_new_damage) = node.partitions.repairs().wait(wake_at) {
            if has_new_damage || Instant::now() >= next_look {
                // A partition that is being opened is not in the table yet.
                next_look = Instant::now()
                    + if has_new_damage {
                        REVIEW_EVERY
                    } else {
                        FULL_CHECK_INTERVAL
                    };
                let known: HashSet<_> = damaged.iter().map(|(one, _)| Arc::as_ptr(one)).collect();
                let all = node.partitions.all().into_iter();
                damaged.extend(
                    all.filter(|one| !known.contains(&Arc::as_ptr(one)) && one.collect_damage())
                        .map(|one| (one, None)),
                );
            }
            running.retain(|repair| !repair.is_finished());
            damaged.retain_mut(|watched| {
                review((node, fetchers, runtime), scope, watched, &mut running)
            });
            wake_at = match damaged.is_empty() {
                true => next_look,
                false => Instant::now() + REVIEW_EVERY,
            };
        }
    });
}

/// Returns whether the replica is still damaged.
fn review<'scope>(
    (node, fetchers, runtime): (&'scope Node, &ReplicaFetchers, &'scope Handle),
    scope: &'scope Scope<'scope, '_>,
    (partition, reported): &mut Watched,
    running: &mut Vec<ScopedJoinHandle<'scope, ()>>,
) -> bool {
    let image = node.metadata();
    let topic = image.topic_by_id(partition.topic_id);
    let Some(committed) = topic.and_then(|topic| topic.partition(partition.index)) else {
        return partition.collect_damage();
    };
    let actions = partition.review_damage(committed, running.len() < CONCURRENT_REPAIRS);
    let log_start = partition.position().map(|position| position.log_start);
    if std::mem::replace(reported, log_start) != log_start {
        fetchers.report_again(partition);
    }
    let Some(actions) = actions else {
        return false;
    };
    if actions.recopy {
        fetchers.recopy(partition);
    }
    if actions.discard_uncommitted && partition.discard_uncommitted_damage() {
        node.partitions.settle_cuts(std::slice::from_ref(partition));
    }
    if actions.attempt {
        let own = Arc::clone(partition);
        let thread = std::thread::Builder::new().name("log-repair".into());
        // The partition logs the outcome.
        match thread.spawn_scoped(scope, move || drop(repair(node, runtime, &own, None))) {
            Ok(repair) => running.push(repair),
            Err(_) => drop(repair(node, runtime, partition, None)),
        }
    }
    true
}
