//! Reads a topic for its table, like a `read_committed` consumer on the leader, but without quotas.
//!
//! The callers' threads have a low priority, and a producer would wait for one that is preempted while it holds a partition's lock. All work that takes
//! such a lock therefore runs on the main runtime.

mod batches;
mod window;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinError;
use tokio::time::{Instant, sleep, timeout};

use self::batches::LogBatches;
use crate::records::current_image;
use crate::schemas::Schemas;
use crate::task::spawn_on;
use crate::topic::TopicTable;
use dohle_base::disk::storage::read_exact_at;
use dohle_base::error::ErrorCode;
use dohle_base::types::{LeaderEpoch, Offset, PartitionId, TopicId};
use dohle_controller::MetadataImage;
use dohle_controller::table_offsets::TableOffsets;
use dohle_host::task::spawn_blocking;
use dohle_iceberg_logic::rows::{SchemaId, SchemaLookup};
use dohle_iceberg_logic::{LogEpochs, Position, Read, Result, Source, TableError};
use dohle_node::Node;
use dohle_partition_driver::fetch_waiter::FetchWaiter;
use dohle_partition_driver::partition::{Isolation, Partition, ReadRequest};

const READ_BYTES: usize = 1 << 20;
/// The download continues after this time, so the next job may find it complete.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between two attempts to read from the remote tier.
const MIN_PAUSE: Duration = Duration::from_millis(2);
const MAX_PAUSE: Duration = Duration::from_millis(500);
const METADATA_TIMEOUT: Duration = Duration::from_secs(5);

pub struct TopicSource {
    node: Arc<Node>,
    schemas: Arc<Schemas>,
    topic: TopicId,
    main_runtime: Handle,
    /// The schemas of all returned records were registered before this time.
    read_at: Mutex<Instant>,
}

fn interrupted(error: JoinError) -> TableError {
    TableError::unavailable(format!("reading the topic was interrupted: {error}"))
}

fn failed(partition: i32, cause: impl std::fmt::Display) -> TableError {
    TableError::unavailable(format!("cannot read partition {partition}: {cause}"))
}

impl TopicSource {
    pub fn new(
        node: Arc<Node>,
        schemas: Arc<Schemas>,
        topic: TopicId,
        main_runtime: Handle,
    ) -> Self {
        Self {
            node,
            schemas,
            topic,
            main_runtime,
            read_at: Mutex::new(Instant::now()),
        }
    }

    fn topic_name(&self) -> Result<Arc<str>> {
        let image = self.node.metadata();
        let name = image
            .topic_by_id(self.topic)
            .map(|topic| Arc::clone(&topic.name));
        name.ok_or_else(|| {
            TableError::unavailable(format!(
                "this broker has no topic with the id {}",
                self.topic
            ))
        })
    }
}

impl Source for TopicSource {
    fn end_offset(&self, partition: i32) -> BoxFuture<'_, Result<i64>> {
        Box::pin(async move {
            let (node, topic) = (Arc::clone(&self.node), self.topic);
            let task = spawn_on(&self.main_runtime, async move {
                node.partition_by_id(topic, PartitionId(partition))?
                    .table_view(Offset::ZERO, LeaderEpoch::UNKNOWN)
            });
            let view = task.await.map_err(interrupted)?;
            Ok(view.map_err(|code| failed(partition, code))?.readable.end.0)
        })
    }

    fn epochs(&self, partition: i32) -> BoxFuture<'_, Result<LogEpochs>> {
        Box::pin(async move {
            let (node, topic) = (Arc::clone(&self.node), self.topic);
            let task = spawn_on(&self.main_runtime, async move {
                node.partition_by_id(topic, PartitionId(partition))?
                    .table_epochs()
            });
            let epochs = task.await.map_err(interrupted)?;
            let (offsets, is_certain) = epochs.map_err(|code| failed(partition, code))?;
            Ok(LogEpochs {
                offsets,
                is_in_doubt: !is_certain,
            })
        })
    }

    fn read(&self, partition: i32, from: Position) -> BoxFuture<'_, Result<Read>> {
        Box::pin(async move {
            let task = spawn_on(
                &self.main_runtime,
                read(Arc::clone(&self.node), self.topic, partition, from),
            );
            let result = task.await.map_err(interrupted)?;
            *self.read_at.lock() = Instant::now();
            result
        })
    }

    fn schema(&self, id: SchemaId) -> BoxFuture<'_, Result<SchemaLookup>> {
        Box::pin(async move {
            let read_at = *self.read_at.lock();
            let lookup = Arc::clone(&self.schemas).lookup(self.topic_name()?, id, read_at);
            spawn_on(&self.main_runtime, lookup)
                .await
                .map_err(interrupted)?
        })
    }

    fn latest_schema(&self) -> BoxFuture<'_, Result<SchemaId>> {
        Box::pin(async move {
            let lookup = Arc::clone(&self.schemas).latest(self.topic_name()?);
            spawn_on(&self.main_runtime, lookup)
                .await
                .map_err(interrupted)?
        })
    }

    fn fallback_subjects(&self) -> BoxFuture<'_, Result<(bool, bool)>> {
        Box::pin(async move {
            let lookup = Arc::clone(&self.schemas).fallback_subjects(self.topic_name()?);
            spawn_on(&self.main_runtime, lookup)
                .await
                .map_err(interrupted)?
        })
    }

    fn subjects(&self) -> BoxFuture<'_, Result<(bool, bool)>> {
        Box::pin(async move {
            let lookup = Arc::clone(&self.schemas).subjects(self.topic_name()?);
            spawn_on(&self.main_runtime, lookup)
                .await
                .map_err(interrupted)?
        })
    }
}

/// The partition's leader epoch, if the position has a later one, as after a takeover of the table. A mirror has its source's epochs.
pub(crate) fn exceeded_epoch(
    image: &MetadataImage,
    topic: TopicId,
    index: i32,
    position: Position,
) -> Option<i32> {
    let state = image.topic_by_id(topic)?.partition(PartitionId(index))?;
    let epoch = state.leader_epoch.0;
    (!state.is_mirrored() && position.epoch > Some(epoch)).then_some(epoch)
}

fn published_offset(image: &MetadataImage, topic: TopicId, index: i32) -> i64 {
    TopicTable::of(image, topic).map_or(0, |table| {
        TableOffsets::published(image, topic, table.name)
            .offset(PartitionId(index))
            .0
    })
}

async fn read(node: Arc<Node>, topic: TopicId, index: i32, from: Position) -> Result<Read> {
    let partition = node
        .partition_by_id(topic, PartitionId(index))
        .map_err(|code| failed(index, code))?;
    if exceeded_epoch(&node.metadata(), topic, index, from).is_some() {
        let image = current_image(&node).await?;
        if let Some(leader_epoch) = exceeded_epoch(&image, topic, index, from) {
            return Ok(Read::ForeignEpoch {
                leader_epoch,
                published: published_offset(&image, topic, index),
            });
        }
    }
    let (deadline, mut is_metadata_current) = (Instant::now() + DOWNLOAD_TIMEOUT, false);
    while Instant::now() < deadline {
        let shared = Arc::clone(&partition);
        match spawn_blocking(move || try_read(&shared, from))
            .await
            .map_err(interrupted)??
        {
            // A partition's only replica has no lease, and may not know yet that the partition has moved.
            Some(Read::TruncatedTo(_)) if !is_metadata_current => {
                let image = node
                    .current_metadata_with(|_| false, METADATA_TIMEOUT)
                    .await;
                image.ok_or_else(|| failed(index, ErrorCode::NotLeaderOrFollower))?;
                is_metadata_current = true;
            }
            Some(read) => return Ok(read),
            None => {
                let waiter = Arc::new(FetchWaiter::new(1, Isolation::ReadCommitted));
                partition.watch_download(&waiter, Offset(from.offset));
                sleep(MIN_PAUSE).await;
                let _ = timeout(MAX_PAUSE, waiter.wait()).await;
            }
        }
    }
    Err(TableError::unavailable(format!(
        "cannot read partition {index}: offset {} was not downloaded from the remote tier in time",
        from.offset
    )))
}

/// Returns `None` while the records are being downloaded. Blocks on the disk.
fn try_read(partition: &Partition, from: Position) -> Result<Option<Read>> {
    let (index, offset) = (partition.index.0, Offset(from.offset));
    let epoch = from.epoch.map_or(LeaderEpoch::UNKNOWN, LeaderEpoch);
    let view = partition
        .table_view(offset, epoch)
        .map_err(|code| failed(index, code))?;
    if let Some(end) = view.truncated_to {
        return Ok(Some(Read::TruncatedTo(end.0)));
    } else if offset < view.readable.start {
        return Ok(Some(Read::StartsAt(view.readable.start.0)));
    } else if offset >= view.readable.end {
        return Ok(Some(Read::End));
    }
    let outcome = partition.read(ReadRequest {
        current_leader_epoch: view.leader_epoch,
        ..ReadRequest::new(offset, READ_BYTES, Isolation::ReadCommitted)
    });
    let outcome = outcome.map_err(|code| failed(index, code))?;
    let batches = match outcome.slice {
        Some(slice) => {
            let mut data = vec![0; slice.len as usize];
            read_exact_at(&*slice.file, &mut data, slice.position)
                .map_err(|error| failed(index, error))?;
            LogBatches::parse(
                index,
                from,
                data.into(),
                &outcome.aborted.unwrap_or_default(),
            )?
        }
        None if outcome.held_back => return Ok(None),
        None if !is_hole(partition, offset..outcome.last_stable_offset)? => {
            return Ok(Some(Read::End));
        }
        None => LogBatches::hole(index, from, outcome.last_stable_offset.0),
    };
    Ok(Some(Read::Batches(Box::new(batches))))
}

/// Whether compaction has removed all of these offsets. A read also returns nothing if the last stable offset is inside the next batch.
fn is_hole(partition: &Partition, offsets: Range<Offset>) -> Result<bool> {
    let next = partition.with_log(|log| {
        log.read(
            offsets.start.max(log.log_start_offset()),
            1,
            log.log_end_offset(),
            true,
        )
    });
    let next = next.map_err(|error| failed(partition.index.0, error))?;
    Ok(!offsets.is_empty() && next.is_none_or(|slice| slice.first_offset >= offsets.end))
}
