//! Automatic balancing: the controller's leader elections, its replica moves (`replica_moves`), and each broker's moves between its log
//! directories (`log_dirs`). `controller::balance` makes the decisions.
//!
//! The three loops are independent, so a slow plan or a missing load report never delays an election.

mod exchange;
mod log_dirs;
mod replica_moves;
mod status;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::watch;

pub use self::exchange::register_handlers;
pub use self::status::Status;
use crate::node::Node;
use dohle_base::types::{PartitionId, TopicId, Zxid};
use dohle_controller::balance::elections::Elections;
use dohle_controller::balance::steps::{self, Steps, Task};
use dohle_controller::command::{Command, Reply};
use dohle_controller::disk_health;
use dohle_controller::elect_leaders::without_candidates;
use dohle_controller::image::MetadataImage;
use dohle_controller::topics::replication::FollowReplicas;
use dohle_host::clock::monotonic_clock;
use dohle_host::long_work;
use dohle_host::task::spawn_blocking;
use dohle_metadata_driver::zab_settings;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between plans is at least this multiple of the planning time, so large clusters are planned less often.
const PLANNING_SHARE: u32 = 20;
/// The maximum number of preferred leader elections per command.
const ELECTIONS: u32 = 1_000;

struct Elector {
    node: Arc<Node>,
    elections: Elections,
    /// Partitions that need an operator's decision and have already been logged.
    undecided: BTreeMap<TopicId, Vec<PartitionId>>,
    /// The image from which `undecided` was computed.
    checked: Option<Arc<MetadataImage>>,
    /// The last image in which every topic had the minimum ISR that follows from its replicas.
    followed: Option<Zxid>,
}

pub async fn run(node: Arc<Node>, mut shutdown: watch::Receiver<bool>) {
    let elections_due = AtomicBool::new(false);
    let loops = futures_util::future::join3(
        run_elections(&node, &elections_due),
        replica_moves::run(&node, &elections_due),
        log_dirs::run(Arc::clone(&node)),
    );
    tokio::select! {
        _ = loops => {}
        // A dropped sender also means shutdown.
        _ = shutdown.wait_for(|stopping| *stopping) => {}
    }
}

async fn run_elections(node: &Arc<Node>, elections_due: &AtomicBool) {
    let (mut active, mut pause) = (None, CHECK_INTERVAL);
    loop {
        tokio::time::sleep(pause).await;
        if node.controller_id() != node.id {
            active = None;
            continue;
        }
        let elector = active.get_or_insert_with(|| Elector {
            node: Arc::clone(node),
            elections: Elections::begin(monotonic_clock(), &node.config(), ELECTIONS),
            undecided: BTreeMap::new(),
            checked: None,
            followed: None,
        });
        if elections_due.swap(false, Ordering::Relaxed) {
            elector.elections.on_settled(monotonic_clock());
        }
        elector.avoid_impaired_disks().await;
        elector.elect().await;
        let started = Instant::now();
        elector.follow_replicas().await;
        elector.name_undecided();
        pause = CHECK_INTERVAL.max(started.elapsed() * PLANNING_SHARE);
    }
}

impl Elector {
    /// Moves leadership and ISR membership away from impaired disks. The controller already does so when a disk is reported as impaired. This check
    /// covers later changes: new partitions, and replicas that catch up.
    async fn avoid_impaired_disks(&self) {
        let image = self.node.metadata();
        if !disk_health::any_impaired(&image) {
            return;
        }
        let settings = zab_settings::controller_settings(&self.node.config());
        let changes = long_work::for_partitions(image.partition_count(), || {
            disk_health::reroute(&image, &settings)
        });
        if !changes.is_empty() {
            submit(&self.node, Command::RebalanceLeaders(0)).await;
        }
    }

    async fn follow_replicas(&mut self) {
        let image = self.node.metadata();
        let settings = zab_settings::controller_settings(&self.node.config());
        if self.followed == Some(image.applied()) {
            return;
        }
        let due = || FollowReplicas::due(&image, &settings);
        match long_work::for_partitions(image.partition_count(), due) {
            Some(command) => submit(&self.node, command).await,
            None => self.followed = Some(image.applied()),
        }
    }

    async fn elect(&mut self) {
        let (config, now) = (self.node.config(), monotonic_clock());
        while let Some(command) = self.elections.next(&self.node.metadata(), &config, now) {
            submit(&self.node, command).await;
        }
    }

    /// Logs each partition only once.
    fn name_undecided(&mut self) {
        let image = self.node.metadata();
        let checked = self.checked.replace(Arc::clone(&image));
        if checked.is_some_and(|checked| checked.shows_the_same_as(&image)) {
            return;
        }
        let now = long_work::for_partitions(image.partition_count(), || without_candidates(&image));
        for (id, partitions) in &now {
            let logged = self.undecided.get(id).map_or(&[][..], Vec::as_slice);
            let new = partitions
                .iter()
                .filter(|partition| logged.binary_search(partition).is_err());
            let partitions: Vec<i32> = new.map(|entry| entry.0).collect();
            if let Some(topic) = image.topic_by_id(*id).filter(|_| !partitions.is_empty()) {
                dohle_base::warn!(
                    topic = %topic.name,
                    ?partitions,
                    "partitions have no leader: the last broker known to have all of their records has lost its disk or their logs. Start every broker \
                     that has a replica, with all of its volumes. If a disk is permanently lost, run `dohle brokers replace ID --with ID \
                     --accept-data-loss` for its broker"
                );
            }
        }
        self.undecided = now;
    }
}

/// Plans the next steps of a task by counts. Returns `None` if the runtime is shutting down.
pub async fn look(node: &Arc<Node>, task: Task) -> Option<Steps> {
    let node = Arc::clone(node);
    // Planning 100,000 partitions is slow, so keep it off the threads that serve clients.
    let planning = spawn_blocking(move || {
        let bytes = |topic, partition| local_bytes(&node, topic, partition);
        let max_moves = usize::try_from(node.config().auto_rebalance_partitions_at_once);
        steps::next(&node.metadata(), &task, max_moves.unwrap_or(1), &bytes)
    });
    planning.await.ok()
}

/// 0 if this node has no replica of the partition.
fn local_bytes(node: &Node, topic: TopicId, partition: PartitionId) -> u64 {
    let local = node.partitions.by_id(topic, partition).ok();
    local
        .and_then(|partition| partition.local_bytes())
        .unwrap_or(0)
}

async fn submit(node: &Node, command: Command) {
    match node.submit(command).await {
        Ok(Reply::AlterReassignments(results)) => {
            for error in results.into_iter().filter_map(Result::err) {
                dohle_base::warn!(%error, "cannot reassign a replica; leaving it in place");
            }
        }
        Ok(Reply::Done(Err(error))) => {
            dohle_base::warn!(%error, "cannot reassign replicas at the moment")
        }
        Ok(_) => {}
        Err(error) => dohle_base::debug!(%error, "request to the controller failed"),
    }
}
