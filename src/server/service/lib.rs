//! The interface between a node and its services, and the ordered list that runs them. `server/broker/README.md` explains how to add a service.
//!
//! A service depends on `Node`, but `Node` never depends on a service.

pub mod records;

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::watch;

use dohle_base::config::BrokerConfig;
use dohle_base::metrics::{Collect, Samples};
use dohle_controller::{MetadataDelta, MetadataImage};
use dohle_net::http::HttpState;
use dohle_net::http_routes::Routes;
use dohle_node::Node;
use dohle_node::hooks::Hooks;
use dohle_partition_driver::remote_log::RemoteLog;
use dohle_partition_driver::replica_fetcher::ReplicaFetchers;

/// A part of a node that owns its state, hooks, HTTP routes, tasks and metrics. The methods are in the order of their first call.
pub trait Service: Send + Sync {
    /// Registers the service's hooks and peer request handlers. Called once, with the options of the configuration file. Events can arrive
    /// from then on, because HTTP is served while the node joins its cluster.
    fn hooks(&self, _config: &BrokerConfig, _hooks: &mut Hooks) {}

    /// Called once, before the node joins its cluster. Handlers must therefore expect `HttpState::node` to be empty.
    ///
    /// Each route needs a `Class`. Unless it is `filtered`, it hides topics and groups from callers who may not describe them all.
    fn routes(&self, _http: &HttpState) -> Routes {
        Routes::default()
    }

    /// Like `on_metadata`, but the node still has the partitions that the change removes.
    fn before_metadata(&self, _node: &Node, _image: &Arc<MetadataImage>, _delta: &MetadataDelta) {}

    /// Called for each committed change, after the partitions and coordinators have applied it. The first call precedes `start`, and its
    /// delta covers the whole image. Calls can continue after the service has stopped.
    ///
    /// Must not block: the node applies no further metadata until this method returns.
    fn on_metadata(&self, _node: &Node, _image: &Arc<MetadataImage>, _delta: &MetadataDelta) {}

    /// Spawns the service's tasks and threads, each wrapped by `Node::supervisor`. The logs are open, and the broker is registered. An error aborts the node's startup.
    fn start(&self, _context: &Context) -> io::Result<Stop> {
        Ok(Stop::default())
    }

    /// Adds the service's metrics to a scrape.
    fn collect(&self, _node: &Node, _samples: &mut Samples) {}
}

/// The handles that a service can use from `Service::start` on.
pub struct Context {
    pub node: Arc<Node>,
    pub fetchers: Arc<ReplicaFetchers>,
    /// The current options, including dynamic configs.
    pub config: Arc<ArcSwap<BrokerConfig>>,
    /// Signals that `config` has changed.
    pub config_changed: watch::Receiver<()>,
    /// Becomes true for all services at once, after the leadership handover and before the first `Stop` runs.
    pub shutdown: watch::Receiver<bool>,
}

impl Context {
    /// Runs `work`, which never returns, until the shutdown. The result waits until the task has released the node.
    pub fn run_until_shutdown(
        &self,
        task: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> Stop {
        let mut shutdown = self.shutdown.clone();
        let work = async move {
            tokio::select! {
                () = work => {}
                // A dropped sender also means shutdown.
                _ = shutdown.wait_for(|stopping| *stopping) => {}
            }
        };
        let handle = tokio::spawn(self.node.supervisor().until_shutdown(task, work));
        // The supervisor reports a panic.
        Stop::new(async move { drop(handle.await) })
    }

    /// Sends the reads below a partition's local log start to `log`. Only one service can do so. Unlike the other hooks, this one is
    /// registered in `Service::start`, because it needs the log directories.
    pub fn serve_remote_reads(&self, log: Arc<dyn RemoteLog>) {
        let is_first = self.node.partitions.remote_log().set(log).is_ok();
        assert!(is_first, "two services serve remote reads");
    }
}

/// The steps that stop a service. The logs stay open until they have run. The default does nothing.
// The mutex is never locked. It makes the type `Sync` without requiring that of the steps.
#[derive(Default)]
#[must_use]
pub struct Stop(Mutex<Vec<Step>>);

enum Step {
    Graceful(Pin<Box<dyn Future<Output = ()> + Send>>),
    Threads(Box<dyn FnOnce() + Send>),
}

impl Stop {
    /// Work to finish in a clean shutdown. `finish` is first polled when it is this service's turn to stop.
    pub fn new(finish: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(Mutex::new(vec![Step::Graceful(Box::pin(finish))]))
    }

    /// `join` stops the service's threads and waits for them. It also runs when the node is killed, because threads cannot be cancelled.
    pub fn threads(join: impl FnOnce() + Send + 'static) -> Self {
        Self(Mutex::new(vec![Step::Threads(Box::new(join))]))
    }

    /// The steps of `self`, followed by those of `next`.
    pub fn then(mut self, next: Self) -> Self {
        self.0.get_mut().extend(next.0.into_inner());
        self
    }

    pub async fn run(self) {
        for step in self.0.into_inner() {
            match step {
                Step::Graceful(finish) => finish.await,
                Step::Threads(join) => join(),
            }
        }
    }

    /// Stops only the threads. The caller cancels the tasks.
    pub fn kill(self) {
        for step in self.0.into_inner() {
            if let Step::Threads(join) = step {
                join();
            }
        }
    }
}

/// A service that consists of one supervised task: its name, and a function that returns only on `Context::shutdown`. The node does not wait for the task.
pub struct Task<F>(
    pub &'static str,
    pub fn(Arc<Node>, watch::Receiver<bool>) -> F,
);

impl<F: Future<Output = ()> + Send + 'static> Service for Task<F> {
    fn start(&self, context: &Context) -> io::Result<Stop> {
        let (node, shutdown) = (Arc::clone(&context.node), context.shutdown.clone());
        let Self(name, run) = self;
        tokio::spawn(
            context
                .node
                .supervisor()
                .until_shutdown(name, run(node, shutdown)),
        );
        Ok(Stop::default())
    }
}

/// The services of a node. They receive metadata and start in list order, and stop in reverse order.
#[derive(Clone)]
pub struct Services(Arc<[Arc<dyn Service>]>);

impl Services {
    pub fn new(list: Vec<Arc<dyn Service>>) -> Self {
        Self(list.into())
    }

    pub fn hooks(&self, config: &BrokerConfig) -> Hooks {
        let mut hooks = Hooks::default();
        for service in self.0.iter() {
            service.hooks(config, &mut hooks);
        }
        hooks
    }

    pub fn routes(&self, http: &HttpState) -> Routes {
        let routes = self.0.iter().map(|service| service.routes(http));
        routes.fold(Routes::default(), Routes::merge)
    }

    pub fn before_metadata(&self, node: &Node, image: &Arc<MetadataImage>, delta: &MetadataDelta) {
        for service in self.0.iter() {
            service.before_metadata(node, image, delta);
        }
    }

    pub fn on_metadata(&self, node: &Node, image: &Arc<MetadataImage>, delta: &MetadataDelta) {
        for service in self.0.iter() {
            service.on_metadata(node, image, delta);
        }
    }

    /// Starts the services, or stops their threads again if one fails. The result stops them one at a time. Their metrics
    /// are collected for as long as a clone of this list exists.
    pub fn start(&self, context: &Context) -> io::Result<Stop> {
        let mut stop_all = Stop::default();
        for service in self.0.iter() {
            match service.start(context) {
                Ok(stop) => stop_all = stop.then(stop_all),
                Err(error) => {
                    context.node.supervisor().begin_shutdown();
                    stop_all.kill();
                    return Err(error);
                }
            }
        }
        context.node.metrics.register_collector(Arc::new(Collector {
            services: Arc::downgrade(&self.0),
            node: Arc::downgrade(&context.node),
        }));
        Ok(stop_all)
    }
}

/// Holds weak references, because the metrics can outlive the node and must not keep its log directories locked.
struct Collector {
    services: Weak<[Arc<dyn Service>]>,
    node: Weak<Node>,
}

impl Collect for Collector {
    fn collect(&self, samples: &mut Samples) {
        if let (Some(services), Some(node)) = (self.services.upgrade(), self.node.upgrade()) {
            for service in services.iter() {
                service.collect(&node, samples);
            }
        }
    }
}

#[cfg(test)]
mod tests;
