//! Detects a broker whose object store is not the one that the cluster uses, such as a mistyped URL or an unmounted share.
//!
//! The metadata does not name the store, so the evidence is the segment lists that are already published. A new store has none, and an old copy of
//! the store has them too. Before it uploads, a broker therefore also writes a *probe*, which the other brokers must find.

use crate::layout::LIST_PREFIX;
use crate::objects::Objects;
use crate::{ErrorKind, TierError};
use dohle_base::types::NodeId;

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

/// The key is in the directory of the claims, whose listing ignores it.
pub fn probe_key(cluster: &str, node: NodeId) -> String {
    format!("{cluster}owner/{node}.probe")
}

/// `reads` has, for each broker that could tell, whether it has found this broker's probe. With one wrong store among three, only that one fails.
pub fn check_reads(reads: &[(NodeId, bool)]) -> Result<(), TierError> {
    let missed = reads.iter().filter(|(_, has_found)| !has_found);
    let missed = Vec::from_iter(missed.map(|(id, _)| id.to_string()));
    if missed.len() * 2 <= reads.len() {
        return Ok(());
    }
    let message = format!(
        "an object that this broker has written is missing from the object store of other brokers ({}); \
         check that remote.log.storage.url is the same on all brokers, and that all have mounted the same shared directory",
        missed.join(", ")
    );
    Err(TierError::new(ErrorKind::Store, message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{DIRECTORY, TestStore, run};

    #[test]
    fn half_of_the_brokers_that_can_tell_must_find_the_probe() {
        let table: [(&[bool], bool); 6] = [
            (&[], true),
            (&[true, false], true),
            (&[true, true, false, false], true),
            (&[false], false),
            (&[false, false], false),
            (&[true, false, false, false], false),
        ];
        for (found, passes) in table {
            let reads = Vec::from_iter((2..).map(NodeId).zip(found.iter().copied()));
            assert_eq!(check_reads(&reads).is_ok(), passes, "{found:?}");
        }
    }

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
