//! The methods of `Node` that forward to `dohle-coordinator-driver`, where they are documented.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Node;
use dohle_base::error::ErrorCode;
use dohle_base::internal_topics::InternalTopic;
use dohle_base::types::{Offset, PartitionId, ProducerId};
use dohle_controller::command::{ApiError, CreatableTopic};
use dohle_coordinator_driver::share_groups::OfPlaces;
use dohle_coordinator_driver::share_partitions::ShareOptions;
use dohle_coordinator_driver::share_progress::Progress;
use dohle_coordinator_driver::txn_partitions::{TransactionWriter, Unverified};
use dohle_coordinator_driver::{HasShareContext, ShareContext, internal_topics};
use dohle_group::consumer::TopicPartitions;
use dohle_group::share::command::{InitializeState, ShareReply, ShareRequest};
use dohle_group::share::coordinator::{Reply as StateReply, ShareKey, StateOperation};
use dohle_group::share::session::{Place, SessionKey};
use dohle_txn::command::{EndTxn, InitProducerId, Reply as TxnReply};

impl HasShareContext for Node {
    fn share_context(&self) -> &Arc<ShareContext> {
        &self.share_context
    }
}

impl Node {
    pub fn creatable_topic(&self, name: &str) -> CreatableTopic {
        internal_topics::creatable_topic(&self.cluster, name)
    }

    pub fn creatable_internal_topic(&self, topic: &InternalTopic) -> CreatableTopic {
        internal_topics::creatable_internal_topic(&self.cluster, topic)
    }

    pub async fn make_internal_topic(&self, name: &str) -> Result<(), ApiError> {
        internal_topics::make_internal_topic(&self.replicas, name).await
    }

    pub async fn make_topic(&self, topic: CreatableTopic) -> Result<(), ApiError> {
        internal_topics::make_topic(&self.replicas, topic).await
    }

    /// The number of records after a committed offset: those that remain, and those that were deleted.
    pub fn lag_of(&self, topic: &str, index: PartitionId, committed: Offset) -> Option<(u64, u64)> {
        self.group_lag
            .lag_of(&self.replicas, topic, index, committed)
    }

    pub async fn generate_producer_id(&self) -> Result<ProducerId, ErrorCode> {
        self.txn_context.generate_producer_id().await
    }

    pub fn share_options(&self, group_id: &str) -> ShareOptions {
        self.share_context.share_options(group_id)
    }

    pub async fn share_group(&self, group: &str, request: ShareRequest) -> ShareReply {
        self.share_context.share_group(group, request).await
    }

    pub async fn initialize_share_state(
        &self,
        group: &Arc<str>,
        initialize: &InitializeState,
    ) -> OfPlaces {
        self.share_context
            .initialize_share_state(group, initialize)
            .await
    }

    pub async fn delete_share_state(
        &self,
        group: &Arc<str>,
        partitions: &TopicPartitions,
    ) -> OfPlaces {
        self.share_context
            .delete_share_state(group, partitions)
            .await
    }

    pub async fn delete_states_of_groups(&self, groups: &[Arc<str>]) -> Vec<(Arc<str>, ErrorCode)> {
        self.share_context.delete_states_of_groups(groups).await
    }

    pub async fn share_assignment(&self, member: &SessionKey) -> Option<BTreeSet<Place>> {
        self.share_context.share_assignment(member).await
    }

    pub async fn share_progress(
        &self,
        group: &Arc<str>,
        places: Vec<Place>,
    ) -> BTreeMap<Place, Result<Progress, ErrorCode>> {
        self.share_context.share_progress(group, places).await
    }

    pub async fn share_state(&self, key: &ShareKey, operation: StateOperation) -> StateReply {
        self.share_context.share_state(key, operation).await
    }

    pub async fn verify_transaction(
        &self,
        writer: &TransactionWriter,
        unverified: &[Unverified],
    ) -> Vec<ErrorCode> {
        self.txn_context
            .verify_transaction(writer, unverified)
            .await
    }

    pub async fn init_transactional_producer(&self, init: InitProducerId) -> TxnReply {
        self.txn_context
            .init_transactional_producer(None, init)
            .await
    }

    pub async fn end_transaction(&self, end: EndTxn) -> TxnReply {
        self.txn_context.end_transaction(end).await
    }
}
