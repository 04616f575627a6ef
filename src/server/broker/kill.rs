//! Stops a node the way a crash does, for `dohle::Embedded`, whose brokers have no process of their own to kill.

use std::time::Duration;

use tokio::runtime::Runtime;

use super::Broker;

/// How long to wait for tasks that are blocked on the disk.
const BLOCKED_TASKS_TIMEOUT: Duration = Duration::from_secs(10);

impl Broker {
    /// Stops the node without a leadership handover, checkpoints or a clean shutdown marker. `runtime` must be the runtime that
    /// started the node. Blocks, so it must not be called from async code.
    pub fn kill(self, runtime: Runtime) {
        self.node.supervisor().begin_shutdown();
        // The threads stop first, because some of them use the runtime's timers.
        self.running.take_stop().kill();
        // Cancelling the tasks closes every client connection without a response.
        let handle = runtime.handle().clone();
        self.node.supervisor().begin_cancellation();
        runtime.shutdown_timeout(BLOCKED_TASKS_TIMEOUT);
        handle.block_on(self.node.metadata.close());
    }
}
