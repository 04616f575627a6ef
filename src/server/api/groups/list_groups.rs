//! ListGroups (16), versions 0–5: the groups that this broker coordinates.
//!
//! v3 is flexible; v4 adds group states and a filter on them (KIP-518); v5 adds group types (KIP-848). Clients query every broker. A
//! client that may not describe the cluster sees only the groups that it may describe. Matches Apache Kafka 4.4.0.

use kafka_protocol::messages::list_groups_response::ListedGroup as WireGroup;
use kafka_protocol::messages::{ListGroupsRequest, ListGroupsResponse};

use dohle_base::error::ErrorCode;
use dohle_base::internal_topics::CONSUMER_OFFSETS;
use dohle_data_plane::RequestContext;
use dohle_data_plane::groups::group_text::{group_id, shared, wire};
use dohle_group::command::{ListGroups, ListedGroup};
use dohle_security::authorizer::CLUSTER;
use dohle_security::{Operation, ResourceType};

pub(crate) async fn handle(ctx: RequestContext, request: ListGroupsRequest) -> ListGroupsResponse {
    if ctx.node.leaves_unserved(CONSUMER_OFFSETS) {
        return ListGroupsResponse::default()
            .with_error_code(ErrorCode::CoordinatorNotAvailable.code());
    }
    let filter = ListGroups {
        // As in Kafka, whitespace around states is ignored.
        states: request
            .states_filter
            .iter()
            .map(|state| state.trim().into())
            .collect(),
        types: request.types_filter.iter().map(shared).collect(),
    };
    let groups = match ctx.node.groups.list(filter).await {
        Ok(groups) => groups,
        Err(error) => return ListGroupsResponse::default().with_error_code(error.code()),
    };
    let sees_all = ctx.may(Operation::Describe, ResourceType::Cluster, CLUSTER);
    let groups = groups
        .iter()
        .filter(|group| {
            sees_all || ctx.may(Operation::Describe, ResourceType::Group, &group.group_id)
        })
        .map(|group| answer(group, ctx.version));
    ListGroupsResponse::default().with_groups(groups.collect())
}

fn answer(group: &ListedGroup, version: i16) -> WireGroup {
    let mut answered = WireGroup::default()
        .with_group_id(group_id(&group.group_id))
        .with_protocol_type(wire(&group.protocol_type));
    if version >= 4 {
        answered.group_state = wire(group.state);
    }
    if version >= 5 {
        // Kafka's spelling. Filters are case-insensitive.
        answered.group_type = wire(group.group_type);
    }
    answered
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use kafka_protocol::protocol::{Decodable, Encodable};

    use super::*;

    #[test]
    fn every_version_can_carry_a_group() {
        let group = ListedGroup {
            group_id: "g".into(),
            protocol_type: "consumer".into(),
            state: "Stable",
            group_type: "classic",
        };
        for version in 0..=5 {
            let response = ListGroupsResponse::default().with_groups(vec![answer(&group, version)]);
            let mut bytes = BytesMut::new();
            response.encode(&mut bytes, version).unwrap();
            let back = ListGroupsResponse::decode(&mut bytes.freeze(), version).unwrap();
            assert_eq!(back, response, "v{version}");
        }
    }
}
