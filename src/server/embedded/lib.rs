//! Brokers that run inside the calling process, for tests.
//!
//! Every broker has its own tokio runtime, which is entered only from helper threads. The API therefore blocks, and works both
//! outside and inside the caller's runtime.
//!
//! The brokers serve the Kafka protocol. dohle's other services are opt-in features: `audit`, `console`, `iceberg`, `jmx`,
//! `links`, `registry`, `tiered`, `zones`, or `full` for all of them.

mod acknowledged;
mod builder;
mod compaction;
mod control;
mod error_response;
mod faults;
mod groups;
#[doc(hidden)]
pub mod launcher;
mod leaders;
mod members;
mod messages;
mod node;
mod pause;
mod topics;

use std::fmt;
use std::path::Path;
use std::time::{Duration, Instant};

use dohle_base::types::NodeId;
use dohle_broker::Broker;
use tempfile::TempDir;
use tokio::net::TcpSocket;

pub use builder::EmbeddedBuilder;
pub use control::Control;
pub use faults::{Fault, InjectedFault};
pub use leaders::Coordinator;
use node::{Node, Shutdown};
pub use topics::Record;

/// The time limit for each step of starting or stopping a broker.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A broker or a cluster that runs inside this process.
///
/// Brokers listen on free loopback ports and store their data in a temporary directory, so any number of instances can run at
/// once. Dropping the value stops the brokers and deletes the directory.
///
/// A bug that ends one of a broker's background tasks stops that broker as in a crash, and never the process. The next [`stop`](Self::stop),
/// [`kill`](Self::kill) or [`restart`](Self::restart) of the broker returns the cause as an error.
///
/// All methods block until they are done. They can be called from `#[test]` and from `#[tokio::test]`.
///
/// ```ignore
/// let mut kafka = dohle::Embedded::builder().brokers(3).start()?;
///
/// kafka.kill(2)?; // Brokers 1 and 3 take over its partitions.
/// kafka.restart(2)?;
/// # Ok::<(), dohle::EmbeddedError>(())
/// ```
#[must_use = "the brokers stop when this value is dropped"]
pub struct Embedded {
    nodes: Vec<Node>,
    control: Control,
    _reserved_ports: Vec<TcpSocket>,
    _dir: TempDir,
}

impl Embedded {
    /// Returns a builder for one broker with the default options.
    pub fn builder() -> EmbeddedBuilder {
        EmbeddedBuilder::default()
    }

    /// Returns the value for a client's `bootstrap.servers`: the advertised `host:port` of each broker's first listener, separated
    /// by commas and ordered by broker id. Stopped brokers are included.
    pub fn bootstrap_servers(&self) -> String {
        let addresses: Vec<&str> = self.nodes.iter().filter_map(Node::address).collect();
        addresses.join(",")
    }

    /// Returns the first log directory of a broker, or `None` if there is no such broker.
    pub fn log_dir(&self, broker_id: i32) -> Option<&Path> {
        self.node(broker_id)?.log_dir()
    }

    /// Stops a broker as if its process had crashed.
    ///
    /// The broker closes its connections without responding, does not hand over leadership, and must recover its logs when it
    /// restarts. The other brokers may not have elected new leaders yet when this method returns. A stopped broker stays stopped.
    ///
    /// # Errors
    ///
    /// Fails if there is no such broker.
    pub fn kill(&mut self, broker_id: i32) -> Result<(), EmbeddedError> {
        self.node_mut(broker_id)?.shut_down(Shutdown::Crash)
    }

    /// Shuts a broker down cleanly, as SIGTERM does. A stopped broker stays stopped.
    ///
    /// # Errors
    ///
    /// Fails if there is no such broker.
    pub fn stop(&mut self, broker_id: i32) -> Result<(), EmbeddedError> {
        self.node_mut(broker_id)?.shut_down(Shutdown::Clean)
    }

    /// Freezes a broker, as SIGSTOP or a long garbage collection does. Its connections stay open, but it sends and reads nothing.
    /// The other brokers take over its partitions after `broker.session.timeout.ms`.
    ///
    /// # Errors
    ///
    /// Fails if there is no such broker, or if it is stopped.
    pub fn pause(&mut self, broker_id: i32) -> Result<(), EmbeddedError> {
        self.node_mut(broker_id)?.pause()
    }

    /// Resumes a paused broker, which then handles the requests that arrived in the meantime.
    ///
    /// # Errors
    ///
    /// Fails if there is no such broker, or if it is stopped.
    pub fn resume(&mut self, broker_id: i32) -> Result<(), EmbeddedError> {
        self.node_mut(broker_id)?.resume()
    }

    /// Returns a handle that injects faults into requests, moves leaders, waits for groups and reads records.
    pub fn control(&self) -> Control {
        self.control.clone()
    }

    /// Starts a broker again with the same data and address, and waits until it has rejoined the cluster. A running broker is first
    /// shut down cleanly.
    ///
    /// # Errors
    ///
    /// Fails if there is no such broker, if the broker cannot start, or if it would not be part of a majority of running brokers.
    /// In the last case, use [`restart_all`](Self::restart_all).
    pub fn restart(&mut self, broker_id: i32) -> Result<(), EmbeddedError> {
        self.node_mut(broker_id)?;
        let (total, nodes) = (self.nodes.len(), self.nodes.iter());
        let running = nodes.filter(|node| node.id() == broker_id || node.responsive().is_some());
        if running.count() <= total / 2 {
            return Err(EmbeddedError(format!(
                "cannot restart broker {broker_id} alone: a majority of the {total} brokers must be running; use restart_all"
            )));
        }
        self.stop(broker_id)?;
        self.start(|id| id == broker_id)
    }

    /// Restarts all brokers together. Running brokers are first shut down cleanly.
    ///
    /// # Errors
    ///
    /// Fails if a broker cannot start.
    pub fn restart_all(&mut self) -> Result<(), EmbeddedError> {
        self.nodes.iter_mut().for_each(Node::end_pause);
        for node in &mut self.nodes {
            node.shut_down(Shutdown::Clean)?;
        }
        self.start(|_| true)
    }

    /// The internals of a running broker, for dohle's own tests. They may change in any release.
    #[doc(hidden)]
    pub fn broker(&self, broker_id: i32) -> Option<&Broker> {
        self.node(broker_id)?.broker()
    }

    fn node(&self, broker_id: i32) -> Option<&Node> {
        self.nodes.iter().find(|node| node.id() == broker_id)
    }

    fn node_mut(&mut self, broker_id: i32) -> Result<&mut Node, EmbeddedError> {
        let ids: Vec<i32> = self.nodes.iter().map(Node::id).collect();
        let node = self.nodes.iter_mut().find(|node| node.id() == broker_id);
        node.ok_or_else(|| {
            EmbeddedError(format!(
                "broker {broker_id} does not exist; the broker ids are {ids:?}"
            ))
        })
    }

    /// Starts the selected brokers, and waits until every running broker can assign replicas to them.
    fn start(&mut self, is_selected: impl Fn(i32) -> bool) -> Result<(), EmbeddedError> {
        node::start_together(self.nodes.iter_mut().filter(|node| is_selected(node.id())))?;
        if self.nodes.len() == 1 {
            return Ok(());
        }
        for id in self
            .nodes
            .iter()
            .map(Node::id)
            .filter(|id| is_selected(*id))
        {
            wait_for(&format!("broker {id} to join the cluster"), || {
                let mut brokers = self.nodes.iter().filter_map(Node::responsive);
                brokers.all(|broker| broker.node.metadata().is_active(NodeId(id)))
            })?;
        }
        Ok(())
    }
}

impl Drop for Embedded {
    fn drop(&mut self) {
        // A clean shutdown would wait for delayed requests and paused brokers.
        self.control.clear_faults();
        self.nodes.iter_mut().for_each(Node::end_pause);
        for node in &mut self.nodes {
            if let Err(error) = node.shut_down(Shutdown::Clean) {
                dohle_base::warn!(%error, "cannot stop an embedded broker");
            }
        }
    }
}

impl fmt::Debug for Embedded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Embedded")
            .field("bootstrap_servers", &self.bootstrap_servers())
            .finish_non_exhaustive()
    }
}

/// The reason why an operation on an embedded cluster failed. The message names the option, broker, topic or group at fault.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct EmbeddedError(String);

fn wait_for(event: &str, has_happened: impl Fn() -> bool) -> Result<(), EmbeddedError> {
    if wait_within(TIMEOUT, has_happened) {
        return Ok(());
    }
    Err(EmbeddedError(format!(
        "timed out after {TIMEOUT:?} waiting for {event}"
    )))
}

/// Returns whether the event happened in time.
fn wait_within(timeout: Duration, has_happened: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + timeout;
    while !has_happened() {
        if Instant::now() >= deadline {
            return false;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    true
}
