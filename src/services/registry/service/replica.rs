//! This broker's in-memory copy of the registry. It contains only committed records, and catches up with the leader on demand.
//!
//! The broker does not need to be a replica of `_schemas`. Concurrent requests share one catch-up round.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::time::{Instant, sleep, timeout_at};

use crate::peer::{self, Failure, RETRY_AFTER};
use crate::{Registry, TOPIC, blocking, unavailable};
use dohle_base::config::topic;
use dohle_base::types::TopicId;
use dohle_controller::records::ConfigResourceType;
use dohle_host::task::boxed;
use dohle_node::Node;
use dohle_protocol::record::Records;
use dohle_protocol::record_batch::{BatchError, Batches, ensure_crc};
use dohle_registry_logic::{Error, State};

pub(crate) const MAX_DECOMPRESSED_BYTES: usize = 64 << 20;
/// How long to wait for the leader if the caller can fall back to the last known state.
const SHORT_TIMEOUT: Duration = Duration::from_millis(500);
const METADATA_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Snapshot {
    /// `None` if the topic does not exist.
    pub topic_id: Option<TopicId>,
    pub state: State,
    pub synced_at: Option<Instant>,
}

#[derive(Default)]
pub(crate) struct Replica {
    snapshot: ArcSwap<Snapshot>,
    rounds_started: AtomicU64,
    is_refreshing: AtomicBool,
    /// The number of the last finished round, and its error.
    last_round: tokio::sync::Mutex<(u64, Option<Error>)>,
    /// Notified when the snapshot has new records.
    pub advanced: tokio::sync::Notify,
    /// When a caller last found the leader unavailable.
    pub failed_at: parking_lot::Mutex<Option<Instant>>,
}

impl Replica {
    pub fn snapshot(&self) -> Arc<Snapshot> {
        self.snapshot.load_full()
    }

    /// Waits for a catch-up round that started after the first `seen` rounds. Runs one if necessary.
    async fn round_after(&self, node: &Node, seen: u64) -> Result<(), Error> {
        let mut last = self.last_round.lock().await;
        if last.0 <= seen {
            let round = self.rounds_started.fetch_add(1, Ordering::SeqCst) + 1;
            *last = (round, self.catch_up(node).await.err());
        }
        last.1.clone().map_or(Ok(()), Err)
    }

    async fn catch_up(&self, node: &Node) -> Result<(), Error> {
        let (old, synced_at) = (self.snapshot(), Some(Instant::now()));
        let image = node
            .current_metadata_with(|image| image.topic(TOPIC).is_some(), METADATA_TIMEOUT)
            .await;
        let image = image.ok_or_else(|| unavailable("the cluster has no active controller"))?;
        let Some(topic_id) = image.topic_id(TOPIC) else {
            self.snapshot.store(Arc::new(Snapshot {
                synced_at,
                ..Snapshot::default()
            }));
            return Ok(());
        };
        let read = |offset: i64| peer::read(node, topic_id.to_string(), offset);
        let mut state = if old.topic_id == Some(topic_id) {
            old.state.clone()
        } else {
            State::default()
        };
        let (end, mut batches) = read(state.next_offset).await.map_err(Failure::into_error)?;
        // Compaction may have removed tombstones that this copy has not seen.
        let may_lack_tombstones = || {
            let config = topic::resolve(
                &node.config(),
                image.configs(ConfigResourceType::Topic, TOPIC),
            );
            let retention = Duration::from_millis(config.delete_retention_ms.unsigned_abs());
            old.synced_at.is_some_and(|at| at.elapsed() > retention / 2)
        };
        // The log is shorter only after an unclean election.
        if end < state.next_offset
            || (end > state.next_offset && state.next_offset > 0 && may_lack_tombstones())
        {
            state = State::default();
            batches = read(0).await.map_err(Failure::into_error)?.1;
        }
        let skipped_before = state.skipped_records();
        while state.next_offset < end {
            let before = state.next_offset;
            let chunk = std::mem::take(&mut batches);
            state = blocking(move || {
                replay(state, &chunk)
                    .map_err(|error| unavailable(format!("cannot read {TOPIC}: {error}")))
            })
            .await?;
            if state.next_offset == before {
                // Compaction has removed the remaining offsets.
                state.next_offset = end;
            } else if state.next_offset < end {
                batches = read(state.next_offset)
                    .await
                    .map_err(Failure::into_error)?
                    .1;
            }
        }
        if state.skipped_records() > skipped_before {
            let count = state.skipped_records() - skipped_before;
            dohle_base::warn!(
                topic = TOPIC,
                count,
                "skipped schema registry records that are unknown, unreadable or out of sequence"
            );
        }
        let has_advanced =
            (old.topic_id, old.state.next_offset) != (Some(topic_id), state.next_offset);
        self.snapshot.store(Arc::new(Snapshot {
            topic_id: Some(topic_id),
            state,
            synced_at,
        }));
        if has_advanced {
            self.advanced.notify_one();
        }
        Ok(())
    }
}

fn replay(mut state: State, bytes: &[u8]) -> Result<State, BatchError> {
    let start = state.next_offset;
    for batch in Batches::new(bytes) {
        let (header, batch) = match batch {
            Err(BatchError::Truncated { .. }) if state.next_offset > start => break,
            batch => batch?,
        };
        ensure_crc(batch)?;
        let from = state.next_offset;
        state.begin_batch(header.leader_epoch.0, header.next_offset().0);
        if header.is_control() {
            continue;
        }
        for record in &Records::new(batch, MAX_DECOMPRESSED_BYTES)? {
            let record = record?;
            if record.offset.0 >= from {
                state.replay(
                    record.offset.0,
                    record.key.unwrap_or_default(),
                    record.value,
                );
            }
        }
    }
    Ok(state)
}

impl Registry {
    /// A snapshot with every change that was acknowledged before this call. Retries for `timeout`.
    pub(crate) async fn current(
        self: &Arc<Self>,
        node: &Arc<Node>,
        timeout: Duration,
    ) -> Result<Arc<Snapshot>, Error> {
        let deadline = Instant::now() + timeout;
        let mut error = unavailable(format!(
            "{TOPIC} is still loading, or its leader does not respond"
        ));
        while Instant::now() < deadline {
            let seen = self.replica.rounds_started.load(Ordering::SeqCst);
            let (registry, node) = (Arc::clone(self), Arc::clone(node));
            // Use a separate task, so that a long load continues after this caller's deadline.
            let round = tokio::spawn(async move {
                let outcome = registry.replica.round_after(&node, seen).await;
                registry.charge_state();
                outcome
            });
            match timeout_at(deadline, round).await {
                Ok(Ok(Ok(()))) => return Ok(self.replica.snapshot()),
                Ok(Ok(Err(cause))) => error = cause,
                Ok(Err(_)) | Err(_) => break,
            }
            sleep(RETRY_AFTER).await;
        }
        *self.replica.failed_at.lock() = Some(Instant::now());
        Err(error)
    }

    /// Like `current`, but returns `None` quickly while the leader is unavailable.
    pub(crate) async fn current_if_reachable(
        self: &Arc<Self>,
        node: &Arc<Node>,
    ) -> Option<Arc<Snapshot>> {
        const PAUSE: Duration = Duration::from_secs(1);
        let (failed_at, synced_at) = (
            *self.replica.failed_at.lock(),
            self.replica.snapshot().synced_at,
        );
        if failed_at > synced_at && failed_at.is_some_and(|at| at.elapsed() < PAUSE) {
            return None;
        }
        self.current(node, SHORT_TIMEOUT).await.ok()
    }

    /// Catches up in the background. If that fails, `current_if_reachable` does not wait for the leader either.
    pub(crate) fn refresh_in_background(self: &Arc<Self>, node: &Arc<Node>) {
        if self.replica.is_refreshing.swap(true, Ordering::SeqCst) {
            return;
        }
        let (registry, node) = (Arc::clone(self), Arc::clone(node));
        tokio::spawn(boxed(async move {
            let _ = registry.current(&node, SHORT_TIMEOUT).await;
            registry
                .replica
                .is_refreshing
                .store(false, Ordering::SeqCst);
        }));
    }
}
