//! A value that is expensive to collect. It is refreshed in the background, and only while requests ask for it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use dohle_host::task::boxed;

/// If the cached value is older than this, a request starts a refresh.
const FRESH_FOR: Duration = Duration::from_secs(2);
/// A cached value that is older than this is not returned.
const USABLE_FOR: Duration = Duration::from_secs(15);

type Entry<T> = Option<(Instant, Arc<T>)>;

pub(super) struct Cache<T> {
    latest: Arc<watch::Sender<Entry<T>>>,
    /// Allows one refresh at a time.
    refresh: Arc<Semaphore>,
}

impl<T> Default for Cache<T> {
    fn default() -> Self {
        Self {
            latest: Arc::new(watch::Sender::new(None)),
            refresh: Arc::new(Semaphore::new(1)),
        }
    }
}

impl<T: Send + Sync + 'static> Cache<T> {
    /// Returns the cached value immediately if it is still usable. Otherwise waits up to `max_wait` for `collect`, which keeps running after a
    /// timeout.
    pub(super) async fn get(
        &self,
        max_wait: Duration,
        collect: impl Future<Output = Option<T>> + Send + 'static,
    ) -> Option<Arc<T>> {
        let mut updates = self.latest.subscribe();
        let entry: Entry<T> = updates.borrow_and_update().clone();
        let is_fresh = entry
            .as_ref()
            .is_some_and(|(at, _)| at.elapsed() < FRESH_FOR);
        if !is_fresh && let Ok(permit) = Arc::clone(&self.refresh).try_acquire_owned() {
            let latest = Arc::clone(&self.latest);
            tokio::spawn(boxed(async move {
                if let Some(value) = collect.await {
                    latest.send_replace(Some((Instant::now(), Arc::new(value))));
                }
                drop(permit);
                tokio::time::sleep(USABLE_FOR).await;
                // Free an unusable value, without waking the requests that wait for a new one.
                latest.send_if_modified(|entry| {
                    entry.take_if(|(at, _)| at.elapsed() >= USABLE_FOR);
                    false
                });
            }));
        }
        if let Some((_, value)) = entry.filter(|(at, _)| at.elapsed() < USABLE_FOR) {
            return Some(value);
        }
        tokio::time::timeout(max_wait, updates.changed())
            .await
            .ok()?
            .ok()?;
        let entry: Entry<T> = updates.borrow().clone();
        entry.map(|(_, value)| value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn requests_share_one_refresh_that_outlasts_their_deadline() {
        let cache = Cache::<u8>::default();
        let (send, receive) = tokio::sync::oneshot::channel();
        let slow = async move { receive.await.ok() };
        assert_eq!(cache.get(Duration::ZERO, slow).await, None);
        send.send(1).unwrap();
        assert_eq!(cache.get(LONG, async { Some(2) }).await, Some(Arc::new(1)));
        assert_eq!(cache.get(LONG, async { Some(3) }).await, Some(Arc::new(1)));
    }
}
