//! The path of all records that HTTP requests write. The caller authorizes the write.
//!
//! Single records wait in a queue while the queue's previous round is in flight, and then share a round. A request with several records is a round
//! of its own. Each round borrows an idle producer, so a partition remembers only a few producer ids.

mod idle_producers;
mod outcomes;

use std::collections::VecDeque;
use std::collections::hash_map::{Entry, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::admission::quota;
use crate::admission::viewer::Viewer;
use crate::state::ConsoleState;
use dohle_base::memory::{Lease, Purpose, budget};
use dohle_base::types::{NodeId, PartitionId};
use dohle_client::record_json::OwnedRecord;
use dohle_client::{ClientError, NewRecord, Placed, Producer, ProducerOptions, partition_of_key};
use dohle_controller::image::MetadataImage;
use dohle_controller::topic_image::TopicImage;
use dohle_net::http_audit;
use dohle_pages::response::PageError;
use dohle_security::Operation;
use idle_producers::{IdleProducers, Layout};

/// Limits both the wait for a round and the retries within it.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_WAITING_RECORDS: usize = 4096;
/// A shared round takes no further record once it has this size.
const ROUND_BYTES: usize = 512 << 10;
/// Records without a key go to the same partition for this long, so that they share batches.
const STICKY_MS: u128 = 17;

#[derive(Default)]
pub(crate) struct Writer {
    /// A queue exists exactly as long as the task that drains it.
    queues: Mutex<HashMap<QueueKey, VecDeque<Waiting>>>,
    producers: Mutex<IdleProducers>,
}

/// Partitions with the same leader and as many in-sync replicas are available at the same times, so one does not delay the others.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct QueueKey {
    layout: Layout,
    leader: NodeId,
    in_sync: usize,
}

struct Waiting {
    record: OwnedRecord,
    since: Instant,
    reply: oneshot::Sender<Result<Placed, PageError>>,
    /// The record can outlive its request.
    lease: Lease,
}

pub(crate) struct Failure {
    /// The index of the first record that is not known to be written.
    pub(crate) record: Option<usize>,
    pub(crate) error: PageError,
}

impl<E: Into<PageError>> From<E> for Failure {
    fn from(error: E) -> Self {
        let (record, error) = (None, error.into());
        Self { record, error }
    }
}

/// Returns when all in-sync replicas have the records. `placed` also lists those that were written before an error.
pub(crate) async fn write(
    viewer: &Viewer,
    topic: &str,
    mut records: Vec<OwnedRecord>,
    placed: &mut Vec<Placed>,
) -> Result<(), Failure> {
    http_audit::note_topic_access(Operation::Write, topic);
    let state = viewer.state();
    let image = state.node()?.metadata();
    let found = image.topic(topic);
    let found = found.ok_or_else(|| PageError::NotFound(format!("topic {topic}")))?;
    assign_partitions(&image, found, &mut records)?;
    let topic = Arc::clone(found);
    // A waiting request must not keep old metadata in memory.
    drop(image);
    quota::count_written(viewer, &topic.name, records.iter().map(payload_bytes).sum());
    match <[OwnedRecord; 1]>::try_from(records) {
        Ok([record]) => {
            let result = write_shared(state, topic, record).await;
            let record = Some(0);
            placed.push(result.map_err(|error| Failure { record, error })?);
            Ok(())
        }
        Err(records) => {
            let records = Vec::from_iter(&records);
            let failed = write_round(state, &topic, &records, placed).await.err();
            failed.map_or(Ok(()), |failed| {
                let offsets = outcomes::offsets(&partitions(&records), placed);
                let record = offsets.iter().position(Option::is_none);
                let error = failed.error;
                Err(Failure { record, error })
            })
        }
    }
}

/// Like `write`, and returns the partition and offset of each record that is known to be written.
pub(crate) async fn write_each(
    viewer: &Viewer,
    topic: &TopicImage,
    mut records: Vec<OwnedRecord>,
) -> (Vec<Option<(i32, i64)>>, Option<PageError>) {
    let (mut placed, mut partitions) = (Vec::new(), vec![0; records.len()]);
    let written = async {
        assign_partitions(&viewer.state().node()?.metadata(), topic, &mut records)?;
        partitions = self::partitions(&Vec::from_iter(&records));
        write(viewer, &topic.name, records, &mut placed).await
    };
    let error = written.await.err().map(|failure| failure.error);
    let offsets = outcomes::offsets(&partitions, &placed).into_iter();
    let positions = offsets
        .zip(partitions)
        .map(|(offset, partition)| Some((partition, offset?)));
    (positions.collect(), error)
}

/// Chooses partitions as a Java producer would. Doing it here allows a failed batch to be traced to its records.
fn assign_partitions(
    image: &MetadataImage,
    topic: &TopicImage,
    records: &mut [OwnedRecord],
) -> Result<(), Failure> {
    let count = i32::try_from(topic.partition_count().max(1)).unwrap_or(i32::MAX);
    let turn = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() / STICKY_MS;
    let first = i32::try_from(turn % u128::from(count.unsigned_abs())).unwrap_or(0);
    let state = |partition: i32| topic.partition(PartitionId(partition));
    let has_leader = |id: &i32| state(*id).is_some_and(|state| image.is_active(state.leader));
    let without_key = (first..count).chain(0..first).find(has_leader);
    for (index, record) in records.iter_mut().enumerate() {
        let by_key = || record.key.as_ref().map(|key| partition_of_key(key, count));
        let partition = record.partition.or_else(by_key).or(without_key);
        let partition = *record.partition.insert(partition.unwrap_or(first));
        if !(0..count).contains(&partition) {
            let name = &topic.name;
            let error = format!("{name} has no partition {partition} (partition count: {count})");
            let (record, error) = (Some(index), PageError::BadRequest(error));
            return Err(Failure { record, error });
        }
    }
    Ok(())
}

fn partitions(records: &[&OwnedRecord]) -> Vec<i32> {
    let partitions = records.iter().map(|record| record.partition.unwrap_or(0));
    partitions.collect()
}

pub(crate) fn payload_bytes(record: &OwnedRecord) -> usize {
    let length = |bytes: &Option<Vec<u8>>| bytes.as_ref().map_or(0, Vec::len);
    let headers = record.headers.iter();
    let headers = headers.map(|(name, value)| name.len() + length(value));
    length(&record.key) + length(&record.value) + headers.sum::<usize>()
}

/// Whether a record with this payload may exceed `max.message.bytes`, which includes the headers of the record and of its batch.
pub(crate) fn is_too_large(payload_bytes: usize, max_bytes: usize) -> bool {
    const MAX_OVERHEAD_BYTES: usize = 82;
    payload_bytes + MAX_OVERHEAD_BYTES > max_bytes
}

async fn write_shared(
    state: &ConsoleState,
    topic: Arc<TopicImage>,
    record: OwnedRecord,
) -> Result<Placed, PageError> {
    let node = state.node()?;
    let partition = topic.partition(PartitionId(record.partition.unwrap_or(0)));
    let key = QueueKey {
        layout: Layout::of(&topic),
        leader: partition.map_or(NodeId::NONE, |partition| partition.leader),
        in_sync: partition.map_or(0, |partition| partition.isr.len()),
    };
    let (reply, outcome) = oneshot::channel();
    let waiting = Waiting {
        lease: budget().charge(Purpose::Http, size_of::<Waiting>() + payload_bytes(&record)),
        record,
        since: Instant::now(),
        reply,
    };
    match state.writer.queues.lock().entry(key) {
        Entry::Occupied(queue) if queue.get().len() >= MAX_WAITING_RECORDS => {
            return Err(busy(&format!("{MAX_WAITING_RECORDS} records are waiting")));
        }
        Entry::Occupied(mut queue) => queue.get_mut().push_back(waiting),
        Entry::Vacant(queue) => {
            queue.insert(VecDeque::from([waiting]));
            let work = drain(state.clone(), topic, key);
            tokio::spawn(node.supervisor().until_done("HTTP writes", work));
        }
    }
    outcome.await.unwrap_or(Err(PageError::NotReady))
}

fn busy(cause: &str) -> PageError {
    PageError::Busy(format!("{cause}; the record was not written; retry later"))
}

impl Writer {
    /// Removes the queue if it has no record to write.
    fn next_round(&self, key: QueueKey) -> Option<Vec<Waiting>> {
        let mut queues = self.queues.lock();
        let (queue, mut round, mut bytes) = (queues.get_mut(&key)?, Vec::new(), 0);
        while bytes < ROUND_BYTES
            && let Some(waiting) = queue.pop_front()
        {
            if waiting.since.elapsed() >= DELIVERY_TIMEOUT {
                let error = busy("earlier writes to the partition are not being acknowledged");
                waiting.respond(Err(error));
            } else if !waiting.reply.is_closed() {
                bytes += waiting.lease.bytes();
                round.push(waiting);
            }
        }
        if round.is_empty() {
            queues.remove(&key);
            return None;
        }
        Some(round)
    }
}

impl Waiting {
    fn respond(self, outcome: Result<Placed, PageError>) {
        // The client may have disconnected.
        drop(self.reply.send(outcome));
    }
}

async fn drain(state: ConsoleState, topic: Arc<TopicImage>, key: QueueKey) {
    while let Some(round) = state.writer.next_round(key) {
        let mut rounds = vec![round];
        while let Some(round) = rounds.pop() {
            let again = serve_round(&state, &topic, round).await;
            rounds.extend(again.into_iter().filter(|round| !round.is_empty()));
        }
    }
}

/// Responds to the requests. If a record was rejected, returns the unwritten ones as two smaller rounds: the suspect alone, and all others.
async fn serve_round(
    state: &ConsoleState,
    topic: &TopicImage,
    mut round: Vec<Waiting>,
) -> [Vec<Waiting>; 2] {
    let records = Vec::from_iter(round.iter().map(|waiting| &waiting.record));
    let (partitions, mut placed) = (partitions(&records), Vec::new());
    let failed = write_round(state, topic, &records, &mut placed).await.err();
    let (offsets, mut again) = (outcomes::offsets(&partitions, &placed), [vec![], vec![]]);
    let (error, rejected) = failed.map_or((PageError::Internal, None), |failed| {
        (failed.error, failed.rejected)
    });
    if offsets == [None]
        && let Some(only) = round.pop()
    {
        only.respond(Err(error));
        return again;
    }
    let suspect = rejected.and_then(|at| outcomes::nth_unwritten(&partitions, &offsets, at));
    let cause = match error {
        // A rejection can quote another user's record.
        PageError::Cluster(error) if !error.rejects_record() => error.to_string(),
        _ => "the write was not acknowledged".to_owned(),
    };
    let [suspects, others] = &mut again;
    for (index, (waiting, offset)) in round.into_iter().zip(offsets).enumerate() {
        let partition = waiting.record.partition.unwrap_or(0);
        match (offset, suspect) {
            (Some(first_offset), _) => waiting.respond(Ok(Placed {
                partition,
                first_offset,
                count: 1,
            })),
            (None, Some(suspect)) if suspect == index => suspects.push(waiting),
            (None, Some(_)) => others.push(waiting),
            (None, None) => waiting.respond(Err(ClientError::Other(cause.clone()).into())),
        }
    }
    again
}

struct FailedRound {
    error: PageError,
    /// A partition, and an index among its unwritten records. It is set only if the unreported records are certainly not in the log.
    rejected: Option<(i32, usize)>,
}

impl<E: Into<PageError>> From<E> for FailedRound {
    fn from(error: E) -> Self {
        let (error, rejected) = (error.into(), None);
        Self { error, rejected }
    }
}

async fn write_round(
    state: &ConsoleState,
    topic: &TopicImage,
    records: &[&OwnedRecord],
    placed: &mut Vec<Placed>,
) -> Result<(), FailedRound> {
    let (client, layout) = (state.node_client()?, Layout::of(topic));
    let (idle, options) = (
        state.writer.producers.lock().take(layout),
        ProducerOptions::default(),
    );
    let producer = match idle {
        Some(idle) => Producer::resume(&client, &topic.name, options, idle),
        None => Producer::new(&client, &topic.name, options).await?,
    };
    let mut producer = producer.with_delivery_timeout(DELIVERY_TIMEOUT);
    for record in records {
        producer.add(&NewRecord {
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            headers: &record.headers(),
            timestamp: record.timestamp,
            partition: record.partition,
        })?;
    }
    let result = producer.flush(placed).await;
    let refused = producer.refused_partition();
    let refused = refused.map(|partition| (partition, producer.refused_record()));
    let idle = producer.into_idle();
    let rejected = refused.filter(|_| idle.is_some());
    if let Some(idle) = idle {
        state.writer.producers.lock().put(layout, idle);
    }
    result.map_err(|error| FailedRound {
        error: error.into(),
        rejected,
    })
}
