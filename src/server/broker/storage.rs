//! The service that runs the storage threads: flushing, disk monitoring, retention, compaction and repair.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::runtime::Handle;

use crate::startup::changes_broker_config;
use dohle_base::metrics::{Collect as _, Samples};
use dohle_controller::{MetadataDelta, MetadataImage};
use dohle_node::Node;
use dohle_partition_driver::storage::log_cleaner::LogCleaner;
use dohle_partition_driver::storage::maintenance::{self, MaintenanceStop};
use dohle_partition_driver::storage::{directory_failures, disk_monitor, repairs, space_watch};
use dohle_service::{Context, Service, Stop};

/// One service for all of these threads, because they can wait for each other: all must be signaled before any is joined.
#[derive(Default)]
pub(crate) struct StorageThreads {
    cleaner: OnceLock<Arc<LogCleaner>>,
    /// Whether a retention hold was in effect when it was last logged.
    is_retention_held: AtomicBool,
}

impl Service for StorageThreads {
    fn on_metadata(&self, _: &Node, image: &Arc<MetadataImage>, delta: &MetadataDelta) {
        let is_held = image.is_retention_held();
        match (
            self.is_retention_held.swap(is_held, Ordering::Relaxed),
            is_held,
        ) {
            (false, true) => dohle_base::warn!(
                "retention is on hold: no records or group offsets expire, and disk usage grows. Review `dohle retention status`, then run \
                 `dohle retention resume`"
            ),
            (true, false) => dohle_base::info!("retention has resumed"),
            _ => {}
        }
        if let Some(cleaner) = self.cleaner.get()
            && changes_broker_config(delta)
        {
            cleaner.options_changed();
        }
    }

    fn start(&self, context: &Context) -> io::Result<Stop> {
        let node = &context.node;
        // A full disk must be detected before the first produce request.
        space_watch::look(&node.partitions, &node.config(), Duration::ZERO);
        let cleaner = self.cleaner.get_or_init(|| {
            let partitions = Arc::clone(&node.partitions);
            Arc::new(LogCleaner::new(partitions, Arc::clone(&context.config)))
        });
        let mut threads = Threads {
            node: Arc::clone(node),
            cleaner: Arc::clone(cleaner),
            maintenance: Arc::default(),
            handles: Vec::new(),
        };
        if let Err(error) = threads.start(context) {
            threads.stop();
            return Err(error);
        }
        Ok(Stop::threads(move || threads.stop()))
    }

    fn collect(&self, _: &Node, samples: &mut Samples) {
        if let Some(cleaner) = self.cleaner.get() {
            cleaner.collect(samples);
        }
    }
}

struct Threads {
    node: Arc<Node>,
    cleaner: Arc<LogCleaner>,
    maintenance: Arc<MaintenanceStop>,
    handles: Vec<JoinHandle<()>>,
}

impl Threads {
    fn start(&mut self, context: &Context) -> io::Result<()> {
        let places = context.node.partitions.log_dirs().places();
        for place in places {
            let (flusher, place) = (Arc::clone(&place.flusher), place.clone());
            self.start_thread("log-flusher", move |node, _| flusher.run(&node.metrics))?;
            self.start_thread("log-dir-probe", move |node, stop| {
                disk_monitor::run_probes(&node.replicas, &place, stop);
            })?;
        }
        self.start_thread("log-maker", |node, _| node.partitions.maker().run())?;
        self.start_thread("log-dir-failures", |node, _| {
            directory_failures::handle_failures(&node.partitions);
        })?;
        let movers = self.node.config().num_replica_alter_log_dirs_threads;
        let movers = movers.and_then(|count| usize::try_from(count).ok());
        for _ in 0..movers.unwrap_or(places.len()) {
            let runtime = Handle::current();
            self.start_thread("log-mover", move |node, _| {
                node.partitions.mover().run(&node.replicas, &runtime);
            })?;
        }
        let runtime = Handle::current();
        self.start_thread("log-dir-health", move |node, stop| {
            let disconnect_clients = || node.clients.disconnect_all();
            disk_monitor::run(&node.replicas, &disconnect_clients, &runtime, stop);
        })?;
        self.start_thread("log-dir-space", |node, stop| {
            space_watch::run(&node.replicas, stop);
        })?;
        self.start_thread("log-maintenance", |node, stop| {
            maintenance::run(&node.replicas, &node.metrics, stop);
        })?;
        let cleaner = Arc::clone(&self.cleaner);
        self.start_thread("log-cleaner", move |_, _| cleaner.run())?;
        let (fetchers, runtime) = (Arc::clone(&context.fetchers), Handle::current());
        self.start_thread("log-repairs", move |node, _| {
            repairs::run(&node.replicas, &fetchers, &runtime);
        })?;
        self.handles
            .push(repairs::jobs::start(&self.node.replicas)?);
        Ok(())
    }

    fn start_thread(
        &mut self,
        name: &'static str,
        run: impl FnOnce(&Arc<Node>, &MaintenanceStop) + Send + 'static,
    ) -> io::Result<()> {
        let (node, stop) = (Arc::clone(&self.node), Arc::clone(&self.maintenance));
        let thread = std::thread::Builder::new().name(name.into());
        // Boxed, so that the code that spawns a thread is compiled once.
        let run: Box<dyn FnOnce() + Send> = Box::new(move || run(&node, &stop));
        let supervisor = self.node.supervisor().clone();
        self.handles
            .push(thread.spawn(move || supervisor.run_until_shutdown(name, run))?);
        Ok(())
    }

    fn stop(self) {
        self.node.supervisor().begin_shutdown();
        let partitions = &self.node.partitions;
        self.maintenance.stop();
        self.cleaner.stop();
        self.node.replicas.repairs.stop();
        for place in partitions.log_dirs().places() {
            place.flusher.stop();
        }
        partitions.maker().stop();
        partitions.logs().failures().close();
        partitions.mover().stop();
        for thread in self.handles {
            // The supervisor has reported a panic.
            let _ = thread.join();
        }
    }
}
