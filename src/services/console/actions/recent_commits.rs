//! Serves the query with which `dohle explain` and the preview of an offset reset detect a consumer that is not a member.

use serde::{Deserialize, Serialize};

use dohle_client::facts::recent_commits::{RECENT_COMMIT_MS, RecentCommitQuery};
use dohle_node::Node;
use dohle_node::peer_requests::{PeerRequest, QueryHandler, Sender};
use dohle_security::{Operation, ResourceType};

#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Query(RecentCommitQuery);

impl PeerRequest for Query {
    const NAME: &'static str = "console.recent-commit";
    const TAG: i32 = RecentCommitQuery::TAG;
    type Response = bool;
}

pub(crate) struct RecentCommits;

impl QueryHandler for RecentCommits {
    type Request = Query;

    async fn respond(&self, node: &Node, sender: &dyn Sender, Query(query): Query) -> Option<bool> {
        if !sender.may(Operation::Describe, ResourceType::Group, &query.group) {
            return None;
        }
        let since_ms = node.now().0 - RECENT_COMMIT_MS;
        let recent = dohle_host::long_work::run_immediately(|| {
            node.groups.offsets_where(|group, _, value| {
                group == query.group && value.commit_timestamp.0 >= since_ms
            })
        });
        Some(!recent.is_empty())
    }
}
