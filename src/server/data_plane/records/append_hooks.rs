//! Passes batches to the services' append hooks, such as schema validation, before a produce request appends anything.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::forwarded_produce::RequestIndex;
use crate::RequestContext;
use dohle_base::types::PartitionId;
use dohle_controller::records::ConfigResourceType;
use dohle_node::hooks::AppendChecks;
use dohle_protocol::messages::StrBytes;
use dohle_protocol::produce::{ProducePartitionResponse, ProduceRequest, RecordError};
use dohle_protocol::record_summary::RecordSummary;
use dohle_security::{Operation, ResourceType};

/// A batch to which at least one hook applies.
pub(super) struct Batch {
    place: RequestIndex,
    topic: Arc<str>,
    index: PartitionId,
    records: Bytes,
    checks: AppendChecks,
}

#[derive(Default)]
pub(super) struct Verdicts {
    pub(super) rejections: BTreeMap<RequestIndex, ProducePartitionResponse>,
    /// The summaries of the accepted batches.
    pub(super) summaries: BTreeMap<RequestIndex, RecordSummary>,
}

pub(super) fn select(ctx: &RequestContext, request: &ProduceRequest) -> Vec<Batch> {
    let (image, mut selected) = (ctx.node.peek_metadata(), Vec::new());
    for (topic_at, topic) in request.topics.iter().enumerate() {
        let name = match ctx.version {
            13.. => image
                .topic_by_id(topic.topic_id)
                .map_or("", |found| &*found.name),
            _ => topic.name.as_str(),
        };
        let configs = image.configs(ConfigResourceType::Topic, name);
        let checks = ctx.node.hooks.append_checks(configs);
        let Some(checks) = checks.filter(|_| ctx.may(Operation::Write, ResourceType::Topic, name))
        else {
            continue;
        };
        for (partition_at, partition) in topic.partitions.iter().enumerate() {
            selected.push(Batch {
                place: (topic_at, partition_at),
                topic: name.into(),
                index: partition.index,
                checks: checks.clone(),
                records: partition.records.clone().unwrap_or_default(),
            });
        }
    }
    selected
}

/// Validates the batches against their schemas. No later request of the connection starts meanwhile. To preserve that order, the caller must append
/// the batches before it awaits anything else.
pub(super) async fn check(ctx: &RequestContext, batches: Vec<Batch>) -> Verdicts {
    let (_unsettled, mut verdicts) = (ctx.unsettled.hold(), Verdicts::default());
    for batch in batches {
        let (place, index) = (batch.place, batch.index);
        // If this broker is neither the leader nor a proxy, reject the batch now. The broker could otherwise become the leader before the append, and store the batch
        // unvalidated.
        let partition = ctx.node.partition_by_name(&batch.topic, index);
        let is_proxy = || ctx.proxied_leader(&batch.topic, index).is_some();
        let partition = partition.and_then(|partition| match partition.leader_epoch() {
            Err(code) if !is_proxy() => Err(code),
            _ => Ok(partition),
        });
        let partition = match partition {
            Ok(partition) => partition,
            Err(code) => {
                verdicts
                    .rejections
                    .insert(place, ProducePartitionResponse::failed(index, code));
                continue;
            }
        };
        let verdict = batch.checks.run(&ctx.node, &batch.topic, &batch.records);
        let rejection = match verdict.await {
            Ok(summary) => {
                verdicts
                    .summaries
                    .extend(summary.map(|batch_summary| (place, batch_summary)));
                continue;
            }
            Err(rejection) => rejection,
        };
        partition.count_failed_produce();
        let record_errors =
            rejection
                .records
                .into_iter()
                .map(|(batch_index, message)| RecordError {
                    batch_index,
                    message: Some(StrBytes::from_string(message)),
                });
        let response = ProducePartitionResponse {
            record_errors: record_errors.collect(),
            error_message: Some(StrBytes::from_string(rejection.message)),
            ..ProducePartitionResponse::failed(index, rejection.code)
        };
        super::produce::append::count_append(ctx, &partition, batch.records.len(), Some(&response));
        verdicts.rejections.insert(place, response);
    }
    verdicts
}
