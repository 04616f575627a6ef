//! Distinguishes a cluster from its copies if its Iceberg tables are in an external catalog, and it has no store for claims. Pure.
//!
//! Tables name their owner by a random token. A cluster gets a new token after `dohle standalone`, which removes the record, or when no broker
//! has its recorded disk any longer.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};

use crate::image::MetadataImage;
use crate::records::Record;
use crate::records::services::ServiceRecord;
use dohle_base::cold::CollectMap;
use dohle_base::types::NodeId;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct TableOwner {
    #[n(0)]
    pub token: u64,
    /// Brokers up to this epoch have run together with a confirmed broker.
    #[n(1)]
    broker_epoch: u64,
    /// The creation time of each broker's metadata directory.
    #[n(2)]
    disks: BTreeMap<i32, u64>,
}

impl ServiceRecord for TableOwner {
    const NAME: &'static str = "table.owner";
    type Key = ();
}

impl TableOwner {
    pub fn of(image: &MetadataImage) -> Option<Self> {
        image.service_record::<Self>(&()).ok()?
    }

    pub fn removal(image: &MetadataImage) -> Option<Record> {
        Self::of(image).map(|_| Self::to_record(&(), None))
    }

    pub fn new(image: &MetadataImage, node: NodeId, disk: u64, token: u64) -> Self {
        Self {
            token,
            broker_epoch: newest_broker_epoch(image),
            disks: std::iter::once((node.0, disk)).collect_map(),
        }
    }

    /// Whether the broker is known to belong to the cluster that chose the token.
    pub fn confirms(&self, image: &MetadataImage, node: NodeId, disk: u64) -> bool {
        self.disks.get(&node.0) == Some(&disk)
            || image
                .broker(node)
                .is_some_and(|broker| broker.epoch.0 <= self.broker_epoch)
    }

    /// The record after a broker has compared its disk. `None` if the cluster is a copy.
    pub fn updated(mut self, image: &MetadataImage, node: NodeId, disk: u64) -> Option<Self> {
        if self.confirms(image, node, disk) {
            self.disks.insert(node.0, disk);
            self.broker_epoch = newest_broker_epoch(image);
        } else {
            self.disks.remove(&node.0);
        }
        self.disks
            .retain(|id, _| image.broker(NodeId(*id)).is_some());
        (!self.disks.is_empty()).then_some(self)
    }
}

fn newest_broker_epoch(image: &MetadataImage) -> u64 {
    image
        .brokers()
        .map(|broker| broker.epoch.0)
        .max()
        .unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::cluster_of;

    #[test]
    fn one_original_disk_confirms_the_cluster() {
        let image = cluster_of(&[(1, None), (2, None)]);
        let before_restart = TableOwner {
            token: 7,
            broker_epoch: 0,
            disks: BTreeMap::from([(1, 10), (2, 20)]),
        };
        let waiting = before_restart.updated(&image, NodeId(2), 21).unwrap();
        assert!(!waiting.confirms(&image, NodeId(2), 21));
        assert_eq!(waiting.clone().updated(&image, NodeId(1), 11), None);
        let confirmed = waiting.updated(&image, NodeId(1), 10).unwrap();
        assert!(confirmed.confirms(&image, NodeId(2), 21));
    }
}
