//! `Partition`, `Log` and the gauges of `ReplicaManager`. As in Kafka, a follower reports 0 for everything about the ISR.

use std::sync::Arc;

use crate::page::Page;
use dohle_base::cold::ColdSort;
use dohle_controller::PartitionState;
use dohle_node::Node;
use dohle_partition_driver::partition::Partition;

#[derive(Clone, Copy, Default)]
struct Leadership {
    is_leader: bool,
    is_reassigning: bool,
    replication_factor: usize,
    in_sync: usize,
    min_in_sync: usize,
}

impl Leadership {
    fn of(state: &PartitionState, min_insync_replicas: i32) -> Self {
        Self {
            is_leader: true,
            is_reassigning: state.is_reassigned(),
            replication_factor: state.replication_factor(),
            in_sync: state.isr.len(),
            min_in_sync: usize::try_from(min_insync_replicas)
                .unwrap_or(1)
                .min(state.replicas.len()),
        }
    }

    fn is_under_replicated(self) -> bool {
        self.in_sync < self.replication_factor
    }

    fn is_under_min_isr(self) -> bool {
        self.in_sync < self.min_in_sync
    }

    fn is_at_min_isr(self) -> bool {
        self.is_leader && self.in_sync == self.min_in_sync
    }
}

/// This broker's replicas at one moment. Copies for `observer.topics` are not replicas.
pub(crate) struct Replicas {
    online: Vec<(Arc<Partition>, Leadership)>,
    offline: usize,
}

impl Replicas {
    pub(crate) fn of(node: &Node) -> Self {
        let (image, mut online) = (node.metadata(), Vec::new());
        for partition in node.partitions.all() {
            if let Some(state) = image.partition(&partition.topic, partition.index)
                && state.replicas.contains(&node.id)
                && partition.is_online()
            {
                let leadership = match state.leader == node.id {
                    true => Leadership::of(state, partition.config().min_insync_replicas),
                    false => Leadership::default(),
                };
                online.push((partition, leadership));
            }
        }
        // A full page omits the same partitions in every scrape.
        online.cold_sort_by_key(|(partition, leadership)| {
            (
                !leadership.is_under_min_isr(),
                partition.topic_id,
                partition.index,
            )
        });
        Self {
            online,
            offline: node.partitions.offline_count(),
        }
    }

    pub(crate) fn render_totals(&self, page: &mut Page) {
        let count = |is: fn(Leadership) -> bool| {
            self.online
                .iter()
                .filter(|(_, leadership)| is(*leadership))
                .count()
        };
        for (name, count) in [
            ("partitioncount", self.online.len() + self.offline),
            ("leadercount", count(|leadership| leadership.is_leader)),
            (
                "reassigningpartitions",
                count(|leadership| leadership.is_reassigning),
            ),
            (
                "underreplicatedpartitions",
                count(Leadership::is_under_replicated),
            ),
            (
                "underminisrpartitioncount",
                count(Leadership::is_under_min_isr),
            ),
            ("atminisrpartitioncount", count(Leadership::is_at_min_isr)),
        ] {
            page.gauge(&format!("server_replicamanager_{name}"), &[], count as f64);
        }
    }

    /// Adds either the healthy partitions or the others.
    pub(crate) fn render_each(&self, page: &mut Page, healthy: bool) {
        for (partition, leadership) in &self.online {
            let is_healthy = !leadership.is_under_replicated() && !leadership.is_under_min_isr();
            if is_healthy != healthy || !page.admit() {
                continue;
            }
            let (offsets, index) = (partition.offsets(), partition.index.to_string());
            for (name, value) in [
                (
                    "cluster_partition_replicascount",
                    leadership.replication_factor as f64,
                ),
                (
                    "cluster_partition_insyncreplicascount",
                    leadership.in_sync as f64,
                ),
                (
                    "cluster_partition_underreplicated",
                    f64::from(leadership.is_under_replicated()),
                ),
                (
                    "cluster_partition_underminisr",
                    f64::from(leadership.is_under_min_isr()),
                ),
                (
                    "cluster_partition_atminisr",
                    f64::from(leadership.is_at_min_isr()),
                ),
                (
                    "cluster_partition_laststableoffsetlag",
                    partition.last_stable_offset_lag() as f64,
                ),
                ("log_log_logstartoffset", offsets.log_start.0 as f64),
                ("log_log_logendoffset", offsets.log_end.0 as f64),
                ("log_log_size", offsets.size_bytes as f64),
                ("log_log_numlogsegments", offsets.segments as f64),
            ] {
                page.gauge(
                    name,
                    &[("topic", &*partition.topic), ("partition", index.as_str())],
                    value,
                );
            }
        }
    }
}
