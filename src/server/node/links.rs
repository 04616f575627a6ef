//! Creates the clients for the source clusters of links. The service that uses them is the crate `dohle-links`.
//!
//! `Links` is in this crate because release 0.1 published the field `Node::links`. Only the functions of that release read the field.

use std::fmt;
use std::sync::Arc;

use dohle_client::{Client, ClientError};
use dohle_controller::image::MetadataImage;
use dohle_controller::links::Link;

/// Creates a client for the source cluster of a link.
pub type Connect = Arc<dyn Fn(&Link) -> Result<Client, String> + Send + Sync>;

/// A node's access to the source clusters of its links.
#[derive(Clone)]
pub struct Links {
    connect: Connect,
}

impl fmt::Debug for Links {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Links")
    }
}

impl Links {
    pub fn new(connect: Connect) -> Self {
        Self { connect }
    }

    /// Validates the client options of a link, without connecting.
    pub fn check(&self, link: &Link) -> Result<(), String> {
        (self.connect)(link).map(drop)
    }

    /// Rejects a link that points to this cluster. An unreachable source is accepted, because a link may be created before its source starts.
    pub async fn check_source(&self, image: &MetadataImage, link: &Link) -> Result<(), String> {
        let client = self.new_client(image, link)?;
        match client.metadata(Some(&[]), false).await {
            Err(ClientError::Other(reason)) => Err(reason),
            _ => Ok(()),
        }
    }

    /// Creates a client for the link's source that refuses to connect to this cluster.
    pub fn new_client(&self, image: &MetadataImage, link: &Link) -> Result<Client, String> {
        let own = image.brokers().map(|broker| {
            let endpoints = broker.endpoints.iter();
            endpoints.map(|at| (at.host.clone(), at.port)).collect()
        });
        Ok((self.connect)(link)?.apart_from(image.cluster_id(), own.collect()))
    }
}
