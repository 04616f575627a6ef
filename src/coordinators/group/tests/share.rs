//! Transcript syntax for share groups.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use super::consumer::{name, partitions, show_partitions};
use super::harness::Harness;
use super::transcript::Line;
use crate::command::{Reply, Request};
use crate::consumer::Refusal;
use crate::share::command::{
    AlterOffsets, InitializeState, ShareGroupHeartbeat, ShareGroupHeartbeatReply, ShareReply,
    ShareRequest,
};
use crate::share::records::{NamedPartitions, ShareRecord, StateTopics};
use dohle_controller::image::MetadataImage;

pub(super) fn request(line: &Line, harness: &Harness) -> Option<Request> {
    let image = &harness.image;
    let request = match line.words[0].as_str() {
        "share-beat" => ShareRequest::Heartbeat(ShareGroupHeartbeat {
            group_id: line.group(),
            member_id: line.words[2].as_str().into(),
            member_epoch: line.number("epoch", 0) as i32,
            rack_id: None,
            subscribed_topic_names: line.text("topics").map(|_| line.list("topics")),
            client_id: "c".into(),
            client_host: "/127.0.0.1".into(),
        }),
        "describe-share" => {
            let ids = line.words[1..].iter().map(|id| id.as_str().into());
            ShareRequest::Describe(ids.collect())
        }
        "made" | "not-made" => ShareRequest::Initialized {
            group_id: line.group(),
            partitions: partitions(&listed(line), image),
            is_done: line.words[0] == "made",
        },
        "state-topics" => ShareRequest::StateTopics(line.group()),
        "alter-offsets" => {
            let mut topics: BTreeMap<Arc<str>, BTreeMap<i32, i64>> = BTreeMap::new();
            for word in listed(line) {
                let (partition, offset) = word.split_once('@').unwrap();
                let (topic, partition) = partition.rsplit_once('-').unwrap();
                let offsets = topics.entry(topic.into()).or_default();
                offsets.insert(partition.parse().unwrap(), offset.parse().unwrap());
            }
            ShareRequest::AlterOffsets(AlterOffsets {
                group_id: line.group(),
                topics,
            })
        }
        "delete-share-offsets" => ShareRequest::DeleteOffsets {
            group_id: line.group(),
            topics: Some(listed(line)).filter(|topics| !topics.is_empty()),
        },
        "share-offsets-deleted" => {
            let topics = listed(line).into_iter();
            ShareRequest::OffsetsDeleted {
                group_id: line.group(),
                topics: topics.map(|name| image.topic_id(&name).unwrap()).collect(),
            }
        }
        _ => return None,
    };
    Some(Request::Share(Box::new(request)))
}

fn listed(line: &Line) -> Vec<Arc<str>> {
    let words = line.words[2..].iter();
    words.map(|word| word.as_str().into()).collect()
}

fn show_initialization(request: &InitializeState, image: &MetadataImage) -> String {
    let mut out = format!("epoch={}", request.state_epoch);
    for (topic, partitions) in &request.partitions {
        for (partition, offset) in partitions {
            write!(out, " {}-{partition}@{offset}", name(*topic, image)).unwrap();
        }
    }
    out
}

fn show_state(state: &StateTopics) -> String {
    let list = |topics: &BTreeMap<_, NamedPartitions>| {
        let topics = topics.values();
        let mut shown: Vec<_> = topics
            .map(|topic| format!("{}{:?}", topic.name, topic.partitions))
            .collect();
        shown.sort();
        shown.join(" ")
    };
    let mut deleting: Vec<&str> = state.deleting.values().map(|name| &**name).collect();
    deleting.sort_unstable();
    format!(
        "makes [{}] has [{}] deletes [{}]",
        list(&state.initializing),
        list(&state.initialized),
        deleting.join(" ")
    )
}

pub(super) fn show_record(record: &ShareRecord, image: &MetadataImage) -> String {
    match record {
        ShareRecord::Group(Some(group)) => format!("epoch={}", group.epoch),
        ShareRecord::TargetMetadata(Some(target)) => format!("target epoch={}", target.epoch),
        ShareRecord::Member(id, Some(member)) => {
            let names: Vec<&str> = member.subscribed_topic_names.iter().map(|n| &**n).collect();
            format!("member {id} {}", names.join(" "))
        }
        ShareRecord::Target(id, Some(target)) => {
            format!("target {id} {}", show_partitions(target, image))
        }
        ShareRecord::Current(id, Some(current)) => {
            let assigned = show_partitions(&current.assigned, image);
            format!("current {id} epoch={} {assigned}", current.epoch)
        }
        ShareRecord::State(Some(state)) => show_state(state),
        ShareRecord::Group(None) => "gone".into(),
        ShareRecord::TargetMetadata(None) => "target gone".into(),
        ShareRecord::Member(id, None) => format!("member {id} gone"),
        ShareRecord::Target(id, None) => format!("target {id} gone"),
        ShareRecord::Current(id, None) => format!("current {id} gone"),
        ShareRecord::State(None) => "state gone".into(),
    }
}

fn show_refusal(refusal: &Refusal) -> String {
    format!("{} ({})", refusal.error, refusal.message)
}

/// `None` for replies that do not concern share groups.
pub(super) fn show_reply(reply: &Reply, image: &MetadataImage) -> Option<String> {
    let Reply::Share(reply) = reply else {
        return None;
    };
    let mut shown = match reply {
        ShareReply::Heartbeat(reply) => show_heartbeat(reply, image),
        ShareReply::Describe(groups) => {
            let mut out = "describe".to_owned();
            for group in groups {
                let (epoch, target) = (group.epoch, group.assignment_epoch);
                let (id, error, state) = (&group.group_id, group.error, group.state);
                let message = group.message.as_deref().unwrap_or_default();
                write!(
                    out,
                    "\n   {id} {error} {state} epoch={epoch} target={target} {message}"
                )
                .unwrap();
                for member in &group.members {
                    let assigned = member.assigned.iter();
                    let assigned: String = assigned
                        .map(|one| format!("{}{:?}", one.topic, one.partitions))
                        .collect();
                    let (id, epoch) = (&member.member_id, member.epoch);
                    write!(out, "\n      {id} epoch={epoch} {assigned}").unwrap();
                }
            }
            out
        }
        ShareReply::Done(Ok(())) => "done".into(),
        ShareReply::StateTopics(topics) => format!("has {}", show_partitions(topics, image)),
        ShareReply::AlterOffsets(Ok(request)) => {
            format!("make {}", show_initialization(request, image))
        }
        ShareReply::DeleteOffsets(Ok(topics)) => {
            format!("delete {}", show_partitions(topics, image))
        }
        ShareReply::Done(Err(refusal))
        | ShareReply::AlterOffsets(Err(refusal))
        | ShareReply::DeleteOffsets(Err(refusal)) => show_refusal(refusal),
    };
    shown.push('\n');
    Some(shown)
}

fn show_heartbeat(reply: &ShareGroupHeartbeatReply, image: &MetadataImage) -> String {
    let mut out = format!("beat {}", reply.error);
    if let Some(message) = &reply.message {
        write!(out, " ({message})").unwrap();
    }
    if !reply.error.is_error() {
        let (epoch, again) = (reply.member_epoch, reply.heartbeat_interval_ms);
        write!(out, " epoch={epoch} again={again}").unwrap();
    }
    if let Some(assignment) = &reply.assignment {
        write!(out, " {}", show_partitions(assignment, image)).unwrap();
    }
    if let Some(request) = &reply.initialize {
        write!(out, " make {}", show_initialization(request, image)).unwrap();
    }
    out
}
