//! The context of a request, and the handlers of the APIs that running producers and consumers call continuously.
//!
//! This crate is optimized for speed. `dohle-api` has the table of APIs and all other handlers, and is optimized for size.
//! An `async fn` is compiled in the crate that boxes or awaits it, so each handler here has a function `start` that boxes it.

pub mod audit;
pub mod cluster;
pub mod codec;
mod context;
pub mod groups;
mod hooks;
pub mod records;
mod response;
pub mod share_groups;
pub mod topic_changes;
pub mod topics;
pub mod transactions;

use std::future::Future;
use std::pin::Pin;

use dohle_base::error::ErrorCode;
use dohle_protocol::guard::GuardError;

pub use cluster::broker_hosts::{BrokerHosts, ConnectionEndpoint, advertised_listener};
pub use context::{RequestContext, Unsettled};
pub use records::flush_report::apply_flush_report;
pub use records::refused_batches::RefusedBatches;
pub use response::{FileRange, Response, ResponsePart};

/// A request in progress. `Ok(None)` means that it needs no response (`acks=0`).
pub type ServedRequest =
    Pin<Box<dyn Future<Output = Result<Option<Response>, RequestError>> + Send>>;

/// An error that closes the connection without a response.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error("{0}")]
    Guard(#[from] GuardError),
    #[error("the {api} v{version} request cannot be decoded: {reason}")]
    Decode {
        api: &'static str,
        version: i16,
        reason: String,
    },
    /// A bug in dohle: the response cannot be encoded in this version.
    #[error("the {api} v{version} response cannot be encoded: {reason}")]
    Encode {
        api: &'static str,
        version: i16,
        reason: String,
    },
    /// An `acks=0` request has no response, so closing the connection is the only way to report an error.
    #[error("a produce request with acks=0 failed: {0}")]
    UnansweredProduce(ErrorCode),
    #[error("API key {key} is not supported")]
    UnknownApi { key: i16 },
    #[error("{api} v{version} is not supported")]
    UnsupportedVersion { api: &'static str, version: i16 },
}

#[cfg(any(test, feature = "test-hooks"))]
pub mod testing;

#[cfg(test)]
mod tests;
