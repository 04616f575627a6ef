//! The hooks of produce requests, fetch requests and replica fetchers. No call waits for the store.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use crate::leaders::may_be_proxied;
use crate::leased::leased;
use crate::session::{Session, Waiter, lifetime_ms};
use crate::shared::Shared;
use crate::traffic::Flow;
use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, TopicId};
use dohle_host::monotonic_clock;
use dohle_log::FetchedSlice;
use dohle_node::Node;
use dohle_node::clients::forwarding::ConnectionState;
use dohle_node::hooks::records::{
    Client, FetchHook, ForwardedBatch, ForwardedRequest, ProduceHook, ProducedBatch,
};
use dohle_partition_driver::partition::Partition;
use dohle_partition_driver::stub_resolver::StubResolver;
use dohle_protocol::messages::StrBytes;
use dohle_protocol::produce::{ProducePartitionResponse, ProduceRequest};
use dohle_protocol::record_batch::BatchHeader;
use dohle_zones_logic::forwarder::{Batch, Path};
use dohle_zones_logic::pointer;
use dohle_zones_logic::routing::View;
use dohle_zones_logic::uploader::Fallback;

/// The memory of a queued batch, in addition to its bytes.
const BATCH_OVERHEAD_BYTES: usize = 768;
const UNKNOWN_SEQUENCE: &str = "The partition has no earlier batch from this producer, and one may still be in transit. Retry in sequence order.";

impl Shared {
    /// Copies a batch out of its request frame, whose lease other topics' producers need. Returns false if there is no memory. The batch then takes the direct path.
    fn detach(&self, batch: &mut ForwardedBatch) -> bool {
        let Some(lease) = self.lease(batch.records.len() + BATCH_OVERHEAD_BYTES) else {
            if !std::mem::take(&mut batch.receivers).is_empty() {
                self.traffic
                    .on_fallback(Fallback::Memory, batch.records.len());
            }
            return false;
        };
        batch.records = leased(batch.records.to_vec(), lease);
        true
    }

    pub(crate) fn count(&self, node: &Node, flow: Flow<'_>, partition: &Partition, bytes: usize) {
        if self.has_rack {
            self.traffic
                .record(node, &self.options.load(), flow, (partition, bytes));
        }
    }

    /// The batch's receivers, or `None` if the handler appends the batch.
    fn route(
        &self,
        node: &Node,
        client: Client<'_>,
        partition: &Partition,
        (bytes, timeout_ms): (usize, u64),
    ) -> Option<Vec<NodeId>> {
        let (topic, index) = (partition.topic_id, partition.index);
        let is_ordering = Session::is_ordering(&client.activity.forwarding, (topic, index));
        if !is_ordering && !self.uses_bucket(topic) {
            return None;
        }
        let image = node.metadata();
        let state = image.topic_by_id(topic)?.partition(index)?;
        let proxy = self
            .proxy(&image, client, (topic, state))
            .filter(|_| may_be_proxied(node, client));
        let rack = |id: NodeId| image.broker(id).and_then(|broker| broker.rack.as_deref());
        let view = View {
            me: node.id,
            leader: state.leader,
            is_leading: partition.leader_epoch().is_ok(),
            isr: &state.isr,
            spans_zones: state.isr.iter().any(|id| rack(*id) != rack(state.leader)),
            uses_bucket: self.uses_bucket(topic),
            proxy,
            is_exempt: self.is_exempt(client),
            is_ordering,
        };
        let route = view.route(bytes, || {
            let mut uploads = self.transport.get().ok_or(Fallback::Store)?.uploads.lock();
            uploads
                .uploader
                .choose_path(monotonic_clock(), bytes, &state.isr, timeout_ms)
        });
        match route.fallback {
            Some((Fallback::Store, bytes)) => self.traffic.on_backoff(&state.isr, bytes),
            Some((reason, bytes)) => self.traffic.on_fallback(reason, bytes),
            None => {}
        }
        route.receivers
    }

    /// For a batch that the handler appends, if its request gets a response.
    fn on_awaited_append(&self, node: &Arc<Node>, connection: &ConnectionState, topic: TopicId) {
        if self.options.load().zone_bucket_mixed_producers_enable || self.uses_bucket(topic) {
            return;
        }
        let session = Session::of(connection);
        let bytes = session.forwarder.lock().on_direct_topic(monotonic_clock());
        if bytes > 0 {
            self.traffic.on_fallback(Fallback::Mixed, bytes);
            session.update(node, |_| ());
        }
    }

    /// Returns a retriable error if the batch may have overtaken its producer's first batch.
    fn admit(&self, partition: &Partition, records: &[u8]) -> Result<(), ErrorCode> {
        let key = (partition.topic_id, partition.index);
        if self.proxied_topics.load().contains(&key.0)
            && let Ok(batch) = BatchHeader::parse(records)
            && batch.has_producer_id()
            && partition.lacks_predecessor(&batch)
        {
            partition.leader_epoch()?;
            return self
                .unknown_producers
                .lock()
                .admit(monotonic_clock(), key, &batch);
        }
        Ok(())
    }
}

impl ProduceHook for Shared {
    fn intercept(
        &self,
        node: &Arc<Node>,
        client: Client<'_>,
        batch: ProducedBatch<'_>,
    ) -> Option<Vec<NodeId>> {
        let partition = batch.partition;
        self.count(node, Flow::FromProducer(client), partition, batch.bytes);
        let receivers = self.route(node, client, partition, (batch.bytes, batch.timeout_ms));
        if receivers.is_none() && batch.acks != 0 {
            self.on_awaited_append(node, &client.activity.forwarding, partition.topic_id);
        }
        receivers
    }

    fn forward(
        self: Arc<Self>,
        node: &Arc<Node>,
        connection: &ConnectionState,
        request: ForwardedRequest,
        mut batches: Vec<ForwardedBatch>,
    ) -> BoxFuture<'static, Vec<ProducePartitionResponse>> {
        let (session, now) = (Session::of(connection), monotonic_clock());
        let is_mixed = session.forwarder.lock().is_mixed(now);
        let mut holds_frame = false;
        for batch in &mut batches {
            if is_mixed && !std::mem::take(&mut batch.receivers).is_empty() {
                self.traffic
                    .on_fallback(Fallback::Mixed, batch.records.len());
            }
            // See `on_closed`.
            if request.is_closed.load(Ordering::Relaxed) {
                batch.receivers.clear();
            }
            holds_frame |= !self.detach(batch);
        }
        connection.must_drain.store(holds_frame, Ordering::Relaxed);
        let has_direct = batches.iter().any(|batch| batch.receivers.is_empty());
        let request = Arc::new(request);
        let (expires, mut waiting) = (Tick(now.0 + lifetime_ms(&request)), Vec::new());
        session.start_expiry(node);
        let image = node.metadata();
        // This lock keeps an object from settling before the forwarder has its batches.
        let mut uploads = self
            .transport
            .get()
            .map(|transport| transport.uploads.lock());
        for ForwardedBatch {
            partition,
            records,
            receivers,
        } in batches
        {
            let (key, mut path) = ((partition.topic_id, partition.index), Path::Direct);
            if let Some(uploads) = uploads.as_mut().filter(|_| !receivers.is_empty()) {
                let pointer = uploads
                    .uploader
                    .stage(now, key, receivers.clone(), records.clone());
                let state = image.partition(&partition.topic, partition.index);
                if state.is_some_and(|state| state.quorum_set().is_some()) {
                    uploads.uploader.settle_at_quorum(pointer.object);
                }
                let sessions = uploads.sessions.entry(pointer.object).or_default();
                sessions.insert(Arc::as_ptr(&session).addr(), Arc::clone(&session));
                path = Path::Staged(pointer, receivers);
            }
            let (sender, response) = oneshot::channel();
            waiting.push((partition.index, response));
            let request = Waiter {
                service: Arc::downgrade(&self),
                request: Arc::clone(&request),
                partition,
                sender,
                response: None,
            };
            session.forwarder.lock().push(Batch {
                partition: key,
                records,
                path,
                expires,
                request,
            });
        }
        drop(uploads);
        if let Some(transport) = self.transport.get() {
            transport.changed.notify_one();
        }
        // Otherwise nothing can be sent before an object settles, and the queue can be long.
        if has_direct {
            session.update(node, |_| ());
        }
        Box::pin(async move {
            let mut responses = Vec::with_capacity(waiting.len());
            for (index, response) in waiting {
                responses.push(response.await.unwrap_or_else(|_| {
                    ProducePartitionResponse::failed(index, ErrorCode::RequestTimedOut)
                }));
            }
            responses
        })
    }

    fn on_closed(&self, node: &Arc<Node>, connection: &ConnectionState) {
        connection.is_closed.store(true, Ordering::Relaxed);
        if connection.is_active() {
            // The client's next connection could overtake the remaining batches, which have `acks=0`.
            Session::of(connection).update(node, |forwarder| forwarder.expedite(|_| true));
        }
    }

    fn resolve(
        &self,
        connection: &ConnectionState,
        request: &mut ProduceRequest,
    ) -> Result<(), ErrorCode> {
        let payloads = request
            .topics
            .iter_mut()
            .flat_map(|topic| &mut topic.partitions)
            .filter_map(|partition| partition.records.as_mut());
        let session = Session::of(connection);
        session.resolver.lock().resolve(payloads, |pointer| {
            let batch = self.cache.lock().get(pointer);
            if batch.is_none() {
                self.traffic.on_unresolved_pointer();
            }
            batch
        })
    }

    fn rejection(&self, partition: &Partition, records: &[u8]) -> Option<ProducePartitionResponse> {
        let code = self.admit(partition, records).err()?;
        Some(ProducePartitionResponse {
            error_message: (code == ErrorCode::NotEnoughReplicas)
                .then(|| StrBytes::from_static_str(UNKNOWN_SEQUENCE)),
            ..ProducePartitionResponse::failed(partition.index, code)
        })
    }
}

impl FetchHook for Shared {
    fn on_replicated(&self, node: &Node, follower: NodeId, partition: &Partition, bytes: usize) {
        self.count(node, Flow::ToFollower(follower), partition, bytes);
    }

    fn on_consumed(
        &self,
        node: &Node,
        client: Client<'_>,
        rack: &str,
        partition: &Partition,
        bytes: usize,
    ) {
        self.count(node, Flow::ToConsumer(client, rack), partition, bytes);
    }

    fn replace_batches(
        &self,
        partition: &Partition,
        follower: NodeId,
        slice: &FetchedSlice,
    ) -> Option<Bytes> {
        let key = (partition.topic_id, partition.index);
        if !self.uses_bucket(key.0) {
            return None;
        }
        partition.serve_from_followers();
        if !self.cache.lock().has_pointers(key, follower) {
            return None;
        }
        let (mut records, mut read) = (vec![0; slice.len as usize], 0);
        while let Some(rest) = records.get_mut(read..).filter(|rest| !rest.is_empty()) {
            read += slice
                .file
                .read_cached_at(rest, slice.position + read as u64)
                .ok()
                .filter(|bytes| *bytes > 0)?;
        }
        Some(
            self.cache
                .lock()
                .replace_batches(key, follower, &records)
                .into(),
        )
    }
}

impl StubResolver for Shared {
    fn restore_batches(&self, records: Bytes) -> Bytes {
        if !pointer::has_stubs(&records) {
            return records;
        }
        let (pieces, is_complete) = self.cache.lock().restore_batches(&records);
        if !is_complete {
            self.traffic.on_unresolved_pointer();
        }
        pieces.concat().into()
    }
}
