//! The list of a node's services. `README.md` explains how to add one.

use std::io;
use std::sync::Arc;

use crate::declared_access::DeclarationGuard;
use crate::listeners::ClientListeners;
use crate::registration;
use crate::storage::StorageThreads;
use dohle_audit::AuditLog;
use dohle_base::config::BrokerConfig;
use dohle_console::Console;
use dohle_coordinator_driver::{group_lag, txn_markers};
use dohle_iceberg::Tables;
use dohle_links::ClusterLinks;
use dohle_node::ensemble::{balancer, cluster_events};
use dohle_node::follower_probes;
use dohle_node::hooks::Hooks;
use dohle_node::monitoring::{rates, slow_replicas};
use dohle_partition_driver::storage::directory_reports;
use dohle_partition_driver::{handover, isolation, isr_sender};
use dohle_registry::SchemaRegistry;
use dohle_service::{Context, Service, Services, Stop, Task};
use dohle_tiered::TieredStorage;
use dohle_zones::Zones;

/// Services start from top to bottom, and stop from bottom to top.
pub(crate) fn list(
    listeners: Arc<ClientListeners>,
    audit_log: AuditLog,
    registry: &SchemaRegistry,
) -> Services {
    let links = ClusterLinks::default();
    let tiered = TieredStorage::default();
    let tables = Tables::new(registry.clone(), tiered.ownership());
    let (tiered, zones) = (Arc::new(tiered), Arc::new(Zones::default()));
    let pages: Vec<Arc<dyn dohle_pages::Pages>> = vec![
        tiered.clone(),
        zones.clone(),
        Arc::new(links.clone()),
        Arc::new(tables.clone()),
    ];
    Services::new(vec![
        // First, so that every other service can write and flush until it has stopped.
        Arc::new(StorageThreads::default()),
        Arc::new(Fetchers),
        // The audit log stops after every service that can cause audit events.
        Arc::new(audit_log),
        Arc::new(Task(|node, stop| {
            directory_reports::run(node.replicas.clone(), stop)
        })),
        Arc::new(Task(registration::keep)),
        Arc::new(Task(crate::capacity::keep_reported)),
        Arc::new(Balancer),
        Arc::new(DeclarationGuard),
        Arc::new(Task(cluster_events::run)),
        Arc::new(Task(|node, stop| async move {
            group_lag::run(&node.group_lag, &node.share_context, stop).await;
        })),
        Arc::new(Task(rates::run)),
        Arc::new(Task(|node, stop| {
            isr_sender::run(node.replicas.clone(), stop)
        })),
        Arc::new(Task(|node, stop| {
            isolation::run(node.replicas.clone(), stop)
        })),
        Arc::new(Task(|node, stop| {
            handover::run(node.replicas.clone(), stop)
        })),
        Arc::new(SlowReplicas),
        tiered,
        zones,
        Arc::new(links.clone()),
        Arc::new(Task(|node, stop| {
            txn_markers::run(node.txn_context.clone(), stop)
        })),
        Arc::new(registry.clone()),
        Arc::new(tables.clone()),
        Arc::new(Console::new(registry.clone(), pages)),
        // Last, so that no Kafka request arrives before the other services have started or after their `Stop` has run.
        listeners,
    ])
}

struct Balancer;

impl Service for Balancer {
    fn hooks(&self, _config: &BrokerConfig, hooks: &mut Hooks) {
        balancer::register_handlers(hooks);
    }

    fn start(&self, context: &Context) -> io::Result<Stop> {
        Task(balancer::run).start(context)
    }
}

struct SlowReplicas;

impl Service for SlowReplicas {
    fn hooks(&self, _config: &BrokerConfig, hooks: &mut Hooks) {
        follower_probes::register_handler(hooks);
    }

    fn start(&self, context: &Context) -> io::Result<Stop> {
        slow_replicas::warn_if_default_is_unused(&context.node);
        Task(follower_probes::run).start(context)
    }
}

/// Stops the replica fetchers. They need no start, because the metadata creates their tasks.
struct Fetchers;

impl Service for Fetchers {
    fn start(&self, context: &Context) -> io::Result<Stop> {
        let fetchers = Arc::clone(&context.fetchers);
        Ok(Stop::new(async move { fetchers.shut_down().await }))
    }
}

/// This is the first crate that links every service, and therefore has all options.
#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use dohle_base::config::reference::reference;
    use dohle_base::config::{self, BrokerConfig, Origin, broker_options, kafka_only};

    #[test]
    fn the_reference_file_is_the_table() {
        let path = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../../config/dohle.reference.toml"
        );
        if std::env::var_os("DOHLE_BLESS").is_some() {
            std::fs::write(path, reference()).unwrap();
        }
        let stored = std::fs::read_to_string(path).unwrap_or_default();
        assert!(
            stored == reference(),
            "config/dohle.reference.toml is out of date: run DOHLE_BLESS=1 cargo test to regenerate it"
        );
    }

    #[test]
    fn every_option_is_declared_once_with_a_valid_default() {
        let (defaults, mut names) = (BrokerConfig::default(), BTreeSet::new());
        let mut config = defaults.clone();
        for spec in broker_options() {
            let name = spec.name;
            assert!(names.insert(name), "{name} is declared twice");
            assert_eq!(kafka_only::kafka_only(name), None, "{name}");
            config.set_static(name, spec.default, Origin::File).unwrap();
            assert_eq!(config.get(name), defaults.get(name), "{name}");
        }
    }

    #[test]
    fn the_requirements_of_a_service_are_checked() {
        let error = config::load(None, &["audit.log.file.max.bytes=1KiB".to_owned()]).unwrap_err();
        let expected = "audit.log.file.max.bytes: must be -1 or at least 1048576";
        assert_eq!(error.to_string(), expected);
    }
}
