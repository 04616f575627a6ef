//! The damage on this broker, for metrics, health checks and commands.

use std::sync::atomic::Ordering;

use crate::Replicas;
use crate::partition::Partition;
use dohle_base::cold::ColdSort;
use dohle_base::metrics::{Samples, table};
use dohle_explain::damage::{DamagedFile, DamagedReplica, OffsetRange, RepairState};
use dohle_partition_logic::repair::RepairStatus;

/// If any replica is damaged, locks every partition in turn.
pub fn damaged_replicas(replicas: &Replicas) -> Vec<DamagedReplica> {
    if !replicas.repairs.signals.is_any_damaged() {
        return Vec::new();
    }
    let damaged = replicas
        .partitions
        .all()
        .into_iter()
        .filter_map(|partition| {
            let report = partition.damage_report()?;
            Some(DamagedReplica {
                broker: replicas.cluster.id.0,
                topic: partition.topic.to_string(),
                partition: partition.index.0,
                state: match report.status {
                    RepairStatus::Repairing => RepairState::Repairing,
                    RepairStatus::Waiting(nodes) => {
                        RepairState::Waiting(nodes.iter().map(|node| node.0).collect())
                    }
                    RepairStatus::NoCopy => RepairState::NoCopy,
                    RepairStatus::Failing(error) => RepairState::Failing(error),
                },
                files: report.ranges.iter().map(DamagedFile::from).collect(),
                alternatives: report.alternatives,
                held: Some(report.held),
            })
        });
    let mut damaged: Vec<DamagedReplica> = damaged.collect();
    damaged.cold_sort_by(|first, other| {
        (&first.topic, first.partition).cmp(&(&other.topic, other.partition))
    });
    damaged
}

/// The number of damaged replicas whose repair may need another broker. Excludes replicas for which no intact copy exists, because waiting does not
/// help them.
pub fn repairable_replicas(replicas: &Replicas) -> usize {
    damaged_replicas(replicas)
        .iter()
        .filter(|replica| replica.state != RepairState::NoCopy)
        .count()
}

pub fn damaged_ranges(partition: &Partition) -> Vec<OffsetRange> {
    let ranges = partition
        .damage_report()
        .map_or(Vec::new(), |report| report.ranges);
    ranges
        .iter()
        .filter_map(|range| DamagedFile::from(range).offsets)
        .collect()
}

pub fn collect(replicas: &Replicas, samples: &mut Samples) {
    let (damaged, repairs) = (damaged_replicas(replicas), &replicas.repairs);
    for label in RepairState::LABELS {
        let count = damaged
            .iter()
            .filter(|replica| replica.state.label() == label)
            .count();
        samples.push(table::LOG_DAMAGED_REPLICAS, &[label], count as f64);
    }
    for (metric, counter) in [
        (table::LOG_DAMAGE_FOUND, &repairs.signals.ranges_found),
        (
            table::LOG_SEGMENTS_REPAIRED,
            &repairs.signals.segments_repaired,
        ),
        (table::LOG_SCRUBBED_BYTES, &repairs.scrubber.bytes),
    ] {
        samples.push(metric, &[], counter.load(Ordering::Relaxed) as f64);
    }
    let last_pass_ms = repairs.scrubber.last_pass_ms.load(Ordering::Relaxed);
    samples.push(
        table::LOG_SCRUB_LAST_PASS,
        &[],
        last_pass_ms as f64 / 1000.0,
    );
}
