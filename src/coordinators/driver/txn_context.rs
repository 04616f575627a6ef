//! The handles that transactions need beyond their coordinator: the partitions and groups that get markers, and new producer ids.

use std::sync::Arc;

use crate::group_coordinator::GroupCoordinators;
use crate::producer_id_manager::ProducerIdManager;
use crate::txn_coordinator::TxnCoordinators;
use dohle_base::error::ErrorCode;
use dohle_base::types::ProducerId;
use dohle_metadata_driver::Cluster;
use dohle_partition_driver::Replicas;

/// Most of its methods are in `txn_partitions`.
#[derive(Debug)]
pub struct TxnContext {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) groups: Arc<GroupCoordinators>,
    pub(crate) transactions: Arc<TxnCoordinators>,
    producer_ids: ProducerIdManager,
}

impl TxnContext {
    pub fn new(
        replicas: Arc<Replicas>,
        groups: Arc<GroupCoordinators>,
        transactions: Arc<TxnCoordinators>,
    ) -> Self {
        Self {
            cluster: Arc::clone(&replicas.cluster),
            replicas,
            groups,
            transactions,
            producer_ids: ProducerIdManager::default(),
        }
    }

    /// A unique id for an idempotent producer.
    pub async fn generate_producer_id(&self) -> Result<ProducerId, ErrorCode> {
        self.producer_ids.generate(&self.replicas).await
    }
}
