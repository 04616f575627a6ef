//! Builds the Metadata response for all topics from a pre-encoded topic list (`server/node/topic_lists.rs`) and the per-request fields.
//! A client that may not describe every topic, or that sees other leaders, gets its own copy.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::MetadataResponse;
use kafka_protocol::protocol::Encodable;

use super::metadata::{KEY, adapt_leaders, describe};
use crate::codec::encode;
use crate::{RequestContext, RequestError, Response, ResponsePart};
use dohle_base::error::ErrorCode;
use dohle_controller::image::MetadataImage;
use dohle_host::long_work;
use dohle_node::topic_lists::{ListKey, ListedTopic, TopicList};
use dohle_protocol::messages::wire::Sink as _;
use dohle_protocol::{guard, schema};
use dohle_security::{Operation, ResourceType};

/// `rest` is the response without its topics.
pub async fn answer(
    ctx: &RequestContext,
    rest: &MetadataResponse,
) -> Result<Response, RequestError> {
    let key = ListKey {
        listener: Arc::clone(&ctx.listener),
        version: ctx.version,
    };
    // The address ranges can change while the list is built.
    let (maker, had_proxies) = (ctx.clone(), ctx.has_proxies());
    let mut list = ctx
        .node
        .topic_list(key, move |image| build_list(&maker, image))
        .await;
    let has_errors = || list.topics.iter().any(|topic| !topic.errors.is_empty());
    let adapts =
        had_proxies || ctx.has_proxies() || (ctx.activity.keeps_first_leader() && has_errors());
    if ctx.node.authorizer.is_on() || adapts {
        let (task_ctx, all) = (ctx.clone(), Arc::clone(&list));
        let seen = long_work::run_for(ctx.application(), async move {
            seen_by(&task_ctx, &all, adapts)
        })
        .await;
        // `None` means that the shared list applies.
        list = seen.map_or(list, Arc::new);
    }
    for code in list.topics.iter().flat_map(|topic| &topic.errors) {
        ctx.node.metrics.replied_error(KEY, *code);
    }
    let frame = encode(KEY, ctx.version, ctx.correlation_id, rest)?;
    insert_topics(ctx.version, frame, &list).ok_or_else(|| {
        failed(
            ctx.version,
            "cannot locate the topic list in the encoded response",
        )
    })
}

fn failed(version: i16, reason: impl ToString) -> RequestError {
    RequestError::Encode {
        api: "Metadata",
        version,
        reason: reason.to_string(),
    }
}

fn build_list(ctx: &RequestContext, image: &MetadataImage) -> TopicList {
    let mut bytes = BytesMut::new();
    let topics = image.topics().filter_map(|topic| {
        let shown = describe(ctx, image, topic);
        let before = bytes.len();
        if let Err(error) = shown.encode(&mut bytes, ctx.version) {
            dohle_base::error!(%error, topic = %topic.name, "cannot encode a topic for the Metadata response");
            bytes.truncate(before);
            return None;
        }
        let codes = shown
            .partitions
            .iter()
            .map(|partition| partition.error_code);
        let errors = codes
            .filter(|code| *code != 0)
            .filter_map(ErrorCode::from_code);
        Some(ListedTopic {
            name: Arc::clone(&topic.name),
            end: bytes.len(),
            errors: errors.collect(),
        })
    });
    let topics = topics.collect();
    TopicList {
        topics,
        bytes: bytes.freeze(),
    }
}

/// Encodes a topic with the leaders that this client sees. Returns `None` if the shared encoding applies.
fn adapted(ctx: &RequestContext, listed: &ListedTopic) -> Option<BytesMut> {
    let (image, mut bytes) = (ctx.node.metadata(), BytesMut::new());
    let topic = image.topic(&listed.name)?;
    let had_proxies = ctx
        .leader_hook()
        .is_some_and(|(hook, _)| hook.has_applied_to(topic.id));
    if !had_proxies && listed.errors.is_empty() {
        return None;
    }
    let mut shown = describe(ctx, &image, topic);
    adapt_leaders(ctx, &image, &mut shown);
    shown.encode(&mut bytes, ctx.version).ok().map(|()| bytes)
}

/// The topics as the client sees them, or `None` if they are the same as `all`.
fn seen_by(ctx: &RequestContext, all: &TopicList, adapts: bool) -> Option<TopicList> {
    let is_allowed =
        |topic: &ListedTopic| ctx.may(Operation::Describe, ResourceType::Topic, &topic.name);
    let seen: Vec<bool> = all.topics.iter().map(is_allowed).collect();
    if !adapts && seen.iter().all(|seen| *seen) {
        return None;
    }
    let mut bytes = BytesMut::new();
    let mut topics = Vec::new();
    let mut begin = 0;
    for (topic, seen) in all.topics.iter().zip(seen) {
        if seen {
            let own = adapts.then(|| adapted(ctx, topic)).flatten();
            bytes.extend_from_slice(
                own.as_deref()
                    .or(all.bytes.get(begin..topic.end))
                    .unwrap_or_default(),
            );
            topics.push(ListedTopic {
                name: Arc::clone(&topic.name),
                end: bytes.len(),
                errors: topic.errors.clone(),
            });
        }
        begin = topic.end;
    }
    Some(TopicList {
        topics,
        bytes: bytes.freeze(),
    })
}

/// Inserts the topics into a response frame that has none. Returns `None` if the frame is not of that form.
fn insert_topics(version: i16, frame: Bytes, list: &TopicList) -> Option<Response> {
    let schema = schema::api(KEY)?;
    let header = match schema.response_header_version(version) {
        0 => 8,
        _ => 9,
    };
    let place = guard::place_of(&schema.response, version, frame.get(header..)?, "topics")?;
    let (place, flexible) = (header + place, schema.response.is_flexible(version));
    let mut none = Vec::new();
    none.length(Some(0), flexible).ok()?;
    let mut head = frame.get(..place)?.to_vec();
    head.length(Some(list.topics.len()), flexible).ok()?;
    let tail = frame.slice(place + none.len()..);
    // The length prefix excludes itself.
    let length = head.len() - 4 + list.bytes.len() + tail.len();
    let length = i32::try_from(length).ok()?.to_be_bytes();
    head.get_mut(..4)?.copy_from_slice(&length);
    let parts = [Bytes::from(head), list.bytes.clone(), tail];
    Some(Response::new(parts.map(ResponsePart::Bytes).into()))
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::MetadataRequest;

    use super::super::metadata;
    use super::*;
    use crate::testing::{context, make_topic};
    use dohle_base::config::{BrokerConfig, Origin};
    use dohle_node::testing::node;

    async fn response_bytes(ctx: &RequestContext, request: &MetadataRequest) -> Vec<u8> {
        let mut body = BytesMut::new();
        request.encode(&mut body, ctx.version).unwrap();
        let response = metadata::handle(ctx.clone(), body.freeze()).await.unwrap();
        let mut frame = Vec::new();
        for part in response.unwrap().parts {
            let ResponsePart::Bytes(bytes) = part else {
                panic!("a file")
            };
            frame.extend(bytes);
        }
        frame
    }

    #[tokio::test]
    async fn all_topics_are_what_they_are_one_by_one() {
        let node = node(BrokerConfig::default()).await;
        for round in 0..3 {
            for version in 0..=13 {
                let ctx = context(&node, version);
                // Version 0 has no null list.
                let all = MetadataRequest::default().with_topics((version == 0).then(Vec::new));
                let image = node.metadata();
                let topics = image.topics().map(|topic| describe(&ctx, &image, topic));
                let expected = metadata::with_brokers(&ctx).with_topics(topics.collect());
                let expected = encode(KEY, version, 1, &expected).unwrap();
                for _ in 0..2 {
                    assert_eq!(
                        response_bytes(&ctx, &all).await,
                        expected,
                        "{version}, {round} topics"
                    );
                }
            }
            make_topic(&node, &format!("topic-{round}")).await;
        }
    }

    #[tokio::test]
    async fn clients_see_only_authorized_topics() {
        let mut config = BrokerConfig::default();
        for (name, value) in [
            (
                "authorizer.class.name",
                "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            ),
            ("super.users", "User:admin"),
        ] {
            config.set_static(name, value, Origin::File).unwrap();
        }
        let node = node(config).await;
        make_topic(&node, "secret").await;
        let all = MetadataRequest::default().with_topics(None);
        let anonymous = response_bytes(&context(&node, 12), &all).await;
        let mut admin = context(&node, 12);
        admin.principal = dohle_security::Principal::user("admin");
        let admin = response_bytes(&admin, &all).await;
        let shows = |frame: &[u8]| frame.windows(6).any(|name| name == b"secret");
        assert_eq!((shows(&anonymous), shows(&admin)), (false, true));
    }
}
