//! The decisions and formats of the bucket transport, which carries record batches between zones. `services/zones/README.md` has the design.

pub mod admission;
pub mod cache;
pub mod forwarder;
pub mod object;
pub mod pointer;
pub mod proxy;
pub mod reading;
pub mod report;
pub mod routing;
pub mod sweep;
pub mod uploader;

use dohle_base::types::{PartitionId, TopicId};

pub type PartitionKey = (TopicId, PartitionId);

#[cfg(test)]
mod tests;
