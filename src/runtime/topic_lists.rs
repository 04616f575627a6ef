//! Caches the encoded list of all topics for Metadata responses, which many clients request repeatedly.
//!
//! A list is built once per change to the topics or brokers, protocol version and listener. Only one is built at a time, on a thread that
//! may block, and all concurrent requests share the result, so the work never takes more than one core. This module knows nothing about the
//! protocol.

use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use tokio::sync::Semaphore;

use crate::node::Node;
use dohle_base::error::ErrorCode;
use dohle_base::types::NodeId;
use dohle_controller::image::MetadataImage;

/// The number of cached lists, one per version and listener. The oldest is evicted.
const LISTS: usize = 8;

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
struct CachedList {
    key: ListKey,
    image: Arc<MetadataImage>,
    /// The nodes that were disconnected when the list was built, or `None` if that set changed during the build.
    lost: Option<Vec<NodeId>>,
    /// The version of `Node::isolated` before the list was built.
    isolation: u64,
    list: Arc<TopicList>,
}

#[derive(Debug)]
pub struct TopicLists {
    kept: ArcSwap<Vec<Arc<CachedList>>>,
    build_permits: Semaphore,
}

impl Default for TopicLists {
    fn default() -> Self {
        Self {
            kept: ArcSwap::default(),
            build_permits: Semaphore::new(1),
        }
    }
}

impl Node {
    /// Returns the list for `key`, no older than this call.
    pub async fn topic_list(
        self: &Arc<Self>,
        key: ListKey,
        make: impl FnOnce(&MetadataImage) -> TopicList + Send + 'static,
    ) -> Arc<TopicList> {
        if let Some(list) = self.kept_list(&key) {
            return list;
        }
        // The semaphore is never closed.
        let _turn = self.topic_lists.build_permits.acquire().await;
        if let Some(list) = self.kept_list(&key) {
            return list;
        }
        let node = Arc::clone(self);
        let made = tokio::task::spawn_blocking(move || node.build_list(key, make));
        // The task is canceled only when the process exits.
        made.await.unwrap_or_default()
    }

    fn kept_list(&self, key: &ListKey) -> Option<Arc<TopicList>> {
        let (image, lost) = (self.metadata(), self.lost_servers());
        let kept = self.topic_lists.kept.load();
        let found = kept.iter().find(|kept| kept.key == *key)?;
        let is_current =
            found.lost.as_ref() == Some(&lost) && found.image.shows_the_same_as(&image);
        let is_current = is_current && found.isolation == self.replicas.isolated.version();
        is_current.then(|| Arc::clone(&found.list))
    }

    fn build_list(
        &self,
        key: ListKey,
        make: impl FnOnce(&MetadataImage) -> TopicList,
    ) -> Arc<TopicList> {
        let (losses, isolation) = (self.metadata.losses(), self.replicas.isolated.version());
        let (image, lost) = (self.metadata(), self.lost_servers());
        let list = Arc::new(make(&image));
        // A node that was lost and came back during the build may be missing from part of the list.
        let is_unchanged = self.lost_servers() == lost && self.metadata.losses() == losses;
        let lost = is_unchanged.then_some(lost);
        let mut kept = Vec::clone(&self.topic_lists.kept.load());
        kept.retain(|other| other.key != key);
        kept.truncate(LISTS - 1);
        let made = CachedList {
            key,
            image,
            lost,
            isolation,
            list: Arc::clone(&list),
        };
        kept.insert(0, Arc::new(made));
        self.topic_lists.kept.store(Arc::new(kept));
        list
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::node;
    use dohle_base::config::BrokerConfig;

    #[tokio::test]
    async fn a_list_is_not_kept_that_a_server_has_left_and_joined_again() {
        let node = node(BrokerConfig::default()).await;
        let key = ListKey {
            listener: "PLAINTEXT".into(),
            version: 12,
        };
        let maker = Arc::clone(&node);
        let uncached = node
            .topic_list(key.clone(), move |_| {
                maker.metadata.drop_connection(NodeId(2));
                TopicList::default()
            })
            .await;
        let next = node.topic_list(key.clone(), |_| TopicList::default()).await;
        let kept = node.topic_list(key, |_| TopicList::default()).await;
        assert!(!Arc::ptr_eq(&uncached, &next) && Arc::ptr_eq(&next, &kept));
    }
}
