//! Lists and aborts transactions, and lists the producers of a partition.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::BoxFuture;

use super::{Client, ClientError, Refusal, RetryDeadline, To};
use crate::coordinator_retry::BriefRetry;
use crate::own_transaction::{Transactions, settled};
use dohle_base::cold::ColdSort;
use dohle_base::error::ErrorCode;
use dohle_base::small_map::SmallMap;
use dohle_base::types::TopicPartition;
use dohle_protocol::messages::describe_producers_request::TopicRequest;
use dohle_protocol::messages::describe_producers_response::ProducerState;
use dohle_protocol::messages::describe_transactions_response::TransactionState as DescribedTransaction;
use dohle_protocol::messages::list_transactions_response::TransactionState as ListedTransaction;
use dohle_protocol::messages::{
    DescribeProducersRequest, DescribeTransactionsRequest, FindCoordinatorRequest,
    InitProducerIdRequest, ListTransactionsRequest, TopicName, TransactionalId, text,
};

/// The coordinator type for transactions.
const TRANSACTION: i8 = 1;

/// A tagged field of InitProducerId with a transaction's start time, as a big-endian `i64`. Only that transaction is aborted.
pub const ABORT_TAG: i32 = 9495;

/// The active producers of each partition.
pub type Producers = Vec<(TopicPartition, Vec<ProducerState>)>;

/// Keeps the producer's own timeout, which the coordinator has accepted before.
fn fencing_request(state: &DescribedTransaction) -> InitProducerIdRequest {
    InitProducerIdRequest::default()
        .with_transactional_id(Some(state.transactional_id.clone()))
        .with_transaction_timeout_ms(state.transaction_timeout_ms)
}

impl Client {
    /// The transactions of all brokers, each with its coordinator, sorted by transactional id.
    pub fn transactions<'a>(
        &'a self,
        request: &'a ListTransactionsRequest,
    ) -> BoxFuture<'a, Result<Vec<(i32, ListedTransaction)>, ClientError>> {
        Box::pin(async move {
            let (mut found, mut retry) = (Vec::new(), BriefRetry::default());
            for broker in self.live_brokers().await? {
                let id = broker.node_id.0;
                let mut response = self.call(To::Broker(id), request).await?;
                while let Some(refusal) = Refusal::of(response.error_code, None) {
                    if !retry.after(Some(refusal.code)).await {
                        return Err(refusal.about(format!("listing transactions on broker {id}")));
                    }
                    response = self.call(To::Broker(id), request).await?;
                }
                let states = response.transaction_states.into_iter();
                found.extend(states.map(|state| (id, state)));
            }
            found.cold_sort_by(|(_, a), (_, b)| {
                a.transactional_id.as_str().cmp(b.transactional_id.as_str())
            });
            Ok(found)
        })
    }

    /// Finds the coordinator of a transactional id.
    pub fn transaction_coordinator<'a>(
        &'a self,
        id: &'a str,
    ) -> BoxFuture<'a, Result<i32, ClientError>> {
        Box::pin(async move {
            let request = FindCoordinatorRequest::default()
                .with_key(text(id))
                .with_key_type(TRANSACTION);
            let found = self.call(To::Any, &request).await?;
            match Refusal::of(found.error_code, found.error_message.as_deref()) {
                Some(refusal) => Err(refusal.about(id)),
                None => Ok(found.node_id.0),
            }
        })
    }

    /// Aborts the id's open transaction by requesting a new epoch.
    pub async fn fence_producer(&self, id: &str) -> Result<(), ClientError> {
        match Transactions::of(self, id).await {
            Err(error) if error.code() == Some(ErrorCode::InvalidTransactionTimeout) => {
                let (_, state) = self.transaction(id).await?;
                self.init_producer(id, &fencing_request(&state)).await
            }
            outcome => outcome.map(drop),
        }
    }

    /// Fails with INVALID_TXN_STATE if the described transaction has ended otherwise. A coordinator that does not know [`ABORT_TAG`] fences the
    /// producer unconditionally.
    pub async fn abort_transaction(&self, state: &DescribedTransaction) -> Result<(), ClientError> {
        let started = state.transaction_start_time_ms.to_be_bytes().to_vec();
        let request = fencing_request(state).with_unknown_tagged_field(ABORT_TAG, started.into());
        self.init_producer(state.transactional_id.as_str(), &request)
            .await
    }

    async fn init_producer(
        &self,
        id: &str,
        request: &InitProducerIdRequest,
    ) -> Result<(), ClientError> {
        settled(self, id, request, i16::MAX, |response| response.error_code)
            .await
            .map(drop)
    }

    /// Returns the coordinator and its description of a transactional id. Fails if the id does not exist.
    pub fn transaction<'a>(
        &'a self,
        id: &'a str,
    ) -> BoxFuture<'a, Result<(i32, DescribedTransaction), ClientError>> {
        Box::pin(async move {
            let deadline = RetryDeadline::default();
            loop {
                match self.transaction_once(id).await {
                    Err(error) if deadline.outlasts(&error) => {}
                    response => return response,
                }
                deadline.wait().await;
            }
        })
    }

    async fn transaction_once(&self, id: &str) -> Result<(i32, DescribedTransaction), ClientError> {
        let coordinator = self.transaction_coordinator(id).await?;
        let request = DescribeTransactionsRequest::default()
            .with_transactional_ids(vec![TransactionalId(text(id))]);
        let response = self.call(To::Broker(coordinator), &request).await?;
        let state = response.transaction_states.into_iter().next();
        let state = state.ok_or_else(|| {
            ClientError::Other(format!(
                "transactional id {id}: missing from the broker's response"
            ))
        })?;
        match Refusal::of(state.error_code, None) {
            Some(refusal) => Err(refusal.about(id)),
            None => Ok((coordinator, state)),
        }
    }

    /// The producers of these partitions, according to their leaders or to one given broker.
    pub fn producers<'a>(
        &'a self,
        partitions: &'a BTreeSet<TopicPartition>,
        broker: Option<i32>,
    ) -> BoxFuture<'a, Result<Producers, ClientError>> {
        Box::pin(async move {
            let leaders = self.leaders_of(partitions.iter()).await?;
            let mut by_broker: SmallMap<i32, BTreeMap<&str, Vec<i32>>> = SmallMap::new();
            for partition in partitions {
                let leader = leaders.get(partition).copied();
                let Some(at) = broker.or(leader.filter(|leader| *leader >= 0)) else {
                    let code = match leader {
                        Some(_) => ErrorCode::LeaderNotAvailable,
                        None => ErrorCode::UnknownTopicOrPartition,
                    };
                    return Err(Refusal { code, told: None }.about(partition));
                };
                let topics = by_broker.entry(at).or_default();
                let indexes = topics.entry(&partition.topic).or_default();
                indexes.push(partition.partition.0);
            }
            let mut found = Producers::new();
            for (broker, topics) in by_broker {
                let topics = topics.into_iter().map(|(topic, indexes)| {
                    let topic = TopicRequest::default().with_name(TopicName(text(topic)));
                    topic.with_partition_indexes(indexes)
                });
                let request = DescribeProducersRequest::default().with_topics(topics.collect());
                for topic in self.call(To::Broker(broker), &request).await?.topics {
                    for state in topic.partitions {
                        let index = state.partition_index;
                        let partition = TopicPartition::new(topic.name.as_str(), index);
                        match Refusal::of(state.error_code, state.error_message.as_deref()) {
                            Some(refusal) => return Err(refusal.about(partition)),
                            None => found.push((partition, state.active_producers)),
                        }
                    }
                }
            }
            Ok(found)
        })
    }
}
