//! Executes a share fetch: acquires records for a member from its partitions, and waits if none are available.
//!
//! A waiting member is on two waiter lists per partition: the log's list, for new records, and the share partition's list, for released records.
//! Unlike a regular fetch, a share fetch inspects the data: it sends whole batches, and only those in which the member acquired records.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::ShareOptions;
use super::share_partition::LedShare;
use crate::ShareContext;
use dohle_base::disk::storage::{read_exact_at, read_exact_cached_at};
use dohle_base::error::ErrorCode;
use dohle_base::types::{LeaderEpoch, Offset, PartitionId, ProducerId};
use dohle_group::share::coordinator::ShareKey;
use dohle_group::share::partition::{AcquiredRecords, Limits, ReadBatch, Wanted};
use dohle_group::share::session::Place;
use dohle_log::{AbortedTxn, FetchedSlice, Reads};
use dohle_partition_driver::fetch_waiter::FetchWaiter;
use dohle_partition_driver::partition::{Isolation, NotRead, Partition, ReadOutcome, ReadRequest};
use dohle_protocol::record_batch::Batches;

/// The maximum number of bytes read from one partition at a time. A member fetches again before it has processed this much.
const PARTITION_BYTES: usize = 1 << 20;
/// The smallest read. Reading less saves nothing.
const MIN_BYTES: usize = 64 << 10;
/// The limit on consecutive reads that find no deliverable records.
const READS: usize = 16;

pub struct ShareFetch {
    pub group: Arc<str>,
    /// The partitions, in the order in which they are served.
    pub places: Vec<Place>,
    pub wanted: Wanted,
    pub max_wait: Duration,
    pub min_bytes: usize,
    pub max_bytes: usize,
}

/// Records that the member has acquired.
#[derive(Debug, Default)]
pub struct Fetched {
    pub records: Bytes,
    pub acquired: Vec<AcquiredRecords>,
}

/// One partition of a share fetch.
struct Target {
    place: Place,
    share: Result<Arc<LedShare>, ErrorCode>,
}

/// The result of trying to acquire records.
enum AcquireOutcome {
    Records(Fetched),
    /// No records are available. Holds the result of the read, if there was one.
    Nothing(Option<ReadOutcome>),
}

pub async fn share_fetch(
    context: &Arc<ShareContext>,
    fetch: ShareFetch,
) -> Vec<(Place, Result<Fetched, ErrorCode>)> {
    let ShareOptions { config, limits } = context.share_options(&fetch.group);
    let isolation = match config.share_isolation_level.as_str() {
        "read_committed" => Isolation::ReadCommitted,
        _ => Isolation::ReadUncommitted,
    };
    let targets: Vec<Target> = fetch
        .places
        .iter()
        .map(|place| target(context, &fetch, *place))
        // No error tells a client to wait, so a partition without memory only returns no records.
        .filter(|target| !matches!(target.share, Err(ErrorCode::CoordinatorNotAvailable)))
        .collect();
    let deadline = Instant::now() + fetch.max_wait;
    let waiting = Waiting::new(&targets, isolation);
    loop {
        let is_last = Instant::now() >= deadline;
        let reader = Reader {
            context,
            fetch: &fetch,
            isolation,
            limits,
            waiter: &waiting.waiter,
        };
        if is_last || fetch.min_bytes <= 1 || reader.readable_bytes(&targets) >= fetch.min_bytes {
            let answers = reader.take_all(&targets).await;
            let has_news = answers.iter().any(|(_, answer)| match answer {
                Ok(fetched) => !fetched.acquired.is_empty(),
                Err(_) => true,
            });
            if has_news || is_last {
                return answers;
            }
        }
        tokio::select! {
            () = waiting.waiter.wait() => {}
            () = tokio::time::sleep_until(deadline) => {}
            () = context.cluster.waits_given_up() => return Vec::new(),
        }
    }
}

fn target(context: &Arc<ShareContext>, fetch: &ShareFetch, place: Place) -> Target {
    let (topic, index) = place;
    let partition = context.replicas.partition_by_id(topic, PartitionId(index));
    let key = ShareKey::new(&fetch.group, topic, index);
    let share = partition.and_then(|partition| context.shares.lead(context, &key, &partition));
    Target { place, share }
}

struct Reader<'a> {
    context: &'a Arc<ShareContext>,
    fetch: &'a ShareFetch,
    isolation: Isolation,
    limits: Limits,
    waiter: &'a Arc<FetchWaiter>,
}

impl Reader<'_> {
    async fn take_all(&self, targets: &[Target]) -> Vec<(Place, Result<Fetched, ErrorCode>)> {
        let mut answers = Vec::with_capacity(targets.len());
        let mut request = self.fetch.wanted.clone();
        let mut left = self.fetch.max_bytes;
        let shares = targets
            .iter()
            .filter_map(|target| target.share.as_ref().ok());
        let led = shares.map(|share| (&*share.partition.topic, share.partition.index));
        let led: Vec<(&str, PartitionId)> = led.collect();
        let certain = self.context.replicas.led_for_certain(&led).await;
        for Target { place, share } in targets {
            // Check that this broker is certainly still the leader. Otherwise another leader may already have delivered these records and received
            // their acknowledgements.
            let share = share.as_ref().map_err(|code| *code).and_then(|share| {
                let partition = &share.partition;
                let epoch = certain.epoch_of(&partition.topic, partition.index);
                partition
                    .leader_offsets(LeaderEpoch::UNKNOWN, epoch)
                    .map(|_| share)
            });
            let taken = match share {
                Err(code) => Err(code),
                Ok(_) if request.records <= 0 || left == 0 => Ok(Fetched::default()),
                Ok(share) if share.partition.watch_if_detached(self.waiter) => {
                    Ok(Fetched::default())
                }
                Ok(share) => self.take(share, &request, left).await,
            };
            if let Ok(fetched) = &taken {
                let count = fetched
                    .acquired
                    .iter()
                    .map(|range| range.last - range.first + 1);
                request.records -= count.sum::<i64>();
                left = left.saturating_sub(fetched.records.len());
            }
            answers.push((*place, taken));
        }
        answers
    }

    async fn take(
        &self,
        share: &LedShare,
        request: &Wanted,
        left: usize,
    ) -> Result<Fetched, ErrorCode> {
        let mut record_bytes = share.turn.lock().await;
        for _ in 0..READS {
            let taken = self.try_acquire(share, request, left, &mut record_bytes);
            let taken = taken.await?;
            // Wake the share partition's task, which must schedule the expiry of the new locks and store the offsets that were skipped.
            if !matches!(taken, Some(AcquireOutcome::Nothing(_))) {
                share.look_again();
            }
            match taken {
                Some(AcquireOutcome::Records(fetched)) => return Ok(fetched),
                Some(AcquireOutcome::Nothing(outcome)) => {
                    if let Some(outcome) = outcome {
                        share.partition.unwatch(self.waiter);
                        share.partition.watch(self.waiter, &outcome);
                    }
                    return Ok(Fetched::default());
                }
                None => {}
            }
        }
        self.waiter.wake();
        Ok(Fetched::default())
    }

    /// Returns `None` if the state has changed and the caller should retry.
    async fn try_acquire(
        &self,
        share: &LedShare,
        request: &Wanted,
        left: usize,
        record_bytes: &mut Option<usize>,
    ) -> Result<Option<AcquireOutcome>, ErrorCode> {
        let limits = &share.affordable(&self.limits, request.records);
        let span = share.with(|machine| {
            let (can, end) = (
                machine.can_acquire(limits),
                machine.start() + machine.in_flight(),
            );
            can.then(|| (machine.next_fetch_offset(), end))
        });
        let Some((from, end)) = span?.flatten() else {
            return Ok(Some(AcquireOutcome::Nothing(None)));
        };
        // Read the whole range, because the records to redeliver are interleaved with records that other members hold.
        let max_bytes = left.min(estimate_read_bytes(
            end - from + request.records,
            *record_bytes,
        ));
        let outcome = match self.read(&share.partition, from, max_bytes).await {
            Ok(outcome) => outcome,
            Err(ErrorCode::OffsetOutOfRange) => return self.find_log(share, from).await,
            Err(code) => return Err(code),
        };
        if outcome.held_back {
            share.partition.watch_download(self.waiter, Offset(from));
            return Ok(Some(AcquireOutcome::Nothing(None)));
        }
        let Some(slice) = &outcome.slice else {
            return Ok(Some(AcquireOutcome::Nothing(Some(outcome))));
        };
        let bytes = bytes_of(slice).await?;
        let batches = batches_of(&bytes, outcome.aborted.as_deref().unwrap_or_default());
        if let (Some((first, _)), Some((last, range))) = (batches.first(), batches.last()) {
            let records = usize::try_from(last.last - first.first + 1).unwrap_or(1);
            *record_bytes = Some(range.end.div_ceil(records.max(1)));
        }
        let now = self.context.shares.now();
        let read: Vec<ReadBatch> = batches.iter().map(|(batch, _)| *batch).collect();
        let acquired = share.acquire((from, &read), request, limits, now)?;
        let (Some(first), Some(last)) = (acquired.first(), acquired.last()) else {
            return Ok(None);
        };
        let mut sent = batches
            .iter()
            .filter(|(batch, _)| batch.last >= first.first && batch.first <= last.last);
        let begin = sent.next().map_or(0..0, |(_, range)| range.clone());
        let end = sent.next_back().map_or(begin.end, |(_, range)| range.end);
        Ok(Some(AcquireOutcome::Records(Fetched {
            records: bytes.slice(begin.start..end),
            acquired,
        })))
    }

    /// Handles a next fetch offset that is outside the log.
    async fn find_log(
        &self,
        share: &LedShare,
        from: i64,
    ) -> Result<Option<AcquireOutcome>, ErrorCode> {
        let log = share
            .partition
            .with_leader_log(LeaderEpoch::UNKNOWN, |view| view.log.log_end_offset());
        let (start, end) = (share.partition.offsets().log_start, log?);
        if from < start.0 {
            share.with(|machine| machine.log_begins(start.0))?;
        } else if from > end.0 {
            share.log_ends(self.context, end).await?;
        }
        Ok(None)
    }

    async fn read(
        &self,
        partition: &Partition,
        from: i64,
        max_bytes: usize,
    ) -> Result<ReadOutcome, ErrorCode> {
        let request = self.request(from, max_bytes);
        let mut reads = Reads::Cached;
        for _ in 0..READS {
            match partition.read_as(reads, request) {
                Ok(outcome) => return Ok(outcome),
                Err(NotRead::Refused(code)) => return Err(code),
                Err(NotRead::NotCached(missing)) => {
                    reads = missing.next_reads(reads);
                    self.context.cold_reads.read_in(missing).await;
                }
            }
        }
        partition.read(request)
    }

    fn request(&self, from: i64, max_bytes: usize) -> ReadRequest {
        ReadRequest::new(Offset(from), max_bytes, self.isolation)
    }

    /// The bytes available for delivery, as far as is known without disk I/O.
    fn readable_bytes(&self, targets: &[Target]) -> usize {
        let shares = targets
            .iter()
            .filter_map(|target| target.share.as_ref().ok());
        let shares = shares.filter(|share| !share.partition.watch_if_detached(self.waiter));
        let sizes = shares.map(|share| {
            let limits = share.affordable(&self.limits, self.fetch.wanted.records);
            let from = share.with(|machine| {
                let can = machine.can_acquire(&limits);
                can.then(|| machine.next_fetch_offset())
            });
            let Ok(Some(Some(from))) = from else {
                return 0;
            };
            let request = self.request(from, PARTITION_BYTES);
            match share.partition.read_as(Reads::Cached, request) {
                Ok(outcome) if outcome.held_back => self.fetch.min_bytes,
                Ok(outcome) => {
                    share.partition.unwatch(self.waiter);
                    share.partition.watch(self.waiter, &outcome);
                    outcome.slice.map_or(0, |slice| slice.len as usize)
                }
                // An offset that needs a disk lookup is old, so plenty of data follows it.
                Err(_) => self.fetch.min_bytes,
            }
        });
        sizes.sum()
    }
}

/// Estimates the bytes needed for `records` records. Any excess has to be read again for the next member.
fn estimate_read_bytes(records: i64, record_bytes: Option<usize>) -> usize {
    let records = usize::try_from(records).unwrap_or(0);
    let likely = record_bytes.map_or(usize::MAX, |bytes| bytes.saturating_mul(records));
    likely.saturating_mul(2).clamp(MIN_BYTES, PARTITION_BYTES)
}

/// Reads cached data directly, and other data on a blocking thread.
pub(super) async fn bytes_of(slice: &FetchedSlice) -> Result<Bytes, ErrorCode> {
    let mut bytes = vec![0; slice.len as usize];
    if read_exact_cached_at(&*slice.file, &mut bytes, slice.position).is_ok() {
        return Ok(bytes.into());
    }
    let (file, position) = (Arc::clone(&slice.file), slice.position);
    let read = tokio::task::spawn_blocking(move || {
        let read = read_exact_at(&*file, &mut bytes, position);
        read.map(|()| Bytes::from(bytes))
    });
    match read.await {
        Ok(Ok(bytes)) => Ok(bytes),
        Ok(Err(error)) => {
            dohle_base::error!(%error, "failed to read the log for a share fetch");
            Err(ErrorCode::KafkaStorageError)
        }
        Err(_) => Err(ErrorCode::UnknownServerError),
    }
}

/// Returns each batch with its byte range. Batches of aborted transactions are marked.
fn batches_of(bytes: &Bytes, aborted: &[AbortedTxn]) -> Vec<(ReadBatch, std::ops::Range<usize>)> {
    let mut begins: Vec<(Offset, ProducerId)> = aborted
        .iter()
        .map(|txn| (txn.first_offset, txn.producer_id))
        .collect();
    begins.sort_unstable();
    let mut begins = begins.into_iter().peekable();
    let mut open: Vec<ProducerId> = Vec::new();
    let mut at = 0;
    let mut batches = Vec::new();
    // An incomplete last batch is left for the next read.
    for (header, batch) in Batches::new(bytes).map_while(Result::ok) {
        while let Some((_, producer)) = begins.next_if(|(first, _)| *first <= header.last_offset())
        {
            open.push(producer);
        }
        let is_data = header.is_transactional() && !header.is_control();
        let is_aborted = is_data && open.contains(&header.producer_id);
        if header.is_control() {
            // The producer's next batch belongs to a new transaction.
            open.retain(|producer| *producer != header.producer_id);
        }
        let read = ReadBatch {
            first: header.base_offset.0,
            last: header.last_offset().0,
            is_aborted,
        };
        batches.push((read, at..at + batch.len()));
        at += batch.len();
    }
    batches
}

/// A member's entry in the waiter lists of its partitions. Removed on drop, however the wait ends.
struct Waiting<'a> {
    targets: &'a [Target],
    waiter: Arc<FetchWaiter>,
}

impl<'a> Waiting<'a> {
    fn new(targets: &'a [Target], isolation: Isolation) -> Self {
        let waiter = Arc::new(FetchWaiter::new(1, isolation));
        for share in targets
            .iter()
            .filter_map(|target| target.share.as_ref().ok())
        {
            share.watch(&waiter);
        }
        Self { targets, waiter }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        for share in self
            .targets
            .iter()
            .filter_map(|target| target.share.as_ref().ok())
        {
            share.unwatch(&self.waiter);
            share.partition.unwatch(&self.waiter);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_more_is_read_than_a_member_is_likely_to_take() {
        let table = [
            (500, None, PARTITION_BYTES),
            (1, Some(100), MIN_BYTES),
            (500, Some(100), 100_000),
            (500, Some(10_000), PARTITION_BYTES),
            (i64::MAX, Some(usize::MAX), PARTITION_BYTES),
        ];
        for (records, record_bytes, expected) in table {
            assert_eq!(estimate_read_bytes(records, record_bytes), expected);
        }
    }
}
