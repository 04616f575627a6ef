//! Passes the batches of topics with schema validation to the schema registry, before a produce request appends anything.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::RequestContext;
use dohle_base::config::schema_options::SchemaOptions;
use dohle_base::types::PartitionId;
use dohle_controller::records::ConfigResourceType;
use dohle_protocol::messages::StrBytes;
use dohle_protocol::produce::{ProducePartitionResponse, ProduceRequest, RecordError};
use dohle_protocol::record_summary::RecordSummary;
use dohle_runtime::schema_hook::Batch;
use dohle_security::{Operation, ResourceType};

/// The positions of a topic and a partition in the request.
type RequestIndex = (usize, usize);

#[derive(Default)]
pub(super) struct Verdicts {
    pub(super) rejections: BTreeMap<RequestIndex, ProducePartitionResponse>,
    /// The summaries of the accepted batches.
    pub(super) summaries: BTreeMap<RequestIndex, RecordSummary>,
}

pub(super) fn select(
    ctx: &RequestContext,
    request: &ProduceRequest,
) -> Vec<(RequestIndex, PartitionId, Batch)> {
    let (image, mut selected) = (ctx.node.metadata(), Vec::new());
    for (topic_at, topic) in request.topics.iter().enumerate() {
        let name = match ctx.version {
            13.. => image
                .topic_by_id(topic.topic_id)
                .map_or("", |found| &*found.name),
            _ => topic.name.as_str(),
        };
        let options = SchemaOptions::if_validating(image.configs(ConfigResourceType::Topic, name));
        let Some(options) =
            options.filter(|_| ctx.may(Operation::Write, ResourceType::Topic, name))
        else {
            continue;
        };
        for (partition_at, partition) in topic.partitions.iter().enumerate() {
            let batch = Batch {
                topic: name.into(),
                options: options.clone(),
                records: partition.records.clone().unwrap_or_default(),
            };
            selected.push(((topic_at, partition_at), partition.index, batch));
        }
    }
    selected
}

/// No later request of the connection starts meanwhile. The caller must append before it waits again.
pub(super) async fn check(
    ctx: &RequestContext,
    batches: Vec<(RequestIndex, PartitionId, Batch)>,
) -> Verdicts {
    let (_unsettled, mut verdicts) = (ctx.unsettled.hold(), Verdicts::default());
    let Some(service) = ctx.node.schemas.get() else {
        return verdicts;
    };
    for (place, index, batch) in batches {
        // Rejected here, because this broker could become the leader before the append.
        let partition = ctx.node.partition_by_name(&batch.topic, index);
        let partition =
            match partition.and_then(|partition| partition.leader_epoch().map(|_| partition)) {
                Ok(partition) => partition,
                Err(code) => {
                    verdicts
                        .rejections
                        .insert(place, ProducePartitionResponse::failed(index, code));
                    continue;
                }
            };
        let verdict = Arc::clone(&service).validate(Arc::clone(&ctx.node), batch);
        let rejection = match verdict.await {
            Ok(summary) => {
                verdicts.summaries.insert(place, summary);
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
        verdicts.rejections.insert(place, response);
    }
    verdicts
}
