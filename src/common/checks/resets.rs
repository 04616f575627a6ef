//! Selects the partitions of an offset reset, and warns about a consumer that would overwrite the new offsets.

use std::collections::BTreeSet;

use dohle_base::types::TopicPartition;
use dohle_client::Client;
use dohle_client::facts::recent_commits::{RECENT_COMMIT_MS, has_recent_commit};
use dohle_client::offset_reset::{Offsets, Target};

/// The topics of a reset that names none.
pub fn default_topics(offsets: &Offsets) -> BTreeSet<&str> {
    offsets.keys().map(|partition| &*partition.topic).collect()
}

/// Whether such a reset includes this partition of its topics. Only a shift needs an offset to start from.
pub fn is_reset_by_default(partition: &TopicPartition, offsets: &Offsets, target: Target) -> bool {
    offsets.contains_key(partition) || !matches!(target, Target::Shift(_))
}

/// A consumer that assigns its own partitions commits without being a member, so the coordinator accepts a reset while it runs.
pub async fn recent_commit_warning(client: &Client, group: &str) -> Option<String> {
    has_recent_commit(client, group).await.then(|| {
        format!(
            "group {group} has no members, but its offsets were committed in the last {} s. If a consumer that uses assign() is still running, stop it, or it overwrites the new offsets",
            RECENT_COMMIT_MS / 1000
        )
    })
}
