//! Holds the means to stop a running node, and halts the node when one of its tasks fails.
//!
//! Halting does not depend on the node's owner, so a broker inside another program stops serving too. It hands over nothing and writes no checkpoint,
//! because the state in memory may be wrong. The other nodes take over as after a crash.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::watch;

use dohle_host::supervisor::Supervisor;
use dohle_host::task::{boxed, spawn_blocking};
use dohle_node::Node;
use dohle_partition_driver::replica_fetcher::ReplicaFetchers;
use dohle_service::{Context, Stop};

/// The sender of `Context::shutdown`. Dropping it also ends the tasks, for example after a failed start.
pub(crate) struct ShutdownSignal {
    sender: watch::Sender<bool>,
    supervisor: Supervisor,
}

impl ShutdownSignal {
    pub(crate) fn new(supervisor: &Supervisor) -> Self {
        Self {
            sender: watch::Sender::new(false),
            supervisor: supervisor.clone(),
        }
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<bool> {
        self.sender.subscribe()
    }
}

impl Drop for ShutdownSignal {
    fn drop(&mut self) {
        self.supervisor.begin_shutdown();
    }
}

pub(crate) struct Running {
    /// The first field, so that the supervisor expects the tasks to return when the others are dropped.
    shutdown: ShutdownSignal,
    node: Arc<Node>,
    fetchers: Arc<ReplicaFetchers>,
    stop: Mutex<Stop>,
}

impl Running {
    pub(crate) fn start(context: &Context, shutdown: ShutdownSignal, stop: Stop) -> Arc<Self> {
        let (supervisor, stopping) = (shutdown.supervisor.clone(), shutdown.subscribe());
        let running = Arc::new(Self {
            shutdown,
            node: Arc::clone(&context.node),
            fetchers: Arc::clone(&context.fetchers),
            stop: Mutex::new(stop),
        });
        tokio::spawn(boxed(halt_on_failure(
            Arc::downgrade(&running),
            supervisor,
            stopping,
        )));
        running
    }

    pub(crate) fn signal_shutdown(&self) {
        self.shutdown.sender.send_replace(true);
    }

    /// The steps that stop the services. If the node is halting, waits for that, and returns no steps.
    pub(crate) fn take_stop(&self) -> Stop {
        std::mem::take(&mut *self.stop.lock())
    }

    /// Closes the listeners, stops the fetchers, and joins the threads of the services. Blocks.
    pub(crate) fn halt(&self) {
        self.shutdown.supervisor.begin_shutdown();
        self.fetchers.stop();
        self.node.give_up_waits();
        self.signal_shutdown();
        let mut stop = self.stop.lock();
        std::mem::take(&mut *stop).kill();
    }
}

async fn halt_on_failure(
    running: Weak<Running>,
    supervisor: Supervisor,
    mut stopping: watch::Receiver<bool>,
) {
    tokio::select! {
        biased;
        _ = supervisor.failed() => {}
        _ = stopping.wait_for(|stopping| *stopping) => return,
    }
    if let Some(running) = running.upgrade() {
        let metadata = running.node.metadata.clone();
        // Leave the ensemble meanwhile, because a thread may wait forever for the failed task.
        spawn_blocking(move || running.halt());
        metadata.close().await;
    }
}
