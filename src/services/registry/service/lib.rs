//! The schema registry service: Confluent's HTTP API on every broker, and the validation of produced records.
//!
//! The registry's logic is in `dohle-registry-logic`. This crate reads and writes `_schemas`, and loads it on demand. See `README.md`.

mod access;
mod audit;
mod changes;
mod http;
mod issued_ids;
mod leader;
mod memory;
pub mod metrics;
pub mod options;
mod owner;
mod pages;
mod peer;
mod replica;
mod topic_options;
mod topic_schemas;
mod validation;
mod view;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use dohle_base::config::BrokerConfig;
use dohle_base::metrics::Samples;
use dohle_host::task::spawn_blocking;
use dohle_net::http::HttpState;
use dohle_net::http_routes::Routes;
use dohle_node::Node;
use dohle_node::hooks::Hooks;
use dohle_registry_logic::SchemaCache;
use dohle_service::{Context, Service, Stop};

pub use access::Rights;
pub use dohle_base::internal_topics::SCHEMAS as TOPIC;
pub use dohle_registry_logic::{Error, Reference, has_encryption_rule};
pub use topic_schemas::TopicSchemas;
pub use view::{SubjectSummary, VersionSummary, View};

#[derive(Clone, Default)]
pub struct SchemaRegistry(Arc<Registry>);

#[derive(Default)]
struct Registry {
    replica: replica::Replica,
    /// The leader's state including its uncommitted records. The lock orders decisions.
    tip: tokio::sync::Mutex<Option<leader::PendingState>>,
    cache: SchemaCache,
    leases: memory::Leases,
    limits: http::Limits,
    requests: AtomicU64,
    errors: AtomicU64,
    rejected_records: AtomicU64,
}

impl SchemaRegistry {
    /// The routes of `schema.registry.listen`.
    pub fn dedicated_routes(&self) -> Routes {
        http::dedicated_routes(&self.0)
    }
}

fn unavailable(cause: impl std::fmt::Display) -> Error {
    Error::new(
        Error::UNAVAILABLE,
        format!("The schema registry is unavailable: {cause}"),
    )
}

fn starting() -> Error {
    unavailable("this broker is starting")
}

/// Runs work that parses schemas, scans the registry or reads files, off the threads that serve connections.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let outcome = spawn_blocking(work).await;
    outcome.unwrap_or_else(|error| Err(Error::new(500, format!("Internal error: {error}"))))
}

impl Service for SchemaRegistry {
    fn hooks(&self, _: &BrokerConfig, hooks: &mut Hooks) {
        hooks.before_append(Arc::clone(&self.0));
        hooks.on_peer_request(Arc::clone(&self.0));
    }

    fn routes(&self, _: &HttpState) -> Routes {
        http::shared_routes(&self.0)
    }

    fn start(&self, context: &Context) -> std::io::Result<Stop> {
        let follow = issued_ids::follow(Arc::clone(&self.0), Arc::clone(&context.node));
        Ok(context.run_until_shutdown("schema-ids", follow))
    }

    fn collect(&self, _: &Node, samples: &mut Samples) {
        let (registry, snapshot) = (&self.0, self.0.replica.snapshot());
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed) as f64;
        if snapshot.synced_at.is_none() && registry.requests.load(Ordering::Relaxed) == 0 {
            return;
        }
        for (spec, value) in [
            (metrics::REGISTRY_REQUESTS, count(&registry.requests)),
            (metrics::REGISTRY_ERRORS, count(&registry.errors)),
            (
                metrics::REGISTRY_SCHEMAS,
                snapshot.state.schema_count() as f64,
            ),
            (
                metrics::REGISTRY_SUBJECTS,
                snapshot.state.subject_count() as f64,
            ),
            (metrics::REGISTRY_BYTES, snapshot.state.size_bytes() as f64),
            (
                metrics::REGISTRY_SKIPPED_RECORDS,
                snapshot.state.skipped_records() as f64,
            ),
            (
                metrics::REGISTRY_REJECTED_RECORDS,
                count(&registry.rejected_records),
            ),
        ] {
            samples.push(spec, &[], value);
        }
    }
}
