//! The threads that run the steps of `replica_mover` in a running node.

use super::directory_reports;
use super::replica_mover::{MoveContext, ReplicaMover};
use crate::Replicas;
use dohle_host::wall_clock;

impl ReplicaMover {
    /// The main loop of a mover thread.
    pub fn run(&self, replicas: &impl AsRef<Replicas>, runtime: &tokio::runtime::Handle) {
        let replicas = replicas.as_ref();
        let assign =
            |assignment| runtime.block_on(directory_reports::assign(replicas, vec![assignment]));
        while let Some(next) = self.take_next() {
            let config = replicas.cluster.config();
            let is_throttled = next.partition.is_move_throttled();
            let limits = [
                Some(config.replica_alter_log_dirs_io_max_bytes_per_second),
                is_throttled.then_some(config.auto_rebalance_throttled_rate),
            ];
            let context = MoveContext {
                partitions: &replicas.partitions,
                now: wall_clock(),
                bytes_per_second: limits
                    .into_iter()
                    .flatten()
                    .filter(|rate| *rate > 0)
                    .min()
                    .unwrap_or(0),
                assign: &assign,
            };
            self.step(next, &context);
        }
    }
}
