//! The two calls from Kafka request handlers into the schema registry. The core cannot depend on that service, so the service registers here.

use std::any::Any;
use std::fmt;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::Node;
use dohle_base::config::schema_options::SchemaOptions;
use dohle_base::error::ErrorCode;
use dohle_protocol::record_summary::RecordSummary;

/// The tagged field of DescribeCluster that carries the registry's requests between brokers.
pub const TAG: i32 = 9445;

/// A produced batch of a topic that validates schemas.
#[derive(Debug)]
pub struct Batch {
    pub topic: Arc<str>,
    pub options: SchemaOptions,
    pub records: Bytes,
}

#[derive(Debug)]
pub struct Rejection {
    pub code: ErrorCode,
    pub message: String,
    /// The index in the batch and the cause, for each reported record.
    pub records: Vec<(i32, String)>,
}

pub trait SchemaService: Any + Send + Sync {
    /// Serves a request from another broker of this cluster.
    fn serve_peer(self: Arc<Self>, node: Arc<Node>, request: Bytes) -> BoxFuture<'static, Bytes>;

    /// Returns the summary of the accepted records, so that the log does not read them again.
    fn validate(
        self: Arc<Self>,
        node: Arc<Node>,
        batch: Batch,
    ) -> BoxFuture<'static, Result<RecordSummary, Rejection>>;
}

#[derive(Default)]
pub struct SchemaHook(OnceLock<Arc<dyn SchemaService>>);

impl SchemaHook {
    /// Only the first call has an effect. The service must not own the node.
    pub fn register(&self, service: Arc<dyn SchemaService>) {
        self.0.get_or_init(|| service);
    }

    pub fn get(&self) -> Option<Arc<dyn SchemaService>> {
        self.0.get().cloned()
    }
}

impl fmt::Debug for SchemaHook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SchemaHook")
    }
}
