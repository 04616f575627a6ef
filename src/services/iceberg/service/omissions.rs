//! Reports the records that were deleted with their topic before they reached its table.
//!
//! Every replica reports the end of its closed log, so no producer can add to it afterward. The reports are merged in the table's record,
//! because the table's store may be the cause.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::engine::{Engine, LazyEngine};
use crate::records;
use crate::topic::TopicTable;
use dohle_base::cold::CollectMap;
use dohle_base::types::{NodeId, PartitionId};
use dohle_base::warn;
use dohle_controller::table_offsets::TableOffsets;
use dohle_controller::{MetadataDelta, MetadataImage};
use dohle_host::task::boxed;
use dohle_iceberg_logic::status::{Gap, GapCause, TableStatus};
use dohle_iceberg_logic::{Progress, Result};
use dohle_node::Node;
use dohle_partition_driver::partition::Partition;

const MAX_ATTEMPTS: u64 = 60;
const BACKOFF_STEP_MS: u64 = 100;
const MAX_LISTED_GAPS: usize = 10;

#[derive(Debug, Clone, Default, PartialEq, Eq, minicbor::Encode, minicbor::Decode)]
pub struct Omitted {
    #[n(0)]
    at_ms: i64,
    /// The table's offset and the log's end, by partition. The end of an offline partition is unknown.
    #[n(1)]
    partitions: BTreeMap<i32, (i64, Option<i64>)>,
}

impl Omitted {
    fn merge(&mut self, other: &Self) {
        for (partition, &(from, to)) in &other.partitions {
            let known = self.partitions.entry(*partition).or_default();
            *known = (known.0.max(from), known.1.max(to));
        }
    }

    pub(crate) fn describe(&self, status: &mut TableStatus) {
        for (&partition, &(from, to)) in &self.partitions {
            status.missing_offsets += to.map_or(0, |to| (to - from).max(0).unsigned_abs());
            if to.is_none_or(|to| from < to) && status.gaps.len() < MAX_LISTED_GAPS {
                status.gaps.push(Gap {
                    partition,
                    from,
                    to: to.unwrap_or(Gap::UNKNOWN_END),
                    cause: GapCause::Deleted,
                    at_ms: self.at_ms,
                });
            }
        }
    }
}

struct DeletedTopic {
    table: TopicTable,
    published: TableOffsets,
    replicas: BTreeMap<PartitionId, Arc<Partition>>,
}

#[derive(Default)]
pub(crate) struct Omissions {
    previous: Option<Arc<MetadataImage>>,
    deleted: Vec<DeletedTopic>,
}

impl Omissions {
    /// Finds the replicas of deleted topics while the broker still has them.
    pub(crate) fn before_metadata(
        &mut self,
        node: &Node,
        image: &Arc<MetadataImage>,
        delta: &MetadataDelta,
    ) {
        let Some(previous) = self.previous.replace(Arc::clone(image)) else {
            return;
        };
        for &id in delta.topics.keys() {
            if image.topic_by_id(id).is_none()
                && let Some(table) = TopicTable::of(&previous, id)
                && !table.options.delete_with_topic
            {
                let replicas = table
                    .topic
                    .partitions()
                    .filter_map(|(index, _)| Some((index, node.partitions.by_id(id, index).ok()?)))
                    .collect_map();
                let published = TableOffsets::published(&previous, id, table.name.clone());
                self.deleted.push(DeletedTopic {
                    table,
                    published,
                    replicas,
                });
            }
        }
    }

    pub(crate) fn on_metadata(&mut self, node: &Node, engine: &LazyEngine) {
        for DeletedTopic {
            table,
            published,
            replicas,
        } in self.deleted.drain(..)
        {
            let mut omitted = Omitted {
                at_ms: node.now().0,
                partitions: BTreeMap::new(),
            };
            for (index, state) in table.topic.partitions() {
                let to = match replicas.get(&index) {
                    _ if state.leader == NodeId::NONE => None,
                    Some(replica) if state.leader == node.id => Some(replica.offsets().log_end.0),
                    Some(replica) => Some(replica.offsets().high_watermark.0),
                    None => continue,
                };
                let from = published.offset(index).0;
                if to.is_none_or(|to| from < to) {
                    omitted.partitions.insert(index.0, (from, to));
                }
            }
            if omitted.partitions.is_empty() {
                continue;
            }
            warn!(topic = %table.topic.name, table = table.name.as_str(), partitions = omitted.partitions.len(), "the table may lack the last records of its deleted topic; see `dohle tables describe`");
            if let Some(engine) = engine.running() {
                engine
                    .runtime
                    .spawn(boxed(report(Arc::clone(&engine), table, omitted)));
            }
        }
    }
}

async fn report(engine: Arc<Engine>, table: TopicTable, mut omitted: Omitted) {
    save(&engine.node, &table, &omitted).await;
    // The committer may have been stopped between its last commit and the publication of the offsets.
    if let Some(loaded) = engine.catalogs.inspect(&table.name).await
        && let Ok(Some(progress)) = Progress::of(&loaded.metadata)
    {
        for (partition, (from, _)) in &mut omitted.partitions {
            *from = progress
                .positions
                .get(partition)
                .map_or(0, |position| position.offset);
        }
        save(&engine.node, &table, &omitted).await;
    }
}

/// Retries, because all replicas change the record at the same time.
async fn save(node: &Node, table: &TopicTable, omitted: &Omitted) {
    for attempt in 1..=MAX_ATTEMPTS {
        if try_save(node, table, omitted).await.is_ok() {
            return;
        }
        let backoff_ms = rand::random::<u64>() % (attempt * BACKOFF_STEP_MS);
        sleep(Duration::from_millis(backoff_ms)).await;
    }
    warn!(table = table.name.as_str(), offsets = ?omitted.partitions, "cannot store the table's gaps");
}

async fn try_save(node: &Node, table: &TopicTable, omitted: &Omitted) -> Result<()> {
    let image = records::current_image(node).await?;
    let record = records::get(&image, &table.name)?;
    let Some(old) = record
        .filter(|record| record.topic_id == table.topic.id.to_string() && !record.is_dropping)
    else {
        return Ok(());
    };
    let mut new = old.clone();
    new.omitted
        .get_or_insert_with(|| omitted.clone())
        .merge(omitted);
    if new == old {
        return Ok(());
    }
    records::replace(node, &image, &table.name, Some(&new)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_offsets_of_all_reports_count() {
        let report = |partitions: [_; 3]| Omitted {
            at_ms: 1,
            partitions: (0..).zip(partitions).collect(),
        };
        let mut omitted = report([(2, Some(9)), (0, Some(4)), (7, None)]);
        omitted.merge(&report([(3, Some(8)), (4, Some(4)), (0, None)]));
        let mut status = TableStatus::default();
        omitted.describe(&mut status);
        let gaps = status
            .gaps
            .iter()
            .map(|gap| (gap.partition, gap.from, gap.to));
        assert_eq!(Vec::from_iter(gaps), [(0, 3, 9), (2, 7, Gap::UNKNOWN_END)]);
        assert_eq!(status.missing_offsets, 6);
    }
}
