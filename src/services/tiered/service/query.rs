//! Serves the state of tiered partitions to the command line and the console.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use crate::monitor::Monitor;
use dohle_base::cold::{ColdSort, CollectMap};
use dohle_controller::image::MetadataImage;
use dohle_controller::topic_image::TopicImage;
use dohle_explain::tiers::{Query, Subject, TAG, Usage, Usages};
use dohle_node::Node;
use dohle_node::peer_requests::{PeerRequest, QueryHandler, Sender};
use dohle_security::authorizer::CLUSTER;
use dohle_security::{Operation, ResourceType};

const MAX_PROBLEMS: usize = 1000;

#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct TierQuery(Query);

impl PeerRequest for TierQuery {
    const NAME: &'static str = "tiered.status";
    const TAG: i32 = TAG;
    /// The type depends on the query's subject.
    type Response = Box<RawValue>;
}

/// Has no monitor during an import.
pub(crate) struct TierQueries(pub(crate) Option<Monitor>);

impl QueryHandler for TierQueries {
    type Request = TierQuery;

    /// Like DescribeLogDirs, sizes require Describe on the cluster. That permission is checked last, so that a cluster without tiered topics logs no denial.
    async fn respond(
        &self,
        node: &Node,
        sender: &dyn Sender,
        TierQuery(query): TierQuery,
    ) -> Option<Box<RawValue>> {
        let monitor = self.0.as_ref();
        let is_allowed = |kind, name: &str| sender.authorize(Operation::Describe, kind, name);
        let mut usages = match query.subject {
            Subject::Metadata => remote_usages(&node.metadata(), &query),
            Subject::Leader => monitor?.usages(&query),
            Subject::Problems | Subject::Backup => {
                let mut problems = match query.subject {
                    Subject::Backup => monitor?.backup_problems(node, &query)?,
                    _ => Some(monitor?.problems(node, &query)).filter(|found| !found.is_empty())?,
                };
                if !is_allowed(ResourceType::Cluster, CLUSTER) {
                    return None;
                }
                problems.retain(|entry| {
                    entry.topic.is_empty() || is_allowed(ResourceType::Topic, &entry.topic)
                });
                problems.cold_sort_by_key(|problem| problem.kind);
                problems.truncate(MAX_PROBLEMS);
                return to_raw_value(&problems).ok();
            }
        };
        // Respond even without tiered topics if the backup has a problem. The client asks for problems only after it gets this response.
        let has_problem =
            || monitor.is_some_and(|monitor| !monitor.problems(node, &query).is_empty());
        if usages.is_empty() && !has_problem() || !is_allowed(ResourceType::Cluster, CLUSTER) {
            return None;
        }
        usages.retain(|topic, _| is_allowed(ResourceType::Topic, topic));
        to_raw_value(&usages).ok()
    }
}

pub(crate) fn tiered_topics<'a>(
    image: &'a MetadataImage,
    query: &Query,
) -> Vec<&'a Arc<TopicImage>> {
    let topics = image.topics();
    topics
        .filter(|topic| query.selects(&topic.name) && image.is_tiered(&topic.name))
        .collect()
}

/// The remote sizes of all tiered partitions, including those without a leader.
fn remote_usages(image: &MetadataImage, query: &Query) -> Usages {
    let mut usages = Usages::new();
    for topic in tiered_topics(image, query) {
        let partitions = topic.partitions().map(|(index, _)| {
            let head = image.tier((topic.id, index));
            let list = head.and_then(|head| head.live_list());
            let usage = Usage {
                remote_bytes: list.map_or(0, |list| list.bytes),
                ..Usage::default()
            };
            (index.0, usage)
        });
        usages.insert(topic.name.to_string(), partitions.collect_map());
    }
    usages
}
