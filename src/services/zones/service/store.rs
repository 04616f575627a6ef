//! The directory of the cluster's transport objects in the object store.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::options::ZoneOptions;
use dohle_base::config::transport_options::BUCKET_URL;
use dohle_bucket::{Bucket, BucketError, ErrorKind, RetryPolicy};
use dohle_controller::tiers::cluster_directory;
use dohle_node::Node;
use dohle_zones_logic::pointer::ObjectId;
use dohle_zones_logic::sweep::{ROOT, object_name};

/// Producers are waiting, and the direct path is the better remedy for a second failure.
struct RetryOnce;

impl RetryPolicy for RetryOnce {
    fn delay(&self, _: &BucketError, retries: u32, elapsed: Duration) -> Option<Duration> {
        (retries == 0 && elapsed < Duration::from_secs(1)).then_some(Duration::ZERO)
    }
}

pub(crate) struct Store {
    pub(crate) bucket: Bucket,
    pub(crate) directory: String,
    is_shared_with_tiers: bool,
}

impl Store {
    /// Returns `None` if no URL is configured. Sends no request.
    pub(crate) fn open(node: &Node) -> Result<Option<Self>, BucketError> {
        let config = node.config();
        let own = ZoneOptions::of(&config).zone_bucket_url;
        let bucket = match &own {
            Some(url) => Some(Bucket::open_option(BUCKET_URL, url, &config)?),
            // Tiered storage reports the errors of its own options.
            None => Bucket::open(&config).ok().flatten(),
        };
        Ok(bucket.map(|bucket| Self {
            bucket: bucket.with_retries(Arc::new(RetryOnce)),
            directory: format!("{ROOT}{}", cluster_directory(&node.metadata())),
            is_shared_with_tiers: own.is_none(),
        }))
    }

    pub(crate) fn key(&self, object: ObjectId) -> String {
        format!("{}{}", self.directory, object_name(object))
    }

    /// An upload would create a missing folder, and so hide from tiered storage that its volume is not mounted. Blocks on the disk.
    pub(crate) fn check_folder(&self) -> Result<(), BucketError> {
        match self.bucket.url().strip_prefix("file://") {
            Some(root) if self.is_shared_with_tiers && !Path::new(root).is_dir() => {
                Err(BucketError::new(
                    ErrorKind::Misconfigured,
                    format!("the directory {root} does not exist; mount or create it"),
                ))
            }
            _ => Ok(()),
        }
    }
}
