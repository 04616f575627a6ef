//! Drives the forwarder of one client connection. The session has its own connection to each leader, so the leader orders its requests like a client's.

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use crate::shared::Shared;
use crate::traffic::Flow;
use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, Offset, TimestampMs};
use dohle_controller::MetadataImage;
use dohle_host::monotonic_clock;
use dohle_host::task::boxed;
use dohle_metadata_driver::peers::broker_connection::BrokerConnection;
use dohle_node::Node;
use dohle_node::clients::forwarding::ConnectionState;
use dohle_node::hooks::records::ForwardedRequest;
use dohle_partition_driver::partition::Partition;
use dohle_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use dohle_protocol::messages::produce_response::PartitionProduceResponse;
use dohle_protocol::messages::{ProduceRequest, ProduceResponse, StrBytes};
use dohle_protocol::produce::{ProducePartitionResponse, RecordError};
use dohle_zones_logic::PartitionKey;
use dohle_zones_logic::admission::PointerResolver;
use dohle_zones_logic::forwarder::{Action, Batch, Forwarder, UNRESOLVED};

/// A leader responds slightly later than the request's timeout.
const RESPONSE_GRACE: Duration = Duration::from_secs(5);
/// An unused connection to a leader is closed after one to two such periods.
const IDLE: Duration = Duration::from_secs(30);
/// A request's timeout limits only its wait for replicas, so even a request with a very short one is forwarded.
const MIN_LIFETIME_MS: u64 = 1_000;
/// With `acks=0`, the producer neither waits nor retries.
const MIN_ACKS_ZERO_LIFETIME_MS: u64 = 30_000;

/// How long the request's batches may wait before they are sent.
pub(crate) fn lifetime_ms(request: &ForwardedRequest) -> u64 {
    request.timeout_ms.max(match request.acks {
        0 => MIN_ACKS_ZERO_LIFETIME_MS,
        _ => MIN_LIFETIME_MS,
    })
}

/// The client's side of one batch.
pub(crate) struct Waiter {
    /// Weak, because the service holds the sessions that wait for an object.
    pub(crate) service: Weak<Shared>,
    pub(crate) request: Arc<ForwardedRequest>,
    pub(crate) partition: Arc<Partition>,
    pub(crate) sender: oneshot::Sender<ProducePartitionResponse>,
    /// The leader's response.
    pub(crate) response: Option<ProducePartitionResponse>,
}

impl Waiter {
    fn is_abandoned(&self) -> bool {
        self.request.acks != 0
            && (self.sender.is_closed() || self.request.is_closed.load(Ordering::Relaxed))
    }
}

#[derive(Default)]
pub(crate) struct Session {
    pub(crate) forwarder: Mutex<Forwarder<Waiter>>,
    /// Used if the client is itself a proxy.
    pub(crate) resolver: Mutex<PointerResolver>,
    /// The idle connections, with the time of their last use.
    connections: Mutex<HashMap<NodeId, (BrokerConnection, Tick)>>,
    expiry: OnceLock<()>,
}

impl Session {
    pub(crate) fn of(connection: &ConnectionState) -> Arc<Self> {
        let session = connection.session.get_or_init(|| Arc::new(Self::default()));
        Arc::clone(session).downcast().unwrap_or_default()
    }

    pub(crate) fn is_ordering(connection: &ConnectionState, partition: PartitionKey) -> bool {
        connection.session.get().is_some()
            && Self::of(connection).forwarder.lock().is_ordering(partition)
    }

    /// Starts the task that closes idle connections and lets the forwarder forget old failures, unless that task is running.
    pub(crate) fn start_expiry(self: &Arc<Self>, node: &Arc<Node>) {
        self.expiry.get_or_init(|| {
            let (session, node) = (Arc::downgrade(self), Arc::downgrade(node));
            tokio::spawn(boxed(async move {
                loop {
                    let start = monotonic_clock();
                    tokio::time::sleep(IDLE).await;
                    let Some((session, node)) = session.upgrade().zip(node.upgrade()) else {
                        return;
                    };
                    session
                        .connections
                        .lock()
                        .retain(|_, (_, used)| *used > start);
                    session.update(&node, |_| ());
                }
            }));
        });
    }

    /// Passes an input to the forwarder, and executes the resulting actions.
    pub(crate) fn update(
        self: &Arc<Self>,
        node: &Arc<Node>,
        input: impl FnOnce(&mut Forwarder<Waiter>),
    ) {
        let image = node.newest_metadata();
        let mut forwarder = self.forwarder.lock();
        input(&mut forwarder);
        self.poll_forwarder(node, &image, forwarder);
    }

    /// Releases the lock before it executes the actions.
    fn poll_forwarder(
        self: &Arc<Self>,
        node: &Arc<Node>,
        image: &MetadataImage,
        mut forwarder: MutexGuard<'_, Forwarder<Waiter>>,
    ) {
        let leader_of = |(topic, index): PartitionKey| {
            Some(image.topic_by_id(topic)?.partition(index)?.leader)
                .filter(|leader| *leader != NodeId::NONE)
        };
        let actions = forwarder.poll(monotonic_clock(), leader_of, Waiter::is_abandoned);
        drop(forwarder);
        for action in actions {
            match action {
                Action::Send(leader, round) => drop(tokio::spawn(Arc::clone(self).run_round(
                    Arc::clone(node),
                    leader,
                    round,
                ))),
                Action::Respond(waiter, error) => {
                    let response = waiter.response.filter(|response| response.error == error);
                    // The client may have disconnected.
                    let _ = waiter.sender.send(response.unwrap_or_else(|| {
                        ProducePartitionResponse::failed(waiter.partition.index, error)
                    }));
                }
            }
        }
    }

    async fn run_round(
        self: Arc<Self>,
        node: Arc<Node>,
        leader: NodeId,
        round: Vec<Batch<Waiter>>,
    ) {
        let mut responses = Vec::new();
        let expires = round
            .iter()
            .map(|batch| batch.expires)
            .max()
            .unwrap_or_default();
        let timeout =
            Duration::from_millis(expires.0.saturating_sub(monotonic_clock().0)) + RESPONSE_GRACE;
        let exchange = tokio::time::timeout(
            timeout,
            self.exchange(&node, leader, &round, &mut responses),
        );
        // All clients retry after REQUEST_TIMED_OUT, and assume that the batch may have been appended.
        let failure = match node.cluster.while_live(leader, exchange).await {
            Some(Ok(Err(error))) => error,
            _ => ErrorCode::RequestTimedOut,
        };
        let mut responses = responses
            .into_iter()
            .flat_map(|response| response.responses)
            .flat_map(|topic| topic.partition_responses);
        let results = round.into_iter().map(|mut batch| {
            batch.request.response = responses
                .next()
                .map(|response| convert(&batch.request.partition, response));
            let error = batch
                .request
                .response
                .as_ref()
                .map_or(failure, |response| response.error);
            (batch, error)
        });
        self.update(&node, |forwarder| {
            forwarder.on_response(leader, results.collect())
        });
    }

    /// The error applies to the batches that have no response.
    async fn exchange(
        &self,
        node: &Node,
        leader: NodeId,
        round: &[Batch<Waiter>],
        responses: &mut Vec<ProduceResponse>,
    ) -> Result<(), ErrorCode> {
        let mut idle = self
            .connections
            .lock()
            .remove(&leader)
            .map(|(connection, _)| connection);
        let mut connection = match idle.take_if(BrokerConnection::is_usable) {
            Some(connection) => connection,
            None => node.cluster.connect_broker(leader, format!("broker-{}-proxy", node.id)).await.map_err(|error| {
                dohle_base::debug!(leader = leader.0, %error, "cannot connect to the leader to forward a produce request");
                ErrorCode::NotLeaderOrFollower
            })?,
        };
        // Connecting can take long. Nothing has been sent, so the forwarder can resend the other batches.
        if round
            .iter()
            .any(|batch| batch.expires <= monotonic_clock() || batch.request.is_abandoned())
        {
            return Err(UNRESOLVED);
        }
        let requests = round.chunk_by(|a, b| Arc::ptr_eq(&a.request.request, &b.request.request));
        let requests: Vec<_> = requests
            .filter_map(|batches| build_request(node, leader, batches))
            .collect();
        connection
            .call_pipelined(&requests, responses)
            .await
            .map_err(|error| {
                dohle_base::debug!(leader = leader.0, %error, "a forwarded produce request failed");
                ErrorCode::RequestTimedOut
            })?;
        let mut partitions = responses
            .iter()
            .flat_map(|response| &response.responses)
            .flat_map(|topic| &topic.partition_responses);
        if partitions.all(|partition| partition.error_code != UNRESOLVED.code()) {
            self.connections
                .lock()
                .insert(leader, (connection, monotonic_clock()));
        }
        Ok(())
    }
}

/// Keeps the client's version, which selects the transaction protocol and the error codes. The leader responds in the order of the request.
fn build_request(
    node: &Node,
    leader: NodeId,
    batches: &[Batch<Waiter>],
) -> Option<(ProduceRequest, i16)> {
    let first = batches.first()?;
    let service = first.request.service.upgrade()?;
    let client = &first.request.request;
    let topics = batches
        .chunk_by(|a, b| a.partition.0 == b.partition.0)
        .filter_map(|batches| {
            let partitions = batches.iter().map(|batch| {
                let payload = batch.payload(leader);
                if leader != node.id {
                    service.count(
                        node,
                        Flow::ToLeader(leader),
                        &batch.request.partition,
                        payload.len(),
                    );
                }
                PartitionProduceData::default()
                    .with_index(batch.partition.1.0)
                    .with_records(Some(payload))
            });
            let (topic, partition) = (
                TopicProduceData::default().with_partition_data(partitions.collect()),
                &batches.first()?.request.partition,
            );
            Some(match client.version {
                13.. => topic.with_topic_id(partition.topic_id.0),
                _ => topic.with_name(StrBytes::from_string(partition.topic.to_string()).into()),
            })
        });
    let timeout_ms = first
        .expires
        .0
        .saturating_sub(monotonic_clock().0)
        .min(client.timeout_ms);
    let request = ProduceRequest::default()
        .with_transactional_id(
            client
                .transactional_id
                .clone()
                .map(|id| StrBytes::from_string(id).into()),
        )
        .with_acks(if client.acks == 0 { 1 } else { client.acks })
        .with_timeout_ms(i32::try_from(timeout_ms).unwrap_or(i32::MAX))
        .with_topic_data(topics.collect());
    Some((request, client.version))
}

/// Omits the leader hint, which names the real leader on the brokers' listener.
fn convert(partition: &Partition, response: PartitionProduceResponse) -> ProducePartitionResponse {
    let record_errors = response.record_errors.into_iter().map(|error| RecordError {
        batch_index: error.batch_index,
        message: error.batch_index_error_message,
    });
    ProducePartitionResponse {
        index: partition.index,
        error: ErrorCode::from_code(response.error_code).unwrap_or(ErrorCode::UnknownServerError),
        base_offset: Offset(response.base_offset),
        log_append_time_ms: TimestampMs(response.log_append_time_ms),
        log_start_offset: Offset(response.log_start_offset),
        record_errors: record_errors.collect(),
        error_message: response.error_message,
        current_leader: None,
    }
}
