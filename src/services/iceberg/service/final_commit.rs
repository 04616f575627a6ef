//! Commits a topic's last records to its table before the topic is deleted. `omissions` reports those that still do not arrive.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::Tables;
use crate::jobs::Leaders;
use crate::topic::{TopicTable, committer_of};
use dohle_base::cold::join_all;
use dohle_base::types::{PartitionId, TopicId};
use dohle_controller::table_offsets::TableOffsets;
use dohle_node::Node;
use dohle_node::hooks::DeletionHook;
use dohle_node::peer_requests::{self, PeerHandler, PeerRequest, PeerResponse};

/// Half of the default request timeout of Kafka's clients.
const MAX_WAIT: Duration = Duration::from_secs(15);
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
    ) -> BoxFuture<'a, ()> {
        let image = node.metadata();
        let tables = topics.iter().filter_map(|id| TopicTable::of(&image, *id));
        let waits = join_all(tables.filter(|table| !table.options.delete_with_topic).map(|table| async move {
            if timeout(limit.min(MAX_WAIT), self.drain(&table)).await != Ok(Some(())) {
                dohle_base::warn!(topic = %table.topic.name, table = table.name.as_str(), "deleting a topic whose table has not confirmed its last records");
            }
        }));
        Box::pin(async move { drop(waits.await) })
    }
}

impl FinalCommit {
    async fn drain(&self, table: &TopicTable) -> Option<()> {
        let leaders = Leaders {
            engine: self.0.engine.get().ok()?,
            topic: table.topic.id,
        };
        // The second pass adds the records that arrived during the first. More passes would never catch up with a running producer.
        self.catch_up(&leaders, table).await?;
        self.catch_up(&leaders, table).await
    }

    async fn catch_up(&self, leaders: &Leaders, table: &TopicTable) -> Option<()> {
        let (node, topic) = (&leaders.engine.node, &table.topic);
        let (mut ends, partitions) = (BTreeMap::new(), topic.partitions().count());
        let has_caught_up = |ends: &BTreeMap<i32, i64>| {
            let published = TableOffsets::published(&node.metadata(), topic.id, table.name.clone());
            ends.len() >= partitions
                && ends
                    .iter()
                    .all(|(index, end)| published.offset(PartitionId(*index)).0 >= *end)
        };
        loop {
            let turn = TURNS.acquire().await;
            if ends.len() < partitions {
                ends.extend(leaders.reachable_end_offsets().await);
            }
            if has_caught_up(&ends) {
                return Some(());
            }
            let committer = committer_of(&node.metadata(), topic.id)?;
            let request = CommitRequest {
                topic: topic.name.to_string(),
            };
            let can_commit = if committer == node.id {
                self.0.statuses.request_commit(&request.topic)
            } else {
                // After a failed request, a new committer or the next regular commit may still be in time.
                let response = peer_requests::send(node, committer, &request).await;
                response.ok().is_none_or(|response| response.value)
            };
            drop(turn);
            for _ in 0..POLLS_PER_REQUEST {
                sleep(POLL_INTERVAL).await;
                if has_caught_up(&ends) {
                    return Some(());
                }
            }
            can_commit.then_some(())?;
        }
    }
}
