//! Checks a promotion request against the source cluster before it is stored. `dohle_links_logic::link_lifecycle` decides, and completes the
//! promotion afterward.

use std::collections::BTreeMap;

use super::ClusterLinks;
use super::source::Source;
use dohle_client::ClientError;
use dohle_controller::links::{LinkedTopic, Promote};
use dohle_links_logic::link_lifecycle::preconditions;
use dohle_node::Node;

pub(super) async fn check(
    service: &ClusterLinks,
    node: &Node,
    promote: &Promote,
) -> Result<(), String> {
    let image = node.metadata();
    let link = image.links().link(&promote.link);
    let Some(link) = link.filter(|_| preconditions::needs_source(promote)) else {
        return Ok(());
    };
    let explain = |error: ClientError| match error.is_retriable() {
        true => {
            format!("{error}\nIf the source cluster is permanently unavailable, use --as-it-is")
        }
        false => error.to_string(),
    };
    let client = service.source_client(&image, link)?;
    let source = Source::fetch_all(&client).await.map_err(explain)?;
    let mut consumed = BTreeMap::new();
    for name in &promote.groups {
        let (group, _) = client.any_group(name).await.map_err(explain)?;
        let topics = group.committed.keys().map(|at| at.topic.to_string());
        consumed.insert(name.clone(), topics.collect());
    }
    let image = node.metadata();
    preconditions::check_promotion(&image, link, promote, &source.topics(), &consumed)
}

/// Fails if the source has deleted or recreated the topic.
pub(super) fn is_at_source(linked: &LinkedTopic, source: &Source) -> Result<(), String> {
    let checked = preconditions::check_on_source(linked, source.id(&linked.name));
    checked.map_err(|blocker| blocker.to_string())
}
