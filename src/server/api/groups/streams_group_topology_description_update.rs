//! StreamsGroupTopologyDescriptionUpdate (93), version 0 (KIP-1331): a member sends its topology description on request.
//!
//! Matches Apache Kafka 4.4.0 with its in-memory plugin, except that a coordinator that has lost a description requests it again.

use std::sync::Arc;

use super::streams_text::{check_filled, check_group, invalid, message, shared_names};
use dohle_base::error::ErrorCode;
use dohle_data_plane::RequestContext;
use dohle_data_plane::groups::group_text::shared;
use dohle_group::consumer::Refusal;
use dohle_group::streams::command::{StreamsReply, StreamsRequest, UpdateDescription, plain};
use dohle_group::streams::description::{Node, TopologyDescription};
use dohle_protocol::messages::streams_group_topology_description_update_request as wire;
use dohle_protocol::messages::{
    StreamsGroupTopologyDescriptionUpdateRequest as Request,
    StreamsGroupTopologyDescriptionUpdateResponse as Response,
};
use dohle_security::Operation;

pub(crate) async fn handle(ctx: RequestContext, request: Request) -> Response {
    match update(&ctx, &request).await {
        Ok(()) => Response::default(),
        Err(refusal) => Response {
            error_code: refusal.error.code(),
            error_message: message(&refusal),
            ..Default::default()
        },
    }
}

async fn update(ctx: &RequestContext, request: &Request) -> Result<(), Refusal> {
    check_group(ctx, Operation::Read, &request.group_id)?;
    let config = ctx.node.config();
    if config
        .group_streams_topology_description_plugin_class
        .is_none()
    {
        let reason = "The broker has no streams group topology description plugin configured.";
        return Err(Refusal::new(ErrorCode::UnsupportedVersion, reason));
    }
    check_filled(&[
        ("MemberId", Some(request.member_id.as_str())),
        ("GroupId", Some(request.group_id.as_str())),
    ])?;
    let update = StreamsRequest::UpdateDescription(UpdateDescription {
        group_id: shared(&request.group_id),
        member_id: shared(&request.member_id),
        topology_epoch: request.topology_epoch,
        description: Arc::new(description(&request.topology_description)?),
    });
    match ctx.node.groups.streams(&request.group_id, update).await {
        Some(StreamsReply::UpdateDescription(result)) => result,
        _ => Err(plain(ErrorCode::UnknownServerError)),
    }
}

fn description(topology: &wire::TopologyDescription) -> Result<TopologyDescription, Refusal> {
    let mut description = TopologyDescription::default();
    for subtopology in &topology.subtopologies {
        let nodes = subtopology
            .nodes
            .iter()
            .map(node)
            .collect::<Result<_, _>>()?;
        let id = shared(&subtopology.subtopology_id);
        description.subtopologies.push((id, nodes));
    }
    for store in &topology.global_stores {
        let nodes = (node(&store.source)?, node(&store.processor)?);
        description.global_stores.push(nodes);
    }
    Ok(description)
}

fn node(node: &wire::TopologyDescriptionNode) -> Result<Node, Refusal> {
    let kind = node.node_type;
    if !(1..=3).contains(&kind) {
        return Err(invalid(format!("Unknown topology node type: {kind}")));
    }
    Ok(Node {
        name: shared(&node.name),
        kind,
        source_topics: shared_names(&node.source_topics),
        sink_topic: node.sink_topic.as_ref().map(|name| shared(name)),
        stores: node.stores.iter().map(shared).collect(),
        successors: node.successors.iter().map(shared).collect(),
    })
}
