//! Keeps a copy of the cluster from changing the original's tables. `dohle_tiered::BucketOwnership` has the proof.

use std::sync::Arc;

use dohle_controller::tiers::cluster_directory;
use dohle_lake::{ErrorKind, Result, TableError};
use dohle_runtime::Node;
use dohle_tiered::{BucketOwnership, NotPermitted};

pub struct Ownership {
    node: Arc<Node>,
    bucket: BucketOwnership,
}

impl Ownership {
    pub fn new(node: Arc<Node>, bucket: BucketOwnership) -> Self {
        Self { node, bucket }
    }

    /// Call this before each write, delete and commit. It may wait for a few seconds.
    pub async fn permit(&self) -> Result<()> {
        self.bucket.permit().await.map_err(|error| match error {
            NotPermitted::ReadOnly(message) => TableError::new(ErrorKind::NotOwner, message),
            NotPermitted::Unconfirmed(message) => TableError::unavailable(message),
        })
    }

    /// Identifies this cluster in its tables. A restore changes the directory, and a takeover of the bucket changes the era.
    pub fn owner(&self) -> String {
        let image = self.node.metadata();
        let era = image.ownership().claim.map_or(0, |claim| claim.era);
        format!("{}{era}", cluster_directory(&image))
    }
}
