//! The interface through which partitions read their remote tiers. The tiered storage service implements it.

use std::fmt::Debug;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::fetch_waiter::FetchWaiter;
use super::partition_read::ReadRequest;
use dohle_base::error::ErrorCode;
use dohle_base::types::{Offset, TimestampMs};
use dohle_log::{AbortedTxn, FetchedSlice, TimestampOffset};
use dohle_tiered_logic::{TierHead, TierKey};

/// The tagged field of a ListOffsets partition in which a leader sends its producer state to a follower that starts after the log start offset.
pub const PRODUCERS_TAG: i32 = 25_712;
/// The rest of that state, which Kafka's snapshot format omits.
pub const EARLIER_BATCHES_TAG: i32 = 25_790;

/// The part of a tier that a replica does not have locally.
#[derive(Debug, Clone)]
pub struct RemoteRange {
    pub key: TierKey,
    pub head: Arc<TierHead>,
    pub offsets: Range<Offset>,
}

#[derive(Debug)]
pub enum RemoteRead {
    /// The transactions are listed only for `read_committed`.
    Ready(FetchedSlice, Vec<AbortedTxn>),
    /// The next batch is larger than the request allows.
    TooLarge,
    /// A download is in progress.
    Loading,
    /// The range has no record at or after the offset.
    Exhausted,
    Failed(ErrorCode),
}

pub trait RemoteLog: Debug + Send + Sync {
    /// Returns cached data, or starts to download it. Never blocks.
    fn read(&self, range: &RemoteRange, request: &ReadRequest) -> RemoteRead;

    /// Wakes `waiter` when the download for `offset` has ended, or immediately if there is none.
    fn watch(&self, key: TierKey, offset: Offset, waiter: &Arc<FetchWaiter>);

    /// How long a fetch waits for a download, even if the fetch's own maximum wait is shorter.
    fn max_wait(&self) -> Duration;

    /// Deletes cached data from the disks that are running out of space. It blocks on the disks.
    fn release_space(&self) {}

    /// Downloads the batches around `offset` from the backup in the directory `cluster`. Returns no batches if the backup has no intact copy of them.
    fn read_backup(
        &self,
        _cluster: String,
        _key: TierKey,
        _offset: Offset,
    ) -> BoxFuture<'static, Result<Bytes, ErrorCode>> {
        Box::pin(std::future::ready(Ok(Bytes::new())))
    }

    /// Finds the first record whose timestamp is at least `timestamp`.
    fn search(
        &self,
        range: RemoteRange,
        timestamp: TimestampMs,
    ) -> BoxFuture<'static, Result<Option<TimestampOffset>, ErrorCode>>;
}

/// Empty until the service has started, and on a broker without an object store.
pub type RemoteLogSlot = Arc<OnceLock<Arc<dyn RemoteLog>>>;
