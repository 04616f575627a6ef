//! Detects a broker whose object store is not the one that the cluster uses, such as a mistyped URL or an unmounted share.
//!
//! The metadata does not name the store, so the evidence is the segment lists that are already published. A new store has none, and an old copy of
//! the store has them too. `sharing` detects those.

use crate::layout::LIST_PREFIX;
use crate::objects::Objects;
use crate::{ErrorKind, TierError};

/// Several tiers are examined, so that one tier with lost objects does not make the check fail.
pub const MAX_DIRECTORIES: usize = 3;

/// `directories` belong to tiers that have a published list. Fails if the store has no list in any of them. Returns false if there are no
/// directories.
pub async fn confirm(store: &impl Objects, directories: &[String]) -> Result<bool, TierError> {
    Ok(find_list(store, directories).await?.is_some())
}

/// Like `confirm`, and also downloads the list, because credentials may allow only listing.
pub async fn read_list(store: &impl Objects, directories: &[String]) -> Result<bool, TierError> {
    let Some(key) = find_list(store, directories).await? else {
        return Ok(false);
    };
    match store.get(&key).await {
        // The leader may have just replaced the list.
        Err(error) if error.kind != ErrorKind::Missing => Err(error),
        _ => Ok(true),
    }
}

async fn find_list(
    store: &impl Objects,
    directories: &[String],
) -> Result<Option<String>, TierError> {
    let Some(first) = directories.first() else {
        return Ok(None);
    };
    for directory in directories {
        let prefix = format!("{directory}{LIST_PREFIX}");
        let keys = store.list(directory, &prefix, 1).await?;
        if let Some(key) = keys.into_iter().find(|key| key.starts_with(&prefix)) {
            return Ok(Some(key));
        }
    }
    Err(TierError::new(
        ErrorKind::Store,
        format!(
            "this broker's object store lacks the segments that the cluster has uploaded to {first}; \
             check that remote.log.storage.url is the same on all brokers, and that a shared directory is mounted"
        ),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{DIRECTORY, TestStore, run};

    #[test]
    fn a_store_is_confirmed_by_any_published_list() {
        let directories = ["lost/0/".to_owned(), DIRECTORY.to_owned()];
        let (right, wrong) = (TestStore::with_list(1).0, TestStore::new());
        assert_eq!(run(confirm(&right, &directories)), Ok(true));
        assert_eq!(run(read_list(&right, &directories)), Ok(true));
        assert_eq!(run(confirm(&wrong, &[])), Ok(false));
        let error = run(confirm(&wrong, &directories)).unwrap_err();
        assert!(error.message.contains("remote.log.storage.url"), "{error}");
    }
}
