//! DeleteTopics (20), versions 1–6: deletes topics by name or, from v6, by id.
//!
//! v3 adds TOPIC_DELETION_DISABLED; v5 adds error messages and rejects clients that exceed the mutation quota (KIP-599); v6 adds topic
//! ids (KIP-516). As in Apache Kafka 4.4.0, the response does not reveal whether a topic exists unless the client may describe it, and
//! a topic listed twice is not deleted. Results are in request order.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{DeleteTopicsRequest, DeleteTopicsResponse, TopicName};
use kafka_protocol::protocol::StrBytes;

use crate::submit::{message, submit_with_quota, unexpected};
use dohle_base::error::ErrorCode;
use dohle_base::types::TopicId;
use dohle_controller::command::{ApiError, Command, Reply};
use dohle_controller::image::MetadataImage;
use dohle_data_plane::RequestContext;
use dohle_data_plane::topic_changes::log_topic_change;
use dohle_security::authorizer::CLUSTER;
use dohle_security::{Operation, ResourceType};

/// A topic as a request names it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Named {
    Name(String),
    Id(TopicId),
    Both(String, TopicId),
    Neither,
}

/// The result for one topic. The name or the id is omitted if the client may not see it. `outcome` is `Ok` while the deletion is pending.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Verdict {
    name: Option<String>,
    id: TopicId,
    outcome: Result<(), ApiError>,
}

/// From this version, a client over its quota is rejected. Older clients are throttled instead.
const REFUSED_SINCE: i16 = 5;

pub(crate) async fn handle(
    ctx: RequestContext,
    request: DeleteTopicsRequest,
) -> DeleteTopicsResponse {
    let requested = requested_topics(&request);
    let (verdicts, throttle_time_ms) = if ctx.node.config().delete_topic_enable {
        let may_delete_all = ctx.may(Operation::Delete, ResourceType::Cluster, CLUSTER);
        let allows = |operation, name: &str| {
            (may_delete_all && !ctx.is_forbidden(operation, ResourceType::Topic, name))
                || ctx.authorize(operation, ResourceType::Topic, name)
        };
        let exists = |image: &MetadataImage, named: &Named| match named {
            Named::Name(name) => image.topic(name).is_some(),
            Named::Id(id) => image.topic_by_id(*id).is_some(),
            Named::Both(..) | Named::Neither => true,
        };
        let has_all = |image: &MetadataImage| requested.iter().all(|named| exists(image, named));
        let within = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
        match ctx.node.current_metadata_with(has_all, within).await {
            Some(image) => {
                let verdicts = precheck(&image, requested, allows);
                delete(&ctx, verdicts, request.timeout_ms).await
            }
            // This node cannot tell whether the topics exist.
            None => (requested.into_iter().map(timed_out).collect(), 0),
        }
    } else {
        (refuse_all(ctx.version, requested), 0)
    };
    let responses = verdicts.into_iter().map(|verdict| {
        let result = DeletableTopicResult::default()
            .with_name(
                verdict
                    .name
                    .map(|name| TopicName(StrBytes::from_string(name))),
            )
            .with_topic_id(verdict.id.0);
        match verdict.outcome {
            Ok(()) => result,
            Err(error) => result
                .with_error_code(error.error.code())
                .with_error_message(message(error)),
        }
    });
    DeleteTopicsResponse::default()
        .with_throttle_time_ms(throttle_time_ms)
        .with_responses(responses.collect())
}

fn requested_topics(request: &DeleteTopicsRequest) -> Vec<Named> {
    let by_name = request
        .topic_names
        .iter()
        .map(|name| Named::Name(name.to_string()));
    let by_either = request.topics.iter().map(|topic| {
        let id = TopicId(topic.topic_id);
        match &topic.name {
            None if id.is_zero() => Named::Neither,
            None => Named::Id(id),
            Some(name) if id.is_zero() => Named::Name(name.to_string()),
            Some(name) => Named::Both(name.to_string(), id),
        }
    });
    by_name.chain(by_either).collect()
}

fn refuse_all(version: i16, requested: Vec<Named>) -> Vec<Verdict> {
    let error = if version < 3 {
        ApiError::new(
            ErrorCode::InvalidRequest,
            "This version does not support topic deletion.",
        )
    } else {
        ErrorCode::TopicDeletionDisabled.into()
    };
    let verdicts = requested.into_iter().map(|named| {
        let (name, id) = named.parts();
        Verdict {
            name,
            id,
            outcome: Err(error.clone()),
        }
    });
    verdicts.collect()
}

impl Named {
    fn parts(self) -> (Option<String>, TopicId) {
        match self {
            Named::Name(name) => (Some(name), TopicId::ZERO),
            Named::Id(id) => (None, id),
            Named::Both(name, id) => (Some(name), id),
            Named::Neither => (None, TopicId::ZERO),
        }
    }
}

/// The checks that do not need the controller.
fn precheck(
    image: &MetadataImage,
    requested: Vec<Named>,
    allows: impl Fn(Operation, &str) -> bool,
) -> Vec<Verdict> {
    let mut counts: BTreeMap<Named, usize> = BTreeMap::new();
    for named in &requested {
        *counts.entry(named.clone()).or_default() += 1;
    }
    // Count each topic id, whether it was given directly or by name.
    let mut ids: HashMap<TopicId, usize> = HashMap::new();
    let distinct = counts.keys().filter_map(|named| match named {
        Named::Id(id) => Some(*id),
        Named::Name(name) => image.topic_id(name),
        Named::Both(..) | Named::Neither => None,
    });
    for id in distinct {
        *ids.entry(id).or_default() += 1;
    }
    let mut answered = HashSet::new();
    let mut refused = HashSet::new();
    let mut verdicts = Vec::new();
    for named in requested {
        let is_duplicate = counts.get(&named).is_some_and(|count| *count > 1);
        let unique = matches!(named, Named::Name(_) | Named::Id(_));
        if is_duplicate && unique && !answered.insert(named.clone()) {
            continue;
        }
        verdicts.push(match named {
            Named::Neither => invalid(named, "Neither topic name nor id were specified."),
            Named::Both(..) => invalid(named, "You may not specify both topic name and topic id."),
            Named::Name(_) if is_duplicate => invalid(named, "Duplicate topic name."),
            Named::Id(_) if is_duplicate => invalid(named, "Duplicate topic id."),
            Named::Name(name) => precheck_name(image, name, &ids, &allows),
            Named::Id(id) => precheck_id(image, id, &ids, &allows),
        });
        // A topic that is given by both name and id gets only one error.
        let last = verdicts.last().filter(|last| last.outcome.is_err());
        let id = last.map_or(TopicId::ZERO, |last| last.id);
        if ids.get(&id).is_some_and(|count| *count > 1) && !refused.insert(id) {
            verdicts.pop();
        }
    }
    verdicts
}

fn timed_out(named: Named) -> Verdict {
    let (name, id) = named.parts();
    Verdict {
        name,
        id,
        outcome: Err(ErrorCode::RequestTimedOut.into()),
    }
}

fn invalid(named: Named, reason: &str) -> Verdict {
    let (name, id) = named.parts();
    Verdict {
        name,
        id,
        outcome: Err(ApiError::new(ErrorCode::InvalidRequest, reason)),
    }
}

fn precheck_name(
    image: &MetadataImage,
    name: String,
    ids: &HashMap<TopicId, usize>,
    allows: &impl Fn(Operation, &str) -> bool,
) -> Verdict {
    let refused = |name, error| Verdict {
        name: Some(name),
        id: TopicId::ZERO,
        outcome: Err(error),
    };
    if !allows(Operation::Describe, &name) {
        return refused(name, not_authorized());
    }
    let Some(id) = image.topic_id(&name) else {
        let unknown = ApiError::new(
            ErrorCode::UnknownTopicOrPartition,
            "This server does not host this topic-partition.",
        );
        return refused(name, unknown);
    };
    if !allows(Operation::Delete, &name) {
        return refused(name, not_authorized());
    }
    let outcome = match ids.get(&id) {
        Some(2..) => Err(ApiError::new(
            ErrorCode::InvalidRequest,
            "The provided topic name maps to an ID that was already supplied.",
        )),
        _ => Ok(()),
    };
    Verdict {
        name: Some(name),
        id,
        outcome,
    }
}

fn precheck_id(
    image: &MetadataImage,
    id: TopicId,
    ids: &HashMap<TopicId, usize>,
    allows: &impl Fn(Operation, &str) -> bool,
) -> Verdict {
    let verdict = |name: Option<&str>, outcome| Verdict {
        name: name.map(str::to_owned),
        id,
        outcome,
    };
    let Some(topic) = image.topic_by_id(id) else {
        return verdict(None, Err(unknown_id()));
    };
    let name = topic.name.as_ref();
    if !allows(Operation::Delete, name) {
        let visible_name = allows(Operation::Describe, name).then_some(name);
        return verdict(visible_name, Err(not_authorized()));
    }
    match ids.get(&id) {
        Some(2..) => verdict(
            Some(name),
            Err(ApiError::new(
                ErrorCode::InvalidRequest,
                "The provided topic name maps to an ID that was already supplied.",
            )),
        ),
        _ => verdict(Some(name), Ok(())),
    }
}

fn not_authorized() -> ApiError {
    ApiError::new(
        ErrorCode::TopicAuthorizationFailed,
        "Topic authorization failed.",
    )
}

fn unknown_id() -> ApiError {
    ApiError::new(
        ErrorCode::UnknownTopicId,
        "This server does not host this topic ID.",
    )
}

/// Deletes the topics that have no error yet, which the controller may still reject. Also returns the throttle time in milliseconds.
async fn delete(
    ctx: &RequestContext,
    mut verdicts: Vec<Verdict>,
    timeout_ms: i32,
) -> (Vec<Verdict>, i32) {
    let pending = |verdicts: &[Verdict]| {
        let allowed = verdicts.iter().filter(|verdict| verdict.outcome.is_ok());
        Vec::from_iter(allowed.map(|verdict| verdict.id))
    };
    let mut ids = pending(&verdicts);
    if !ids.is_empty() {
        // A negative timeout is unlimited.
        let limit = Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(u64::MAX) / 2);
        let hooks = &ctx.node.hooks;
        let mut refused = BTreeMap::from_iter(hooks.prepare_deletion(&ctx.node, &ids, limit).await);
        for verdict in verdicts.iter_mut().filter(|own| own.outcome.is_ok()) {
            if let Some(reason) = refused.remove(&verdict.id) {
                verdict.outcome = Err(ApiError::new(ErrorCode::PolicyViolation, reason));
            }
        }
        ids = pending(&verdicts);
    }
    if ids.is_empty() {
        return (verdicts, 0);
    }
    let count = ids.len();
    let command = Command::DeleteTopics(ids);
    let (reply, throttle_ms) = submit_with_quota(ctx, command, timeout_ms, REFUSED_SINCE).await;
    let deleted = match reply {
        Ok(Reply::DeleteTopics(results)) => results,
        Ok(_) => vec![Err(unexpected()); count],
        Err(error) => vec![Err(error); count],
    };
    let mut gone = Vec::new();
    let to_delete = verdicts
        .iter_mut()
        .filter(|verdict| verdict.outcome.is_ok());
    for (verdict, outcome) in to_delete.zip(deleted) {
        if outcome.is_ok() {
            let name = verdict.name.clone();
            gone.push(name.unwrap_or_else(|| verdict.id.to_string()));
        }
        verdict.outcome = outcome;
    }
    log_topic_change(ctx, "topics deleted", &gone);
    (verdicts, throttle_ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_controller::testing::{cluster_of, make, topic};

    fn name(name: &str) -> Named {
        Named::Name(name.to_owned())
    }

    fn summarize(verdicts: &[Verdict]) -> Vec<String> {
        let lines = verdicts.iter().map(|verdict| {
            let name = verdict.name.as_deref().unwrap_or("-");
            match &verdict.outcome {
                Ok(()) => format!("{name} deleted"),
                Err(error) => format!("{name} {error}"),
            }
        });
        lines.collect()
    }

    #[test]
    fn each_topic_is_judged_by_itself() {
        let mut image = cluster_of(&[(1, None)]);
        let created = make(
            &mut image,
            ["a", "b", "c", "hidden", "shown"]
                .map(|name| topic(name, 1, 1))
                .to_vec(),
        );
        let id = |at: usize| created[at].id;
        let unknown = TopicId(uuid::Uuid::from_u128(1));
        let allows = |operation, name: &str| match name {
            "hidden" => false,
            "shown" => operation == Operation::Describe,
            _ => true,
        };
        let requested = vec![
            name("a"),
            Named::Id(id(1)),
            name("c"),
            Named::Id(id(2)),
            name("none"),
            name("none2"),
            name("none2"),
            Named::Id(unknown),
            Named::Neither,
            Named::Both("a".into(), id(0)),
            name("hidden"),
            name("shown"),
            Named::Id(id(3)),
            Named::Id(id(4)),
        ];
        let twice =
            "INVALID_REQUEST: The provided topic name maps to an ID that was already supplied.";
        let denied = "TOPIC_AUTHORIZATION_FAILED: Topic authorization failed.";
        assert_eq!(
            summarize(&precheck(&image, requested, allows)),
            [
                "a deleted".to_owned(),
                "b deleted".to_owned(),
                format!("c {twice}"),
                "none UNKNOWN_TOPIC_OR_PARTITION: This server does not host this topic-partition."
                    .to_owned(),
                "none2 INVALID_REQUEST: Duplicate topic name.".to_owned(),
                "- UNKNOWN_TOPIC_ID: This server does not host this topic ID.".to_owned(),
                "- INVALID_REQUEST: Neither topic name nor id were specified.".to_owned(),
                "a INVALID_REQUEST: You may not specify both topic name and topic id.".to_owned(),
                format!("hidden {denied}"),
                format!("shown {denied}"),
                format!("- {denied}"),
                format!("shown {denied}"),
            ]
        );
    }

    #[test]
    fn deletion_that_is_switched_off_is_refused_in_two_ways() {
        let refused = |version| summarize(&refuse_all(version, vec![name("a")]));
        assert_eq!(
            refused(2),
            ["a INVALID_REQUEST: This version does not support topic deletion."]
        );
        assert_eq!(refused(3), ["a TOPIC_DELETION_DISABLED"]);
    }
}
