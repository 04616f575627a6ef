//! Detects a broker whose object store is not the one that the cluster uses, such as a mistyped URL or an unmounted share.
//!
//! The metadata does not name the store, so the evidence is the segment lists that are already published. A new store has none, and an old copy of
//! the store has them too. `sharing` detects those.

use crate::layout::{LIST_PREFIX, ROOT, list_keys};
use crate::objects::Objects;
use crate::{ErrorKind, TierError};
use dohle_base::cold::ColdSort as _;
use dohle_controller::tiers::TierHead;

/// Several tiers are examined, so that one tier with lost objects does not make the check fail.
pub const MAX_DIRECTORIES: usize = 3;

/// `directories` belong to tiers that have a published list. Fails if the store has no list in any of them. Returns false if there are no
/// directories.
pub async fn confirm(store: &impl Objects, directories: &[String]) -> Result<bool, TierError> {
    let Some(first) = directories.first() else {
        return Ok(false);
    };
    for directory in directories {
        let prefix = format!("{directory}{LIST_PREFIX}");
        let keys = store.list(directory, &prefix, 1).await?;
        if keys.iter().any(|key| key.starts_with(&prefix)) {
            return Ok(true);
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

/// Downloads the current lists of the tiers that change most often. Fails with `ErrorKind::Missing` in an old copy of the store.
pub async fn read_current_lists(
    store: &impl Objects,
    mut heads: Vec<&TierHead>,
) -> Result<(), TierError> {
    heads.cold_sort_by_key(|head| u64::MAX - head.revision);
    for head in heads.into_iter().take(MAX_DIRECTORIES) {
        if let Some(list) = head.list {
            let [key, _] = list_keys(&head.directory, list.id, ROOT);
            store.get(&key).await?;
        }
    }
    Ok(())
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
        assert_eq!(run(confirm(&wrong, &[])), Ok(false));
        let error = run(confirm(&wrong, &directories)).unwrap_err();
        assert!(error.message.contains("remote.log.storage.url"), "{error}");
    }
}
