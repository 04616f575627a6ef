//! Commits records to their table before DeleteRecords or the deletion of their topic, and refuses the deletion while the table lacks them.
//!
//! The refusal ends with `iceberg.retention.wait.ms`, like the wait of retention. `omissions` reports the records that then do not arrive.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::Tables;
use crate::jobs::Leaders;
use crate::retention::waited_ms;
use crate::topic::{TopicTable, committer_of};
use dohle_base::cold::join_all;
use dohle_base::types::{PartitionId, TopicId};
use dohle_controller::table_offsets::TableOffsets;
use dohle_host::log_limit::LogLimit;
use dohle_node::Node;
use dohle_node::hooks::{DeletionHook, PlannedTrim, RefusedDeletion};
use dohle_node::peer_requests::{self, PeerHandler, PeerRequest, PeerResponse};

/// Half of the default request timeout of Kafka's clients.
const MAX_WAIT: Duration = Duration::from_secs(15);
/// Some clients delete topics with a timeout of 0.
const MIN_WAIT: Duration = Duration::from_secs(5);
/// A later pass adds the records that arrived during the previous one. No number of passes would catch up with a running producer.
const MAX_PASSES: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const POLLS_PER_REQUEST: usize = 20;
/// Limits the concurrent requests, because each needs a connection.
static TURNS: Semaphore = Semaphore::const_new(16);

/// Makes a committer start its next step now. The response is false if the table cannot continue without an operator.
#[derive(Serialize, Deserialize)]
pub(crate) struct CommitRequest {
    topic: String,
}

impl PeerRequest for CommitRequest {
    const NAME: &'static str = "iceberg.commit";
    type Response = bool;
}

pub(crate) struct FinalCommit(pub Tables);

impl PeerHandler for FinalCommit {
    type Request = CommitRequest;

    fn handle(
        self: Arc<Self>,
        _: Arc<Node>,
        request: CommitRequest,
    ) -> BoxFuture<'static, PeerResponse<bool>> {
        let can_commit = self.0.statuses.request_commit(&request.topic);
        Box::pin(std::future::ready(PeerResponse::from(can_commit)))
    }
}

impl DeletionHook for FinalCommit {
    fn before_deletion<'a>(
        &'a self,
        node: &'a Node,
        topics: &'a [TopicId],
        limit: Duration,
    ) -> BoxFuture<'a, Vec<RefusedDeletion>> {
        let (image, limit) = (node.metadata(), limit.clamp(MIN_WAIT, MAX_WAIT));
        let tables = topics.iter().filter_map(|id| TopicTable::of(&image, *id));
        let kept = tables.filter(|table| !table.options.delete_with_topic);
        let waits = join_all(kept.map(|table| async move {
            let is_drained = timeout(limit, self.drain(&table)).await == Ok(Some(()));
            let (id, topic) = (table.topic.id, &table.topic.name);
            let may_wait = waited_ms(&node.metadata(), id, &table.name) < table.options.retention_wait_ms;
            (!is_drained && may_wait).then(|| (id, format!(
                "Iceberg table {} lacks the last records of topic {topic}. Stop the topic's producers, see `dohle tables describe`, and retry. \
                 To delete the topic anyway, set its iceberg.retention.wait.ms to 0",
                table.name
            )))
        }));
        Box::pin(async move { waits.await.into_iter().flatten().collect() })
    }

    fn release_records<'a>(
        &'a self,
        node: &'a Node,
        trims: &'a [PlannedTrim],
        limit: Duration,
    ) -> BoxFuture<'a, Vec<(TopicId, PartitionId)>> {
        static LINES: LazyLock<LogLimit> = LazyLock::new(LogLimit::seldom);
        Box::pin(async move {
            let held = || {
                let mut held = Vec::new();
                for ((topic, index), offsets) in trims {
                    let partition = node.partitions.by_id(*topic, *index);
                    if partition.is_ok_and(|own| own.is_held_for_table(offsets.end)) {
                        held.push((*topic, *index));
                    }
                }
                held
            };
            let commit = async {
                for poll in 0_usize.. {
                    let mut topics = held();
                    if topics.is_empty() {
                        return;
                    }
                    topics.dedup_by_key(|key| key.0);
                    if poll.is_multiple_of(POLLS_PER_REQUEST) {
                        for (topic, _) in topics {
                            let _turn = TURNS.acquire().await;
                            self.request_commit(node, topic).await;
                        }
                    }
                    sleep(POLL_INTERVAL).await;
                }
            };
            if timeout(limit.min(MAX_WAIT), commit).await.is_ok() {
                return Vec::new();
            }
            let held = held();
            if let Some((topic_id, partition)) = held.first()
                && let Some(unlogged) = LINES.admit(Instant::now())
            {
                dohle_base::warn!(%topic_id, %partition, unlogged, "rejected DeleteRecords, because the topic's Iceberg table lacks the records; see `dohle tables describe`");
            }
            held
        })
    }
}

impl FinalCommit {
    /// `None` unless the table has all records.
    async fn drain(&self, table: &TopicTable) -> Option<()> {
        let leaders = Leaders {
            engine: self.0.engine.get().ok()?,
            topic: table.topic.id,
        };
        for _ in 0..MAX_PASSES {
            if self.catch_up(&leaders, table).await? {
                return Some(());
            }
        }
        None
    }

    /// Returns false if the table cannot continue without an operator.
    async fn request_commit(&self, node: &Node, topic: TopicId) -> bool {
        let image = node.metadata();
        let Some((committer, topic)) = committer_of(&image, topic).zip(image.topic_by_id(topic))
        else {
            return false;
        };
        if committer == node.id {
            return self.0.statuses.request_commit(&topic.name);
        }
        let request = CommitRequest {
            topic: topic.name.to_string(),
        };
        // After a failed request, a new committer or the next regular commit may still be in time.
        let response = peer_requests::send(node, committer, &request).await;
        response.ok().is_none_or(|response| response.value)
    }

    /// Waits until the table has the current records. Returns whether it had them already.
    async fn catch_up(&self, leaders: &Leaders, table: &TopicTable) -> Option<bool> {
        let (node, topic) = (&leaders.engine.node, &table.topic);
        let (mut ends, partitions) = (BTreeMap::new(), topic.partitions().count());
        let has_caught_up = |ends: &BTreeMap<i32, i64>| {
            let published = TableOffsets::published(&node.metadata(), topic.id, table.name.clone());
            ends.len() >= partitions
                && ends
                    .iter()
                    .all(|(index, end)| published.offset(PartitionId(*index)).0 >= *end)
        };
        let mut is_first_look = true;
        loop {
            let turn = TURNS.acquire().await;
            if ends.len() < partitions {
                ends.extend(leaders.reachable_end_offsets().await);
            }
            if has_caught_up(&ends) {
                return Some(is_first_look);
            }
            is_first_look = false;
            let can_commit = self.request_commit(node, topic.id).await;
            drop(turn);
            for _ in 0..POLLS_PER_REQUEST {
                sleep(POLL_INTERVAL).await;
                if has_caught_up(&ends) {
                    return Some(false);
                }
            }
            can_commit.then_some(())?;
        }
    }
}
