//! The users, ACLs and quotas that the nodes declare, and the check that the cluster has exactly those.
//!
//! Each rolling restart and each restore starts a new revision of the declaration, which removes one user, keeps one and adds one.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use anyhow::{Result, ensure};
use dohle_testkit::wait;

use super::cluster::Cluster;
use super::topics::PLAIN;
use crate::ensemble::Nodes as _;

const PREFIX: &str = "declared-";

fn users(cluster: &Cluster) -> [String; 2] {
    let revision = cluster.access_revision.load(Ordering::Relaxed);
    [revision, revision + 1].map(|number| format!("{PREFIX}{number}"))
}

pub fn options(cluster: &Cluster) -> [String; 3] {
    let [kept, added] = users(cluster);
    [
        format!("declared.users={kept}=second-password;{added}=first-password"),
        format!(
            "declared.acls=allow User:{kept} read topic/{PLAIN};deny User:{added} write topic/{PLAIN}"
        ),
        format!("declared.quotas=user={kept} produce=2MiB;user={added} produce=1MiB"),
    ]
}

/// Fails if the cluster of the node in `slot` has no entry for a declared user, or still has one for a removed user.
pub fn check(cluster: &Cluster, slot: u16) -> Result<()> {
    let expected = BTreeSet::from(users(cluster));
    for line in ["users list", "acls list", "quotas list"] {
        let output = cluster.client_command(&cluster.address(slot), line, wait::SOON)?;
        let words = output.text.split([' ', '\t', '\n', ':']);
        let found: BTreeSet<String> = words
            .filter(|word| word.starts_with(PREFIX))
            .map(str::to_owned)
            .collect();
        ensure!(found == expected, "expected {expected:?}: {}", output.text);
    }
    Ok(())
}
