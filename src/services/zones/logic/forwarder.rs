//! Forwards the batches of one client connection to their leaders, as pointers or in full. This broker can be one of those leaders.
//!
//! A *round* is a sequence of pipelined requests to one leader. Each leader has at most one round in flight.
//!
//! Invariants:
//!
//! * A partition's batches reach its leader in the order of their arrival, whichever path each one takes.
//! * A batch is sent again only if the leader has reported that it did not append the batch. The forwarder therefore creates no duplicate.
//! * After a retriable error, the partition's later batches fail too, so that they cannot overtake the retry.
//! * A batch is not sent after its producer has stopped waiting, because the batch could then join the producer's next transaction.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use crate::PartitionKey;
use crate::pointer::{ObjectId, Pointer};
use dohle_base::error::ErrorCode;
use dohle_base::small_map::SmallMap;
use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, ProducerEpoch, ProducerId};
use dohle_protocol::record_batch::{BatchHeader, increment_sequence};

/// The leader's error for a request with a pointer that it cannot resolve, and for all later requests on that connection. Clients never receive it.
pub const UNRESOLVED: ErrorCode = ErrorCode::PositionOutOfRange;
/// How long after a failed batch's expiry its successor can still arrive.
const SUCCESSOR_MS: u64 = 30_000;
/// How long a connection avoids the store after a batch for a direct topic. This saves uploads that the next such batch would make useless.
const MIXED_MS: u64 = 1_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Path {
    Direct,
    /// The batch's object has not settled yet. The batch is addressed to these brokers.
    Staged(Pointer, Vec<NodeId>),
    /// These brokers can resolve the pointer.
    Delivered(Pointer, Vec<NodeId>),
}

/// `T` identifies the client's request.
#[derive(Debug)]
pub struct Batch<T> {
    pub partition: PartitionKey,
    pub records: Bytes,
    pub path: Path,
    pub expires: Tick,
    pub request: T,
}

impl<T> Batch<T> {
    /// The bytes to send to `leader`.
    pub fn payload(&self, leader: NodeId) -> Bytes {
        match &self.path {
            Path::Delivered(pointer, holders) if holders.contains(&leader) => pointer.encode(),
            _ => self.records.clone(),
        }
    }

    fn doomed_successor(&self, error: ErrorCode) -> Option<(Sequence, ErrorCode, Tick)> {
        let [_, next] = self.sequences()?;
        Some((next, error, Tick(self.expires.0 + SUCCESSOR_MS)))
    }

    /// The sequence of this batch and that of its successor, if the producer is idempotent.
    fn sequences(&self) -> Option<[Sequence; 2]> {
        let header = BatchHeader::parse(&self.records)
            .ok()
            .filter(BatchHeader::has_producer_id)?;
        let sequences = [
            header.base_sequence,
            increment_sequence(header.last_sequence(), 1),
        ];
        Some(sequences.map(|sequence| (header.producer_id, header.producer_epoch, sequence)))
    }
}

pub(crate) type Sequence = (ProducerId, ProducerEpoch, i32);

#[derive(Debug)]
pub enum Action<T> {
    /// Send these batches in order. Then return them with `on_response`.
    Send(NodeId, Vec<Batch<T>>),
    Respond(T, ErrorCode),
}

/// A partition with unfinished batches, or whose last batch has failed.
#[derive(Debug, Default)]
struct Progress {
    queued: usize,
    is_in_flight: bool,
    /// The successor of the last failed batch, which may still be on its way from the producer until the given time.
    doomed: Option<(Sequence, ErrorCode, Tick)>,
}

#[derive(Debug)]
pub struct Forwarder<T> {
    /// Each batch has the error with which it must fail, if there is one.
    queue: VecDeque<(Batch<T>, Option<ErrorCode>)>,
    partitions: BTreeMap<PartitionKey, Progress>,
    busy_leaders: BTreeSet<NodeId>,
    mixed_until: Tick,
    actions: Vec<Action<T>>,
}

impl<T> Default for Forwarder<T> {
    fn default() -> Self {
        Self {
            queue: VecDeque::new(),
            partitions: BTreeMap::new(),
            busy_leaders: BTreeSet::new(),
            mixed_until: Tick(0),
            actions: Vec::new(),
        }
    }
}

impl<T> Forwarder<T> {
    /// Whether the partition's next batch must pass through this forwarder, even if this broker could append it at once.
    pub fn is_ordering(&self, partition: PartitionKey) -> bool {
        self.partitions.contains_key(&partition)
    }

    /// The batches that wait for the store.
    pub fn staged(&self) -> impl Iterator<Item = &Batch<T>> {
        self.queue
            .iter()
            .map(|(batch, _)| batch)
            .filter(|batch| matches!(batch.path, Path::Staged(..)))
    }

    pub fn push(&mut self, batch: Batch<T>) {
        let progress = self.partitions.entry(batch.partition).or_default();
        if let Some((successor, error, _)) = progress.doomed.take()
            && let Some([first, _]) = batch.sequences()
            && first == successor
        {
            progress.doomed = batch.doomed_successor(error);
            return self.actions.push(Action::Respond(batch.request, error));
        }
        progress.queued += 1;
        self.queue.push_back((batch, None));
    }

    pub fn on_settled(&mut self, object: ObjectId, holders: &[NodeId]) {
        for (batch, _) in &mut self.queue {
            if let Path::Staged(pointer, replicas) = &mut batch.path
                && pointer.object == object
            {
                replicas.retain(|node| holders.contains(node));
                batch.path = Path::Delivered(*pointer, std::mem::take(replicas));
            }
        }
    }

    /// Stops waiting for the store. Call this when clients may move to another broker, where their next batches would overtake these.
    pub fn expedite(&mut self, is_affected: impl Fn(PartitionKey) -> bool) {
        for (batch, _) in &mut self.queue {
            if matches!(batch.path, Path::Staged(..)) && is_affected(batch.partition) {
                batch.path = Path::Direct;
            }
        }
    }

    /// Stops waiting for the store, because the response for a direct topic is queued behind these batches. Returns the bytes that were waiting.
    pub fn on_direct_topic(&mut self, now: Tick) -> usize {
        self.mixed_until = Tick(now.0 + MIXED_MS);
        let bytes = self.staged().map(|batch| batch.records.len()).sum();
        self.expedite(|_| true);
        bytes
    }

    /// Whether new batches must avoid the store, after `on_direct_topic`.
    pub fn is_mixed(&self, now: Tick) -> bool {
        now < self.mixed_until
    }

    /// Ends a round. After `UNRESOLVED` or a connection failure, the next round needs a new connection.
    pub fn on_response(&mut self, leader: NodeId, round: Vec<(Batch<T>, ErrorCode)>) {
        self.busy_leaders.remove(&leader);
        let (mut unresolved, mut failed) = (VecDeque::new(), BTreeMap::new());
        for (batch, error) in round {
            let progress = self.partitions.entry(batch.partition).or_default();
            progress.is_in_flight = false;
            if error == UNRESOLVED {
                progress.queued += 1;
                unresolved.push_back((
                    Batch {
                        path: Path::Direct,
                        ..batch
                    },
                    None,
                ));
                continue;
            }
            // Clients also resend a batch after UNKNOWN_PRODUCER_ID.
            if error.is_retriable() || error == ErrorCode::UnknownProducerId {
                failed.insert(batch.partition, error);
                progress.doomed = batch.doomed_successor(error);
            }
            self.actions.push(Action::Respond(batch.request, error));
        }
        unresolved.append(&mut self.queue);
        self.queue = unresolved;
        for (batch, error) in &mut self.queue {
            *error = error.or(failed.get(&batch.partition).copied());
        }
    }

    /// Call after every input, and periodically. `is_abandoned` reports whether a producer has closed its connection while it waited for the response.
    pub fn poll(
        &mut self,
        now: Tick,
        leader_of: impl Fn(PartitionKey) -> Option<NodeId>,
        is_abandoned: impl Fn(&T) -> bool,
    ) -> Vec<Action<T>> {
        let (mut blocked, mut failed) = (BTreeSet::new(), BTreeMap::new());
        let mut rounds = SmallMap::<NodeId, Vec<Batch<T>>>::new();
        for (batch, error) in std::mem::take(&mut self.queue) {
            let partition = batch.partition;
            let progress = self.partitions.entry(partition).or_default();
            let leader = match error.or(failed.get(&partition).copied()) {
                Some(error) => Err(error),
                None if batch.expires <= now || is_abandoned(&batch.request) => {
                    Err(ErrorCode::RequestTimedOut)
                }
                None => leader_of(partition).ok_or(ErrorCode::NotLeaderOrFollower),
            };
            let must_wait = |leader| {
                matches!(batch.path, Path::Staged(..)) || self.busy_leaders.contains(&leader)
            };
            if progress.is_in_flight || blocked.contains(&partition) || leader.is_ok_and(must_wait)
            {
                blocked.insert(partition);
                self.queue.push_back((batch, error));
                continue;
            }
            progress.queued -= 1;
            match leader {
                Ok(leader) => rounds.entry(leader).or_default().push(batch),
                Err(error) => {
                    // An abandoned batch has no retry that later batches with `acks=0` could overtake.
                    if !is_abandoned(&batch.request) {
                        failed.insert(partition, error);
                    }
                    progress.doomed = batch.doomed_successor(error);
                    self.actions.push(Action::Respond(batch.request, error));
                }
            }
        }
        for (leader, round) in rounds {
            self.busy_leaders.insert(leader);
            for batch in &round {
                self.partitions
                    .entry(batch.partition)
                    .or_default()
                    .is_in_flight = true;
            }
            self.actions.push(Action::Send(leader, round));
        }
        self.partitions.retain(|_, progress| {
            progress.doomed.take_if(|(_, _, until)| *until <= now);
            progress.queued > 0 || progress.is_in_flight || progress.doomed.is_some()
        });
        std::mem::take(&mut self.actions)
    }
}
