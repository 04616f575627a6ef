//! Keeps a copy of the cluster from changing the original's tables. `dohle_tiered::BucketOwnership` has the proof, or
//! `TableOwner` if the cluster has no store of its own.

use std::sync::Arc;

use crate::options::TablesOptions;
use crate::records::current_image;
use dohle_controller::MetadataImage;
use dohle_controller::table_owner::TableOwner;
use dohle_controller::tiers::cluster_directory;
use dohle_iceberg_logic::{ErrorKind, Result, TableError};
use dohle_node::Node;
use dohle_service::records;
use dohle_tiered::ownership::disk_identity;
use dohle_tiered::{BucketOwnership, NotPermitted};

pub struct Ownership {
    pub(crate) node: Arc<Node>,
    bucket: BucketOwnership,
    /// This broker's disk, if `TableOwner` applies.
    disk: Option<u64>,
}

impl Ownership {
    pub fn new(node: Arc<Node>, bucket: BucketOwnership) -> Self {
        let config = node.config();
        let uses_token =
            !bucket.has_store() && TablesOptions::of(&config).iceberg_catalog_url.is_some();
        let first = config.log_dirs.first().map(|dir| dir.as_path());
        let disk = uses_token.then(|| disk_identity(first).created.unwrap_or(0));
        Self { node, bucket, disk }
    }

    pub fn uses_token(&self) -> bool {
        self.disk.is_some()
    }

    /// The next `TableOwner`, if the record must change.
    fn changed_record(&self, image: &MetadataImage, is_takeover: bool) -> Option<TableOwner> {
        let (id, disk, old) = (self.node.id, self.disk?, TableOwner::of(image));
        image.broker(id)?;
        let new = old
            .clone()
            .filter(|old| !is_takeover || old.confirms(image, id, disk))
            .and_then(|old| old.updated(image, id, disk))
            .unwrap_or_else(|| TableOwner::new(image, id, disk, rand::random()));
        (old.as_ref() != Some(&new)).then_some(new)
    }

    /// Records this broker's disk, and confirms the other brokers. A takeover does not wait for this broker to be confirmed.
    pub async fn refresh(&self, is_takeover: bool) -> Result<()> {
        if self
            .changed_record(&self.node.metadata(), is_takeover)
            .is_none()
        {
            return Ok(());
        }
        let image = current_image(&self.node).await?;
        let Some(new) = self.changed_record(&image, is_takeover) else {
            return Ok(());
        };
        let replaced = records::replace(&self.node, &image, &(), Some(&new)).await;
        replaced.map_err(|error| {
            TableError::unavailable(format!("cannot record the owner of the tables: {error}"))
        })
    }

    /// Call this before each write, delete and commit. It may wait for a few seconds.
    pub async fn permit(&self) -> Result<()> {
        if let Some(disk) = self.disk {
            let image = self.node.metadata();
            if !TableOwner::of(&image)
                .is_some_and(|owner| owner.confirms(&image, self.node.id, disk))
            {
                return Err(TableError::new(
                    ErrorKind::NotOwner,
                    "this broker has a new or copied metadata directory, so the cluster may be a copy; start the other brokers, or stop the original cluster and run `dohle tables take-over TOPIC`",
                ));
            }
        }
        self.bucket.permit().await.map_err(|error| match error {
            NotPermitted::ReadOnly(message) => TableError::new(ErrorKind::NotOwner, format!("{message}; after a restore, run `dohle bucket take-over` first, even if the warehouse is a folder")),
            NotPermitted::Unconfirmed(message) => TableError::unavailable(message),
        })
    }

    /// Identifies this cluster in its tables. A restore changes the directory, and a takeover of the bucket changes the era.
    pub fn owner(&self) -> String {
        let image = self.node.metadata();
        let era = image.ownership().claim.map_or(0, |claim| claim.era);
        let token = TableOwner::of(&image)
            .map_or_else(String::new, |owner| format!("/{:016x}", owner.token));
        format!("{}{era}{token}", cluster_directory(&image))
    }
}
