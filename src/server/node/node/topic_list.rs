//! Builds and finds the lists in `TopicLists`.

use std::sync::Arc;

use super::Node;
use crate::topic_lists::{CachedList, ListKey, TopicList};
use dohle_controller::image::MetadataImage;
use dohle_host::task::spawn_blocking;

/// The number of cached lists, one per version and listener. The oldest is evicted.
const LISTS: usize = 8;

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
        let made = spawn_blocking(move || node.build_list(key, make));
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
    use dohle_base::types::NodeId;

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
