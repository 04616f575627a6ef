//! Transactions for this client's producer. Uses the original transaction protocol, which every broker supports: each partition is
//! registered with the coordinator before its first batch.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Client, ClientError, Refusal, To};
use dohle_base::types::{ProducerEpoch, ProducerId};
use dohle_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use dohle_protocol::messages::{
    AddPartitionsToTxnRequest, EndTxnRequest, InitProducerIdRequest, StrBytes, TopicName,
    TransactionalId,
};

/// The highest API versions that use the original transaction protocol.
pub(crate) const PRODUCE_VERSION: i16 = 11;
const ADD_VERSION: i16 = 3;
const END_VERSION: i16 = 4;
/// Kafka's `transaction.timeout.ms`.
const TIMEOUT_MS: i32 = 60_000;
/// The retry delay is short, because the previous transaction completes within a few milliseconds.
const RETRY_AFTER: Duration = Duration::from_millis(10);
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Transactions {
    pub(crate) id: TransactionalId,
    pub(crate) producer: (ProducerId, ProducerEpoch),
    /// The partitions in the open transaction.
    partitions: BTreeSet<i32>,
}

/// Sends the request to the coordinator of `id`, and retries on retriable errors. `code` extracts the error from a response.
pub(crate) async fn settled<R: kafka_protocol::protocol::Request>(
    client: &Client,
    id: &str,
    request: &R,
    version: i16,
    code: fn(&R::Response) -> i16,
) -> Result<R::Response, ClientError> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        let attempt = async {
            let to = To::Broker(client.transaction_coordinator(id).await?);
            let response = client.call_up_to(to, request, version).await?;
            let refusal = Refusal::of(code(&response), None);
            refusal.map_or(Ok(response), |refusal| {
                Err(refusal.about(format!("transaction {id}")))
            })
        };
        match attempt.await {
            Err(error) if error.is_retriable() && Instant::now() < deadline => {}
            response => return response,
        }
        sleep(RETRY_AFTER).await;
    }
}

impl Transactions {
    /// Fences any previous producer with this transactional id.
    pub(crate) async fn of(client: &Client, name: &str) -> Result<Self, ClientError> {
        let id = TransactionalId(StrBytes::from_string(name.to_owned()));
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(id.clone()))
            .with_transaction_timeout_ms(TIMEOUT_MS);
        let response = settled(client, name, &request, i16::MAX, |response| {
            response.error_code
        })
        .await?;
        Ok(Self {
            id,
            producer: (
                ProducerId(response.producer_id.0),
                ProducerEpoch(response.producer_epoch),
            ),
            partitions: BTreeSet::new(),
        })
    }

    /// Adding the first partition starts a transaction.
    pub(crate) async fn add(
        &mut self,
        client: &Client,
        topic: &str,
        mut partitions: Vec<i32>,
    ) -> Result<(), ClientError> {
        partitions.retain(|partition| !self.partitions.contains(partition));
        if partitions.is_empty() {
            return Ok(());
        }
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(TopicName(StrBytes::from_string(topic.to_owned())))
            .with_partitions(partitions.clone());
        let (producer, epoch) = self.producer;
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.id.clone())
            .with_v3_and_below_producer_id(producer.0.into())
            .with_v3_and_below_producer_epoch(epoch.0)
            .with_v3_and_below_topics(vec![topic]);
        settled(
            client,
            self.id.as_str(),
            &request,
            ADD_VERSION,
            |response| {
                let topics = response.results_by_topic_v3_and_below.iter();
                let mut codes = topics
                    .flat_map(|topic| &topic.results_by_partition)
                    .map(|result| result.partition_error_code);
                codes.find(|code| *code != 0).unwrap_or(0)
            },
        )
        .await?;
        self.partitions.extend(partitions);
        Ok(())
    }

    pub(crate) async fn commit(&mut self, client: &Client) -> Result<(), ClientError> {
        if std::mem::take(&mut self.partitions).is_empty() {
            return Ok(());
        }
        let (producer, epoch) = self.producer;
        let request = EndTxnRequest::default()
            .with_transactional_id(self.id.clone())
            .with_producer_id(producer.0.into())
            .with_producer_epoch(epoch.0)
            .with_committed(true);
        let ended = settled(
            client,
            self.id.as_str(),
            &request,
            END_VERSION,
            |response| response.error_code,
        );
        ended.await.map(drop)
    }
}
