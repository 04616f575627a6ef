//! Caches the encoded list of all topics for Metadata responses, which many clients request repeatedly.
//!
//! A list is built once per change to the topics or brokers, protocol version and listener. Only one is built at a time, on a thread that
//! may block, and all concurrent requests share the result, so the work never takes more than one core. This module knows nothing about the
//! protocol.

use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use tokio::sync::Semaphore;

use dohle_base::error::ErrorCode;
use dohle_base::types::NodeId;
use dohle_controller::image::MetadataImage;

#[derive(Debug, Default)]
pub struct TopicList {
    /// The encoded topics, concatenated.
    pub bytes: Bytes,
    pub topics: Vec<ListedTopic>,
}

#[derive(Debug)]
pub struct ListedTopic {
    pub name: Arc<str>,
    /// The end position of the topic's bytes.
    pub end: usize,
    /// The error codes that the topic's bytes contain.
    pub errors: Vec<ErrorCode>,
}

/// The cache key of a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListKey {
    pub listener: Arc<str>,
    pub version: i16,
}

#[derive(Debug)]
pub(crate) struct CachedList {
    pub(crate) key: ListKey,
    pub(crate) image: Arc<MetadataImage>,
    /// The nodes that were disconnected when the list was built, or `None` if that set changed during the build.
    pub(crate) lost: Option<Vec<NodeId>>,
    /// The version of `Node::isolated` before the list was built.
    pub(crate) isolation: u64,
    pub(crate) list: Arc<TopicList>,
}

#[derive(Debug)]
pub struct TopicLists {
    pub(crate) kept: ArcSwap<Vec<Arc<CachedList>>>,
    pub(crate) build_permits: Semaphore,
}

impl Default for TopicLists {
    fn default() -> Self {
        Self {
            kept: ArcSwap::default(),
            build_permits: Semaphore::new(1),
        }
    }
}
