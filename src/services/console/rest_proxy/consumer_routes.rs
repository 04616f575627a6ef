//! The routes of consumer instances. Each needs `Read` on the group, and none is an administrative change for the audit log.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Query;
use axum::http::{HeaderName, Method, header};
use axum::response::{IntoResponse as _, Response};
use regex::bytes::RegexBuilder;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use tokio::time::Instant;

use super::consumer::{Consumer, PATTERN_BYTES, Source, at, require_read};
use super::error::{ALREADY_SUBSCRIBED, FORMAT_MISMATCH, ILLEGAL_STATE, ProxyError, UNAUTHORIZED};
use super::instances::Key;
use super::membership::Offsets;
use super::options::ProxyOptions;
use super::settings::{self, MAX_NAME_BYTES};
use super::{Call, json, metadata, no_content, parse};
use crate::admission::viewer::Viewer;
use crate::records::memory;
use dohle_base::percent::encode_segment;
use dohle_base::types::TopicPartition;
use dohle_client::When;
use dohle_client::log_position::{Moment, Zone};
use dohle_net::{http_audit, same_site};
use dohle_pages::response::PageError;
use dohle_security::{Operation, ResourceType};

const MAX_POLL_TIMEOUT: Duration = Duration::from_secs(60);
/// Enough for a fetch. The read-ahead of an idle instance is discarded, so a client that seldom polls would otherwise never get a record.
const MIN_POLL_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
pub(super) enum Action {
    Subscribe,
    Subscription,
    Unsubscribe,
    Assign,
    Assignment,
    Commit,
    Committed,
    Seek,
    SeekToStart,
    SeekToEnd,
    Poll,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Subscription {
    topics: Option<BTreeSet<String>>,
    topic_pattern: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Partitions {
    partitions: Vec<Partition>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Partition {
    topic: String,
    partition: i32,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Commit {
    offsets: Option<Vec<Offset>>,
    /// Redpanda's form.
    partitions: Option<Vec<Offset>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Seek {
    offsets: Option<Vec<Offset>>,
    timestamps: Option<Vec<Timestamp>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Offset {
    topic: String,
    partition: i32,
    offset: i64,
    metadata: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Timestamp {
    topic: String,
    partition: i32,
    timestamp: String,
    /// As in a seek to an offset, it has no effect.
    #[serde(rename = "metadata")]
    _metadata: Option<String>,
}

#[derive(Deserialize)]
struct PollLimits {
    timeout: Option<i64>,
    max_bytes: Option<i64>,
}

fn required<T: DeserializeOwned>(body: &[u8]) -> Result<T, ProxyError> {
    parse(body)?.ok_or_else(|| ProxyError::new(422, "the request needs a body"))
}

fn partitions(body: &[u8]) -> Result<BTreeSet<TopicPartition>, ProxyError> {
    let listed = required::<Partitions>(body)?.partitions.into_iter();
    Ok(listed
        .map(|one| TopicPartition::new(one.topic, one.partition))
        .collect())
}

/// Authorizes the request, and returns the key of the caller's instance with this name.
fn admit(call: &Call, name: &str) -> Result<Key, ProxyError> {
    http_audit::declare_no_change();
    let (viewer, group) = (&call.viewer, call.segment("group"));
    if !viewer.may(Operation::Read, ResourceType::Group, group) {
        return Err(ProxyError::new(
            UNAUTHORIZED,
            format!("permission denied: you need Read on group {group}"),
        ));
    }
    Ok(Key {
        user: viewer.user().map(|user| user.name().to_owned()),
        group: group.to_owned(),
        name: name.to_owned(),
    })
}

pub(super) async fn create(call: &Call, body: Body) -> Result<Response, ProxyError> {
    let mut key = admit(
        call,
        &format!("rest-consumer-{:032x}", rand::random::<u128>()),
    )?;
    if key.group.len() > MAX_NAME_BYTES {
        return Err(ProxyError::new(
            422,
            format!("the group's name is longer than {MAX_NAME_BYTES} bytes"),
        ));
    }
    let fields = parse::<Map<String, Value>>(&call.read_small(body).await?)?;
    let (name, settings) = settings::parse(&fields.unwrap_or_default())?;
    key.name = name.unwrap_or(key.name);
    let (group, name) = (encode_segment(&key.group), encode_segment(&key.name));
    let base_uri = format!("{}/consumers/{group}/instances/{name}", own_url(call)?);
    let response = json(&json!({"instance_id": key.name, "base_uri": base_uri}));
    let consumer = Consumer::new(&key.group, settings)?;
    call.viewer.state().services.instances.add(key, consumer)?;
    Ok(response)
}

/// The URL at which the caller reaches this broker. The `Host` header is right also behind a published container port.
fn own_url(call: &Call) -> Result<String, PageError> {
    let (state, host) = (call.viewer.state(), call.header(header::HOST));
    let config = state.node()?.config();
    let advertised = ProxyOptions::of(&config).rest_proxy_advertised_url;
    if !advertised.is_empty() {
        return Ok(advertised.trim_end_matches('/').to_owned());
    }
    let scheme = match call.header(HeaderName::from_static("x-forwarded-proto")) {
        scheme @ ("http" | "https") => scheme,
        _ if config.http_tls => "https",
        _ => "http",
    };
    let urls = &state.access.external_urls;
    let path = if urls.has_host(host) {
        urls.base_path()
    } else {
        ""
    };
    Ok(format!("{scheme}://{host}{path}"))
}

pub(super) async fn delete(call: &Call) -> Result<Response, ProxyError> {
    let key = admit(call, call.segment("name"))?;
    let mut consumer = call.viewer.state().services.instances.remove(&key).await?;
    unsubscribe(&call.viewer, &mut consumer).await;
    Ok(no_content())
}

async fn unsubscribe(viewer: &Viewer, consumer: &mut Consumer) {
    consumer.commit_automatically(viewer).await;
    consumer.unsubscribe().await;
}

pub(super) async fn act(call: &Call, action: Action, body: Body) -> Result<Response, ProxyError> {
    let (viewer, key) = (&call.viewer, admit(call, call.segment("name"))?);
    let body = &call.read_small(body).await?;
    let mut turn = viewer.state().services.instances.turn(&key).await?;
    let consumer = turn.consumer()?;
    match action {
        Action::Subscribe => subscribe(viewer, consumer, required(body)?).await?,
        Action::Unsubscribe => unsubscribe(viewer, consumer).await,
        Action::Assign => {
            let partitions = partitions(body)?;
            partitions
                .iter()
                .try_for_each(|partition| require_topic(viewer, &partition.topic))?;
            consumer.commit_automatically(viewer).await;
            consumer.assign(partitions)?;
        }
        Action::Seek => seek(viewer, consumer, required(body)?).await?,
        Action::SeekToStart => seek_all(viewer, consumer, partitions(body)?, When::Start).await?,
        Action::SeekToEnd => seek_all(viewer, consumer, partitions(body)?, When::End).await?,
        Action::Subscription => {
            let topics = consumer.subscription(viewer)?.keys().map(|name| &**name);
            return Ok(json(&json!({"topics": Value::from_iter(topics)})));
        }
        Action::Assignment => {
            let assigned = consumer
                .assignment()
                .map(|one| json!({"topic": &*one.topic, "partition": one.partition.0}));
            return Ok(json(&json!({"partitions": Value::from_iter(assigned)})));
        }
        Action::Commit => return commit(viewer, consumer, parse(body)?).await,
        Action::Committed => return committed(viewer, &key.group, &partitions(body)?).await,
        Action::Poll => return poll(call, consumer).await,
    }
    Ok(no_content())
}

/// The topic need not exist yet.
fn require_topic(viewer: &Viewer, topic: &str) -> Result<(), ProxyError> {
    let valid = dohle_controller::topics::validate_name(topic);
    valid.map_err(|_| ProxyError::new(422, format!("invalid topic name '{topic}'")))?;
    Ok(require_read(viewer, topic)?)
}

async fn subscribe(
    viewer: &Viewer,
    consumer: &mut Consumer,
    request: Subscription,
) -> Result<(), ProxyError> {
    let source =
        match (request.topics, request.topic_pattern) {
            (Some(topics), None) if topics.is_empty() => {
                unsubscribe(viewer, consumer).await;
                return Ok(());
            }
            (Some(topics), None) => {
                topics
                    .iter()
                    .try_for_each(|topic| require_topic(viewer, topic))?;
                Source::Topics(topics.into_iter().map(Arc::from).collect())
            }
            (None, Some(pattern)) if pattern.len() <= MAX_NAME_BYTES => {
                let mut builder = RegexBuilder::new(&format!("^(?:{pattern})$"));
                let built = builder
                    .unicode(false)
                    .size_limit(PATTERN_BYTES)
                    .dfa_size_limit(PATTERN_BYTES)
                    .build();
                Source::Pattern(built.map_err(|error| {
                    ProxyError::new(422, format!("invalid topic_pattern: {error}"))
                })?)
            }
            (None, Some(_)) => {
                return Err(ProxyError::new(
                    422,
                    format!("topic_pattern is longer than {MAX_NAME_BYTES} bytes"),
                ));
            }
            _ => {
                return Err(ProxyError::new(
                    ILLEGAL_STATE,
                    "specify either topics or topic_pattern",
                ));
            }
        };
    consumer.subscribe(viewer, source)
}

async fn seek(viewer: &Viewer, consumer: &mut Consumer, request: Seek) -> Result<(), ProxyError> {
    let mut offsets = BTreeMap::new();
    for wanted in request.offsets.into_iter().flatten() {
        let partition = TopicPartition::new(wanted.topic, wanted.partition);
        consumer.require_assigned(&partition)?;
        if wanted.offset < 0 {
            return Err(ProxyError::new(
                422,
                format!("the offset for {partition} is negative"),
            ));
        }
        offsets.insert(partition, wanted.offset);
    }
    for wanted in request.timestamps.into_iter().flatten() {
        let Ok(Moment::Time(ms @ 0..)) = Moment::parse(&wanted.timestamp, &Zone::UTC) else {
            return Err(ProxyError::new(
                422,
                "timestamp: expected a time such as 2027-01-31T12:00:00Z",
            ));
        };
        let partition = TopicPartition::new(wanted.topic, wanted.partition);
        let offset = match look_up(viewer, consumer, &partition, When::Time(ms)).await? {
            ..0 => look_up(viewer, consumer, &partition, When::End).await?,
            offset => offset,
        };
        offsets.insert(partition, offset);
    }
    consumer.seek(offsets);
    Ok(())
}

/// An empty list stands for all assigned partitions.
async fn seek_all(
    viewer: &Viewer,
    consumer: &mut Consumer,
    mut partitions: BTreeSet<TopicPartition>,
    when: When,
) -> Result<(), ProxyError> {
    if partitions.is_empty() {
        partitions.extend(consumer.assignment().cloned());
    }
    let mut offsets = BTreeMap::new();
    for partition in partitions {
        let offset = look_up(viewer, consumer, &partition, when).await?;
        offsets.insert(partition, offset);
    }
    consumer.seek(offsets);
    Ok(())
}

async fn look_up(
    viewer: &Viewer,
    consumer: &Consumer,
    partition: &TopicPartition,
    when: When,
) -> Result<i64, ProxyError> {
    consumer.require_assigned(partition)?;
    metadata::offset(viewer, partition, when, consumer.settings.is_read_committed).await
}

/// `offsets` names the last record that was processed, so the committed offset is one higher. `partitions` names the offset itself.
/// Without either, or with empty `partitions`, the positions are committed.
async fn commit(
    viewer: &Viewer,
    consumer: &mut Consumer,
    request: Option<Commit>,
) -> Result<Response, ProxyError> {
    let (listed, increment) = match request.map(|request| (request.offsets, request.partitions)) {
        Some((Some(_), Some(_))) => {
            return Err(ProxyError::new(
                422,
                "specify either offsets or partitions, not both",
            ));
        }
        Some((Some(listed), None)) => (listed, 1),
        Some((None, Some(listed))) if !listed.is_empty() => (listed, 0),
        None | Some((None, _)) => {
            consumer.commit_positions(viewer).await?;
            return Ok(json(&json!([])));
        }
    };
    let mut offsets = Offsets::new();
    for wanted in listed {
        let topic = metadata::find_topic(viewer, &wanted.topic)?;
        metadata::find_partition(&topic, wanted.partition)?;
        let next = wanted
            .offset
            .checked_add(increment)
            .filter(|next| *next >= 0);
        let next =
            next.ok_or_else(|| ProxyError::new(422, format!("invalid offset {}", wanted.offset)))?;
        offsets.insert(
            TopicPartition::new(wanted.topic, wanted.partition),
            at(next, wanted.metadata.unwrap_or_default()),
        );
    }
    consumer.commit(viewer, offsets).await?;
    Ok(json(&json!([])))
}

async fn committed(
    viewer: &Viewer,
    group: &str,
    partitions: &BTreeSet<TopicPartition>,
) -> Result<Response, ProxyError> {
    if let Some(hidden) = partitions
        .iter()
        .find(|partition| !viewer.may_describe(&partition.topic))
    {
        return Err(PageError::ForbiddenOnTopic("Describe", hidden.topic.to_string()).into());
    }
    let client = viewer.client()?;
    let all = client
        .committed(group, client.coordinator(group).await?)
        .await?;
    let offsets = partitions.iter().filter_map(|partition| {
        let (found, topic) = (all.get(partition).filter(|found| found.offset >= 0)?, &*partition.topic);
        Some(json!({"topic": topic, "partition": partition.partition.0, "offset": found.offset, "metadata": found.metadata}))
    });
    Ok(json(&json!({"offsets": Value::from_iter(offsets)})))
}

async fn poll(call: &Call, consumer: &mut Consumer) -> Result<Response, ProxyError> {
    let (viewer, format) = (&call.viewer, consumer.settings.format);
    // Either request would consume records that no client receives. The gate checks the origin only of methods other than GET.
    if call.parts.method == Method::HEAD {
        return Err(ProxyError::new(405, "use GET to fetch records"));
    }
    // An image on another site sends no origin, but cannot name a media type either.
    let headers = &call.parts.headers;
    let may_be_image =
        same_site::is_browser(&call.parts.method, headers) && !super::is_named_in(headers);
    if may_be_image || !same_site::is_same_origin(headers) {
        return Err(ProxyError::new(UNAUTHORIZED, "cross-site request rejected"));
    }
    if !format.is_accepted_by(call.header(header::ACCEPT)) {
        let message = format!(
            "the Accept header does not match the instance's format; use {}",
            format.media_type()
        );
        return Err(ProxyError::new(FORMAT_MISMATCH, message));
    }
    let limits = Query::<PollLimits>::try_from_uri(&call.parts.uri);
    let Query(limits) = limits.map_err(|_| {
        ProxyError::new(400, "the parameters timeout and max_bytes must be numbers")
    })?;
    if let Some(topic) = call.path.get("topic") {
        subscribe_once(viewer, consumer, topic)?;
    }
    let timeout = limits.timeout.and_then(|ms| u64::try_from(ms).ok());
    let timeout = timeout
        .filter(|ms| *ms > 0)
        .map_or(consumer.settings.timeout, Duration::from_millis);
    let max_bytes = limits
        .max_bytes
        .and_then(|bytes| usize::try_from(bytes).ok());
    let max_bytes = max_bytes.filter(|bytes| *bytes > 0).unwrap_or(usize::MAX);
    let deadline = Instant::now() + timeout.clamp(MIN_POLL_TIMEOUT, MAX_POLL_TIMEOUT);
    let (page, lease) = consumer.poll(viewer, max_bytes, deadline).await?;
    if let Some(topic) = &page.topic {
        http_audit::note_topic_access(Operation::Read, topic);
    }
    let body = memory::leased_body(format!("[{}]", page.text), Some(lease));
    let headers = [
        (header::CONTENT_TYPE, format.media_type()),
        (header::CONTENT_LENGTH, body.len().to_string()),
    ];
    // The server may replace a large response to a GET request with an error, unless it is a stream. That would skip these records.
    let stream = futures_util::stream::iter([Ok::<_, Infallible>(body)]);
    Ok((headers, Body::from_stream(stream)).into_response())
}

/// In v1, the first request for records names the instance's only topic.
fn subscribe_once(viewer: &Viewer, consumer: &mut Consumer, topic: &str) -> Result<(), ProxyError> {
    match &consumer.source {
        Source::Topics(topics) if topics.iter().map(|name| &**name).eq([topic]) => Ok(()),
        Source::Nothing => {
            metadata::find_topic(viewer, topic)?;
            require_read(viewer, topic)?;
            consumer.subscribe(viewer, Source::Topics(BTreeSet::from([topic.into()])))
        }
        _ => Err(ProxyError::new(
            ALREADY_SUBSCRIBED,
            "the instance already reads other topics",
        )),
    }
}
