//! The order in which services start and stop.

mod example;

use super::*;
use dohle_partition_driver::replica_fetcher::FetcherParts;

type Events = Arc<Mutex<Vec<String>>>;

/// Records its calls. A recorder with the name `broken` fails to start.
#[derive(Clone)]
struct Recorder(&'static str, Events);

impl Recorder {
    fn record(&self, event: &str) {
        self.1.lock().push(format!("{event} {}", self.0));
    }
}

impl Service for Recorder {
    fn on_metadata(&self, _: &Node, _: &Arc<MetadataImage>, _: &MetadataDelta) {
        self.record("metadata");
    }

    fn start(&self, _: &Context) -> io::Result<Stop> {
        if self.0 == "broken" {
            return Err(io::Error::other("cannot start"));
        }
        self.record("start");
        let (task, thread) = (self.clone(), self.clone());
        let finish = Stop::new(async move {
            tokio::task::yield_now().await;
            task.record("finish");
        });
        Ok(finish.then(Stop::threads(move || thread.record("join"))))
    }

    fn collect(&self, _: &Node, _: &mut Samples) {
        self.record("collect");
    }
}

fn recorders(names: &[&'static str]) -> (Services, impl Fn() -> String) {
    let events = Events::default();
    let recorder =
        |name: &&'static str| -> Arc<dyn Service> { Arc::new(Recorder(name, Arc::clone(&events))) };
    let services = Services::new(names.iter().map(recorder).collect());
    (services, move || {
        std::mem::take(&mut *events.lock()).join(", ")
    })
}

async fn context() -> Context {
    context_with(&[], Services::new(Vec::new())).await
}

/// A node with these options and with the hooks of `services`.
async fn context_with(set: &[String], services: Services) -> Context {
    let options = dohle_base::config::load(None, set).unwrap();
    let hooks = services.hooks(&options);
    let config = Arc::new(ArcSwap::from_pointee(options.clone()));
    let node = dohle_node::testing::node_with_hooks(options, hooks).await;
    let fetchers = ReplicaFetchers::new(FetcherParts {
        me: node.id,
        config: Arc::clone(&config),
        metadata: node.metadata.clone(),
        partitions: Arc::clone(&node.partitions),
        quotas: Arc::clone(&node.replication_quotas),
        own_keys: node.own_keys.clone(),
    });
    Context {
        node,
        fetchers: Arc::new(fetchers),
        config,
        config_changed: watch::channel(()).1,
        shutdown: watch::channel(false).1,
    }
}

#[tokio::test]
async fn services_start_in_list_order_and_stop_one_at_a_time_in_reverse() {
    let context = context().await;
    let (services, take_events) = recorders(&["a", "b"]);
    let image = context.node.metadata();
    services.on_metadata(&context.node, &image, &MetadataDelta::whole(&image));
    assert_eq!(take_events(), "metadata a, metadata b");
    let stop = services.start(&context).unwrap();
    assert_eq!(take_events(), "start a, start b");
    context.node.metrics.render();
    assert_eq!(take_events(), "collect a, collect b");
    stop.run().await;
    assert_eq!(take_events(), "finish b, join b, finish a, join a");
}

#[tokio::test]
async fn a_kill_stops_only_the_threads() {
    let (services, take_events) = recorders(&["a", "b"]);
    services.start(&context().await).unwrap().kill();
    assert_eq!(take_events(), "start a, start b, join b, join a");
}

#[tokio::test]
async fn no_service_starts_after_one_has_failed() {
    let (services, take_events) = recorders(&["a", "broken", "c"]);
    assert!(services.start(&context().await).is_err());
    assert_eq!(take_events(), "start a, join a");
}
