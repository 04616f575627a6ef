//! dohle's diagnostics on clients and groups, returned on request in a tagged field of DescribeCluster (`common/explain/diagnostics.rs`).
//!
//! Clients and their addresses require Describe on the cluster. A group or topic requires Describe on that group or topic.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;

use crate::RequestContext;
use dohle_base::cold::CollectMap;
use dohle_coordinator_driver::internal_topics::missing_replicas;
use dohle_explain::client_state::NameKind;
use dohle_explain::damage;
use dohle_explain::diagnostics::{Question, TAG};
use dohle_explain::internal_topics;
use dohle_explain::legacy_clients;
use dohle_explain::{low_space, memory, slow_replicas, stalled_disk};
use dohle_node::monitoring::memory_report;
use dohle_partition_driver::storage::disk_monitor;
use dohle_partition_driver::storage::repairs::status::damaged_replicas;
use dohle_security::authorizer::CLUSTER;
use dohle_security::{Operation, ResourceType};

fn slow_replicas_field(
    ctx: &RequestContext,
    request: &BTreeMap<i32, Bytes>,
) -> Option<(i32, Bytes)> {
    let topic = str::from_utf8(request.get(&slow_replicas::TAG)?).ok()?;
    let is_allowed = ctx.authorize(Operation::Describe, ResourceType::Cluster, CLUSTER)
        && (topic.is_empty() || ctx.authorize(Operation::Describe, ResourceType::Topic, topic));
    let report = is_allowed.then(|| {
        dohle_host::long_work::for_partitions(ctx.node.metadata().partition_count(), || {
            dohle_node::monitoring::slow_replicas::report(&ctx.node, topic, |name| {
                ctx.may(Operation::Describe, ResourceType::Topic, name)
            })
        })
    })?;
    Some((slow_replicas::TAG, json(report)?.into()))
}

/// Returns the tagged fields of the response.
pub fn answer(ctx: &RequestContext, tagged_fields: &BTreeMap<i32, Bytes>) -> BTreeMap<i32, Bytes> {
    let question = tagged_fields
        .get(&TAG)
        .and_then(|text| serde_json::from_slice(text).ok());
    let diagnostics = question.and_then(|question| diagnose(ctx, question));
    let mut fields: BTreeMap<_, _> = diagnostics
        .map(|diagnostics| (TAG, diagnostics.into()))
        .into_iter()
        .collect_map();
    if tagged_fields.contains_key(&stalled_disk::TAG)
        && ctx.authorize(Operation::Describe, ResourceType::Cluster, CLUSTER)
    {
        let disks = json(disk_monitor::stalled_disks(&ctx.node.replicas));
        fields.extend(disks.map(|disks| (stalled_disk::TAG, disks.into())));
    }
    fields.extend(slow_replicas_field(ctx, tagged_fields));
    if tagged_fields.contains_key(&low_space::TAG)
        && ctx.authorize(Operation::Describe, ResourceType::Cluster, CLUSTER)
    {
        let dirs = json(disk_monitor::low_space(&ctx.node.replicas));
        fields.extend(dirs.map(|dirs| (low_space::TAG, dirs.into())));
    }
    if tagged_fields.contains_key(&internal_topics::TAG)
        && ctx.authorize(Operation::Describe, ResourceType::Cluster, CLUSTER)
    {
        let topics = json(missing_replicas(&ctx.node.cluster));
        fields.extend(topics.map(|topics| (internal_topics::TAG, topics.into())));
    }
    if tagged_fields.contains_key(&memory::TAG)
        && ctx.authorize(Operation::Describe, ResourceType::Cluster, CLUSTER)
    {
        let report = json(visible_memory(ctx));
        fields.extend(report.map(|report| (memory::TAG, report.into())));
    }
    if tagged_fields.contains_key(&legacy_clients::TAG)
        && ctx.authorize(Operation::Describe, ResourceType::Cluster, CLUSTER)
    {
        let usages = json(
            ctx.node
                .clients
                .legacy
                .recent(dohle_host::monotonic_clock()),
        );
        fields.extend(usages.map(|usages| (legacy_clients::TAG, usages.into())));
    }
    if tagged_fields.contains_key(&damage::TAG) {
        fields.extend(damaged(ctx).map(|replicas| (damage::TAG, replicas.into())));
    }
    fields
}

fn damaged(ctx: &RequestContext) -> Option<Vec<u8>> {
    const MAX_REPLICAS: usize = 1000;
    const MAX_FILES: usize = 100;
    let is_allowed = |resource, name: &str| ctx.authorize(Operation::Describe, resource, name);
    let mut replicas =
        is_allowed(ResourceType::Cluster, CLUSTER).then(|| damaged_replicas(&ctx.node.replicas))?;
    replicas.retain(|replica| is_allowed(ResourceType::Topic, &replica.topic));
    replicas.truncate(MAX_REPLICAS);
    for replica in &mut replicas {
        replica.files.truncate(MAX_FILES);
    }
    json(replicas)
}

fn json(diagnostics: impl Serialize) -> Option<Vec<u8>> {
    serde_json::to_vec(&diagnostics).ok()
}

fn visible_memory(ctx: &RequestContext) -> memory::Report {
    let mut report = memory_report::of(&ctx.node);
    report.hide_names_unless(&|kind, name| {
        let resource = match kind {
            NameKind::Topic => ResourceType::Topic,
            NameKind::Group => ResourceType::Group,
            NameKind::TransactionalId => ResourceType::TransactionalId,
        };
        ctx.may(Operation::Describe, resource, name)
    });
    report
}

fn diagnose(ctx: &RequestContext, question: Question) -> Option<Vec<u8>> {
    let is_allowed = |resource, name: &str| ctx.authorize(Operation::Describe, resource, name);
    match question {
        Question::Clients => is_allowed(ResourceType::Cluster, CLUSTER).then(|| {
            let mut clients = ctx.node.clients.shown();
            for client in &mut clients {
                let topics = &mut client.topics;
                topics.retain(|topic| is_allowed(ResourceType::Topic, &topic.topic));
            }
            json(clients)
        })?,
        Question::Health => {
            is_allowed(ResourceType::Cluster, CLUSTER).then(|| json(ctx.node.health()))?
        }
        Question::Rebalance(group) => {
            let is_allowed = is_allowed(ResourceType::Group, &group);
            is_allowed
                .then(|| json(ctx.node.groups.rebalance(&group, ctx.node.now())))
                .flatten()
        }
    }
}
