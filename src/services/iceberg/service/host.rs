//! The clock, memory and disk that a broker provides to a table.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use crate::isolation::Admission;
use crate::key_index::DiskIndex;
use dohle_base::memory::budget;
use dohle_client::Partitioner;
use dohle_iceberg_logic::{Host, KeyIndex, KeyPartitioner, Permit};
use dohle_node::Node;

/// A permit has a sixteenth of the memory budget within these limits, so three of them leave room for the tables' state.
const PERMIT_BYTES: (usize, usize) = (16 << 20, 192 << 20);
const PARTITIONERS: [KeyPartitioner; 3] = [
    |key, count| Some(Partitioner::Murmur2.partition(key, count)),
    // librdkafka places an empty key at random.
    |key, count| (!key.is_empty()).then(|| Partitioner::Crc32.partition(key, count)),
    |key, count| Some(Partitioner::Fnv1a.partition(key, count)),
];

pub(crate) struct BrokerHost {
    node: Arc<Node>,
    permit_bytes: usize,
    admission: Arc<Admission>,
}

impl BrokerHost {
    pub(crate) fn new(node: Arc<Node>, admission: Arc<Admission>) -> Self {
        let permit_bytes = (budget().limit_bytes() / 16).clamp(PERMIT_BYTES.0, PERMIT_BYTES.1);
        Self {
            node,
            permit_bytes,
            admission,
        }
    }
}

impl Host for BrokerHost {
    fn partitioners(&self) -> &'static [KeyPartitioner] {
        &PARTITIONERS
    }

    fn now_ms(&self) -> i64 {
        self.node.now().0
    }

    fn random(&self) -> u64 {
        rand::random()
    }

    fn permit_bytes(&self) -> usize {
        self.permit_bytes
    }

    fn yield_now(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            tokio::task::yield_now().await;
        })
    }

    fn permit(&self) -> BoxFuture<'_, Permit> {
        Box::pin(async move { Box::new(self.admission.permit(self.permit_bytes).await) as Permit })
    }

    /// A random choice spreads the indexes over the disks, and lets a retry avoid a disk that is full.
    fn new_key_index(&self) -> Box<dyn KeyIndex> {
        let mut dirs = self.node.partitions.logs().dirs().to_vec();
        dirs.retain(|dir| dir.is_online());
        let dir = dirs.get(self.random() as usize % dirs.len().max(1));
        Box::new(match dir {
            Some(dir) => DiskIndex::in_log_dir(Arc::clone(dir)),
            None => DiskIndex::new(std::env::temp_dir()),
        })
    }
}
