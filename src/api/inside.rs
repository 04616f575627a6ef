//! What dohle tells of its clients and groups in a tagged field of DescribeCluster, to whoever asks for it there (`explain/inside.rs`).
//!
//! Clients and their addresses are shown to those who may describe the cluster, a group or a topic to those who may describe it.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;

use super::RequestContext;
use crate::explain::damage;
use crate::explain::inside::{Question, TAG};
use crate::explain::{low_space, stalled_disk};
use crate::runtime::disk_monitor;
use crate::runtime::repairs::status::damaged_replicas;
use crate::security::authorizer::CLUSTER;
use crate::security::{Operation, ResourceType};

/// The tagged fields of the reply.
pub(super) fn answer(ctx: &RequestContext, asked: &BTreeMap<i32, Bytes>) -> BTreeMap<i32, Bytes> {
    let question = asked
        .get(&TAG)
        .and_then(|text| serde_json::from_slice(text).ok());
    let told = question.and_then(|question| tell(ctx, question));
    let mut fields: BTreeMap<_, _> = told.map(|told| (TAG, told.into())).into_iter().collect();
    if asked.contains_key(&stalled_disk::TAG)
        && ctx.authorize(Operation::Describe, ResourceType::Cluster, CLUSTER)
    {
        let disks = json(disk_monitor::stalled_disks(&ctx.node));
        fields.extend(disks.map(|disks| (stalled_disk::TAG, disks.into())));
    }
    if asked.contains_key(&low_space::TAG)
        && ctx.authorize(Operation::Describe, ResourceType::Cluster, CLUSTER)
    {
        let dirs = json(disk_monitor::low_space(&ctx.node));
        fields.extend(dirs.map(|dirs| (low_space::TAG, dirs.into())));
    }
    if asked.contains_key(&damage::TAG) {
        fields.extend(damaged(ctx).map(|replicas| (damage::TAG, replicas.into())));
    }
    fields
}

fn damaged(ctx: &RequestContext) -> Option<Vec<u8>> {
    const MAX_REPLICAS: usize = 1000;
    const MAX_FILES: usize = 100;
    let may = |resource, name: &str| ctx.authorize(Operation::Describe, resource, name);
    let mut replicas = may(ResourceType::Cluster, CLUSTER).then(|| damaged_replicas(&ctx.node))?;
    replicas.retain(|replica| may(ResourceType::Topic, &replica.topic));
    replicas.truncate(MAX_REPLICAS);
    for replica in &mut replicas {
        replica.files.truncate(MAX_FILES);
    }
    json(replicas)
}

fn json(told: impl Serialize) -> Option<Vec<u8>> {
    serde_json::to_vec(&told).ok()
}

fn tell(ctx: &RequestContext, question: Question) -> Option<Vec<u8>> {
    let may = |resource, name: &str| ctx.authorize(Operation::Describe, resource, name);
    match question {
        Question::Clients => may(ResourceType::Cluster, CLUSTER).then(|| {
            let mut clients = ctx.node.clients.shown();
            for client in &mut clients {
                let topics = &mut client.topics;
                topics.retain(|one| may(ResourceType::Topic, &one.topic));
            }
            json(clients)
        })?,
        Question::Health => may(ResourceType::Cluster, CLUSTER).then(|| json(ctx.node.health()))?,
        Question::Rebalance(group) => {
            let may = may(ResourceType::Group, &group);
            may.then(|| json(ctx.node.groups.rebalance(&group, ctx.node.now())))
                .flatten()
        }
    }
}
