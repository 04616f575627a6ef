//! Detects a consumer that commits offsets without being a member of its group, as one does that uses `assign()`.

use serde::{Deserialize, Serialize};

use super::{send_query, soon};
use crate::{Client, To};

/// Six times the default of `auto.commit.interval.ms`.
pub const RECENT_COMMIT_MS: i64 = 30_000;

/// Asks a coordinator whether a group has committed within `RECENT_COMMIT_MS`, which the Kafka protocol does not report. The response is a boolean.
#[derive(Serialize, Deserialize)]
pub struct RecentCommitQuery {
    pub group: String,
}

impl RecentCommitQuery {
    pub const TAG: i32 = 9617;
}

/// False if the coordinator does not serve the query, as in Apache Kafka.
pub async fn has_recent_commit(client: &Client, group: &str) -> bool {
    let Ok(coordinator) = soon(client.coordinator(group)).await else {
        return false;
    };
    let group = group.to_owned();
    let body = serde_json::to_vec(&RecentCommitQuery { group }).unwrap_or_default();
    let response = send_query(
        client,
        To::Broker(coordinator),
        RecentCommitQuery::TAG,
        body,
    );
    matches!(response.await, Ok(Some(true)))
}
