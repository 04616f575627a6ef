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
            let context = MoveContext {
                partitions: &replicas.partitions,
                now: wall_clock(),
                bytes_per_second: replicas
                    .cluster
                    .config()
                    .replica_alter_log_dirs_io_max_bytes_per_second,
                assign: &assign,
            };
            self.step(next, &context);
        }
    }
}
