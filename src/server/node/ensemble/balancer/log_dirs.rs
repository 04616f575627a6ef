//! Drives `balance::directories` on every broker with several log directories. One log moves at a time.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::node::Node;
use dohle_base::config::{BrokerConfig, RebalanceMode};
use dohle_base::disk::{LogDir, Refused};
use dohle_controller::balance::directories::DirectoryBalancer;
use dohle_controller::balance::rebalancer::report_interval_ms;
use dohle_host::clock::monotonic_clock;
use dohle_host::task::spawn_blocking;
use dohle_partition_driver::partition::Partition;

/// How often to check whether a move has ended.
const MOVE_CHECK_INTERVAL: Duration = Duration::from_millis(200);

struct PlannedMove {
    partition: Arc<Partition>,
    from: Arc<LogDir>,
    to: Arc<LogDir>,
}

struct Driver {
    node: Arc<Node>,
    machine: DirectoryBalancer,
    pending: VecDeque<PlannedMove>,
    running: Option<PlannedMove>,
}

pub(super) async fn run(node: Arc<Node>) {
    if node.partitions.logs().dirs().len() < 2 {
        return;
    }
    let mut driver = Driver {
        node,
        machine: DirectoryBalancer::new(monotonic_clock()),
        pending: VecDeque::new(),
        running: None,
    };
    loop {
        let idle = Duration::from_millis(report_interval_ms(&driver.node.config()).unsigned_abs());
        tokio::time::sleep(if driver.running.is_some() {
            MOVE_CHECK_INTERVAL
        } else {
            idle
        })
        .await;
        let stepped = spawn_blocking(move || {
            driver.step();
            driver
        });
        let Ok(stepped) = stepped.await else { return };
        driver = stepped;
    }
}

impl Driver {
    fn step(&mut self) {
        let config = self.node.config();
        let has_plan = self.running.is_some();
        self.running = self
            .running
            .take()
            .filter(|running| self.is_running(running));
        if self.running.is_some() {
            return;
        }
        let is_enabled = config.auto_rebalance_enable
            && config.auto_rebalance_mode == RebalanceMode::Load
            && config.auto_rebalance_throttled_rate > 0
            && self.node.partitions.log_dirs().all_online();
        if !is_enabled {
            self.pending.clear();
        }
        if has_plan || is_enabled && self.plan(&config) {
            self.start_next();
            if self.running.is_none() {
                self.machine.on_finished(&config, monotonic_clock());
            }
        }
    }

    /// Cancels a move whose destination has filled up, because its partial copy would keep the disk full.
    fn is_running(&self, running: &PlannedMove) -> bool {
        let PlannedMove {
            partition,
            from,
            to,
        } = running;
        let is_running = partition.is_online()
            && partition
                .future_dir()
                .is_some_and(|dir| Arc::ptr_eq(&dir, to));
        if is_running && to.space().refused() > Refused::Nobody {
            return self
                .node
                .partitions
                .move_automatically(partition, from, self.node.now())
                .is_err();
        }
        is_running
    }

    /// Returns whether there is a plan, which may be empty.
    fn plan(&mut self, config: &BrokerConfig) -> bool {
        let (volumes, now) = (self.node.partitions.volumes(), monotonic_clock());
        let file_systems: Vec<_> = volumes
            .iter()
            .map(|volume| volume.file_system.clone())
            .collect();
        if !self.machine.is_due(config, &file_systems, now) {
            return false;
        }
        let (partitions, logs) = self.node.partitions.local_logs(&volumes, config);
        let Some(moves) = self.machine.plan(config, &file_systems, &logs, now) else {
            return false;
        };
        self.pending.extend(moves.iter().filter_map(|planned| {
            let partition = Arc::clone(partitions.get(planned.log)?);
            let to = volumes
                .get(planned.to)?
                .dirs
                .iter()
                .min_by_key(|dir| dir.log_count())?;
            Some(PlannedMove {
                from: partition.dir(),
                to: Arc::clone(to),
                partition,
            })
        }));
        if !moves.is_empty() {
            dohle_base::info!(
                moves = moves.len(),
                "rebalancing replicas across log directories"
            );
        }
        true
    }

    fn start_next(&mut self) {
        while let Some(next) = self.pending.pop_front() {
            let PlannedMove {
                partition,
                from,
                to,
            } = &next;
            let free = to.space().usable().saturating_sub(to.space().floor());
            let is_unchanged =
                partition.future_dir().is_none() && Arc::ptr_eq(&partition.dir(), from);
            if !is_unchanged || partition.local_bytes().is_none_or(|bytes| bytes >= free) {
                continue;
            }
            match self
                .node
                .partitions
                .move_automatically(partition, to, self.node.now())
            {
                Ok(()) => {
                    self.running = Some(next);
                    return;
                }
                Err(error) => {
                    dohle_base::debug!(%partition, %error, "cannot move a replica to another log directory")
                }
            }
        }
    }
}
