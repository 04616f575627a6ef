//! Tests the authorization of share group requests and dohle's own requests. Each must be denied to a user who has every permission
//! except the one that Apache Kafka requires, and allowed for any user who has that one.

use std::sync::Arc;

use bytes::BytesMut;
use kafka_protocol::protocol::{Decodable as _, Encodable as _};

use crate::share_groups::{
    alter_share_group_offsets, delete_share_group_offsets, describe_share_group_offsets,
    read_share_group_state, share_group_describe,
};
use crate::testing::node;
use dohle_base::error::ErrorCode;
use dohle_controller::Command;
use dohle_controller::security_changes::SecurityCommand;
use dohle_data_plane::share_groups::{share_acknowledge, share_fetch, share_group_heartbeat};
use dohle_data_plane::testing::{context, make_topic};
use dohle_data_plane::{RequestContext, ResponsePart};
use dohle_explain::diagnostics::TAG;
use dohle_node::Node;
use dohle_node::peer_requests::serve_queries;
use dohle_protocol::messages::{self as m, GroupId, StrBytes, TopicName};
use dohle_security::acl::{Acl, Permission};
use dohle_security::{Operation, Principal, ResourceType};

fn text(text: &'static str) -> StrBytes {
    StrBytes::from_static_str(text)
}

fn group() -> GroupId {
    GroupId(text("g"))
}

fn topic() -> TopicName {
    TopicName(text("t"))
}

#[derive(Debug, Clone, Copy)]
enum RequestKind {
    Heartbeat,
    Describe,
    Fetch,
    Acknowledge,
    DescribeOffsets,
    AlterOffsets,
    DeleteOffsets,
    ReadState,
    Clients,
    Rebalance,
}

/// The error codes of the response, both top-level and nested.
async fn codes(ctx: RequestContext, kind: RequestKind) -> Vec<i16> {
    let id = ctx.node.metadata().topic_id("t").unwrap().0;
    match kind {
        RequestKind::Heartbeat => {
            // With all permissions, the request is rejected for its epoch.
            let request = m::ShareGroupHeartbeatRequest::default()
                .with_group_id(group())
                .with_member_id(text("m"))
                .with_member_epoch(-2)
                .with_subscribed_topic_names(Some(vec![topic()]));
            vec![share_group_heartbeat::handle(ctx, request).await.error_code]
        }
        RequestKind::Describe => {
            let request = m::ShareGroupDescribeRequest::default().with_group_ids(vec![group()]);
            vec![share_group_describe::handle(ctx, request).await.groups[0].error_code]
        }
        RequestKind::Fetch => fetched(ctx).await,
        RequestKind::Acknowledge => {
            // The session lasts as long as its connection.
            fetched(ctx.clone()).await;
            let topic = m::share_acknowledge_request::AcknowledgeTopic {
                topic_id: id,
                partitions: vec![Default::default()],
                ..Default::default()
            };
            let request = m::ShareAcknowledgeRequest {
                group_id: Some(group()),
                member_id: Some(text("m")),
                share_session_epoch: 1,
                topics: vec![topic],
                ..Default::default()
            };
            let response = share_acknowledge::handle(ctx, request).await;
            let parts = response
                .responses
                .iter()
                .flat_map(|topic| &topic.partitions);
            let parts = parts.map(|part| part.error_code);
            parts.chain([response.error_code]).collect()
        }
        RequestKind::DescribeOffsets | RequestKind::AlterOffsets | RequestKind::DeleteOffsets => {
            offsets(ctx, kind).await
        }
        RequestKind::ReadState => {
            let topic = m::read_share_group_state_request::ReadStateData::default()
                .with_topic_id(id)
                .with_partitions(vec![Default::default()]);
            let request = m::ReadShareGroupStateRequest::default()
                .with_group_id(text("g"))
                .with_topics(vec![topic]);
            let response = read_share_group_state::handle(ctx, request).await;
            vec![response.results[0].partitions[0].error_code]
        }
        RequestKind::Clients => {
            diagnostics_codes(&ctx, r#""clients""#, ErrorCode::ClusterAuthorizationFailed).await
        }
        RequestKind::Rebalance => {
            let question = r#"{"rebalance":"g"}"#;
            diagnostics_codes(&ctx, question, ErrorCode::GroupAuthorizationFailed).await
        }
    }
}

/// A denied diagnostics query gets no response, which this function maps to the error code `silence`.
async fn diagnostics_codes(
    ctx: &RequestContext,
    question: &'static str,
    silence: ErrorCode,
) -> Vec<i16> {
    let tagged_fields = [(TAG, question.into())].into();
    let is_silent = serve_queries(&ctx.node, &tagged_fields, ctx)
        .await
        .is_empty();
    is_silent.then_some(silence.code()).into_iter().collect()
}

async fn fetched(ctx: RequestContext) -> Vec<i16> {
    let topic = m::share_fetch_request::FetchTopic {
        topic_id: ctx.node.metadata().topic_id("t").unwrap().0,
        partitions: vec![Default::default()],
        ..Default::default()
    };
    let request = m::ShareFetchRequest {
        group_id: Some(group()),
        member_id: Some(text("m")),
        topics: vec![topic],
        ..Default::default()
    };
    let mut body = BytesMut::new();
    request.encode(&mut body, 1).unwrap();
    let parts = share_fetch::handle(ctx, body.freeze()).await;
    let parts = parts.unwrap().unwrap().parts;
    let ResponsePart::Bytes(bytes) = &parts[0] else {
        panic!("not bytes");
    };
    let response = m::ShareFetchResponse::decode(&mut bytes.slice(9..), 1).unwrap();
    let parts = response
        .responses
        .iter()
        .flat_map(|topic| &topic.partitions);
    let parts = parts.map(|part| part.error_code);
    parts.chain([response.error_code]).collect()
}

async fn offsets(ctx: RequestContext, kind: RequestKind) -> Vec<i16> {
    use m::describe_share_group_offsets_request as describe;
    match kind {
        RequestKind::DescribeOffsets => {
            let topic = describe::DescribeShareGroupOffsetsRequestTopic {
                topic_name: topic(),
                partitions: vec![0],
                ..Default::default()
            };
            let group = describe::DescribeShareGroupOffsetsRequestGroup {
                group_id: group(),
                topics: Some(vec![topic]),
                ..Default::default()
            };
            let request = m::DescribeShareGroupOffsetsRequest {
                groups: vec![group],
                ..Default::default()
            };
            let response = describe_share_group_offsets::handle(ctx, request).await;
            let group = &response.groups[0];
            let parts = group.topics.iter().flat_map(|topic| &topic.partitions);
            let parts = parts.map(|part| part.error_code);
            parts.chain([group.error_code]).collect()
        }
        RequestKind::AlterOffsets => {
            let request = m::AlterShareGroupOffsetsRequest::default().with_group_id(group());
            vec![
                alter_share_group_offsets::handle(ctx, request)
                    .await
                    .error_code,
            ]
        }
        _ => {
            let request = m::DeleteShareGroupOffsetsRequest::default().with_group_id(group());
            vec![
                delete_share_group_offsets::handle(ctx, request)
                    .await
                    .error_code,
            ]
        }
    }
}

fn context_of(node: &Arc<Node>, user: &str) -> RequestContext {
    RequestContext {
        principal: Principal::user(user),
        ..context(node, 1)
    }
}

#[tokio::test]
async fn each_request_needs_the_same_acls_as_in_kafka() {
    use Operation::{ClusterAction, Delete, Describe, Read};
    use ResourceType::{Cluster, Group, Topic};
    let set = [
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users=User:admin",
    ];
    let node = node(dohle_base::config::load(None, &set.map(str::to_owned)).unwrap()).await;
    make_topic(&node, "t").await;
    let acl = |user: &str, resource, operation, permission| Acl {
        permission,
        ..Acl::allow(format!("User:{user}"), operation, resource, "*")
    };
    let table: [(RequestKind, &[(ResourceType, Operation)]); 10] = [
        (RequestKind::Heartbeat, &[(Group, Read), (Topic, Describe)]),
        (RequestKind::Describe, &[(Group, Describe)]),
        (RequestKind::Fetch, &[(Group, Read), (Topic, Read)]),
        (RequestKind::Acknowledge, &[(Group, Read), (Topic, Read)]),
        (
            RequestKind::DescribeOffsets,
            &[(Group, Describe), (Topic, Describe)],
        ),
        (RequestKind::AlterOffsets, &[(Group, Read)]),
        (RequestKind::DeleteOffsets, &[(Group, Delete)]),
        (RequestKind::ReadState, &[(Cluster, ClusterAction)]),
        (RequestKind::Clients, &[(Cluster, Describe)]),
        (RequestKind::Rebalance, &[(Group, Describe)]),
    ];
    let refusal = |resource| match resource {
        Group => ErrorCode::GroupAuthorizationFailed.code(),
        Topic => ErrorCode::TopicAuthorizationFailed.code(),
        _ => ErrorCode::ClusterAuthorizationFailed.code(),
    };
    for (kind, needs) in table {
        // One user per denied permission, and one with exactly the required permissions.
        for denied in needs.iter().map(Some).chain([None]) {
            let user = format!("{kind:?} {denied:?}");
            let allowed = match denied {
                Some(_) => [Cluster, Group, Topic]
                    .map(|of| (of, Operation::All))
                    .to_vec(),
                None => needs.to_vec(),
            };
            let allowed = allowed
                .iter()
                .map(|(of, what)| acl(&user, *of, *what, Permission::Allow));
            let acls =
                allowed.chain(denied.map(|(of, what)| acl(&user, *of, *what, Permission::Deny)));
            let acls = acls.map(|acl| match acl.resource {
                Cluster => Acl {
                    name: "kafka-cluster".to_owned(),
                    ..acl
                },
                _ => acl,
            });
            let create = SecurityCommand::CreateAcls(acls.collect());
            node.submit(Command::Security(create)).await.unwrap();
            let mut found = codes(context_of(&node, &user), kind).await;
            found.retain(|code| [Cluster, Group, Topic].map(refusal).contains(code));
            let expected = denied.map(|(of, _)| refusal(*of));
            assert_eq!(found, Vec::from_iter(expected), "{user}");
        }
    }
}
