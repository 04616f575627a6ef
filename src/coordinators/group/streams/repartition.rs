//! Derives the partition counts of repartition topics, before co-partitioning is enforced.
//!
//! A repartition topic gets the largest count among the inputs of its writers. Inputs that have no count yet are ignored, because a
//! topology can contain cycles (a foreign-key join is one). The result therefore depends on the order of evaluation, and Kafka has two
//! orders: the classic protocol follows the numbers of the reading subtopologies, and Kafka's brokers follow a hash of the writers' ids.
//!
//! New topics get the classic protocol's counts, so that an application can switch protocols in both directions. An existing topic keeps
//! its count if any order of evaluation yields that count.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::topology::{Subtopology, Topology, invalid};
use crate::consumer::Refusal;
use dohle_base::cold::{ColdSort, CollectMap};

pub(super) type PartitionCounts = BTreeMap<Arc<str>, i32>;

/// A repartition topic and its subtopologies, which are identified by their index in [`Graph::subtopologies`].
#[derive(Default)]
struct Edge {
    writers: Vec<usize>,
    readers: Vec<usize>,
}

struct Graph<'a> {
    /// In numerical order of their ids.
    subtopologies: Vec<&'a Subtopology>,
    edges: BTreeMap<&'a Arc<str>, Edge>,
    /// For each subtopology, the largest count among its source topics and its repartition topics with a fixed count.
    given: Vec<Option<i32>>,
}

/// The count of every repartition topic that the topology reads. `existing` returns the count of a topic in the cluster.
pub(super) fn partition_counts(
    topology: &Topology,
    existing: impl Fn(&str) -> Option<i32>,
) -> Result<PartitionCounts, Refusal> {
    let all = topology.subtopologies.iter();
    let read = all.flat_map(|subtopology| &subtopology.repartition_source_topics);
    let fixed = read.filter(|topic| topic.partitions != 0);
    let fixed = fixed.map(|topic| (topic.name.clone(), topic.partitions));
    let fixed: PartitionCounts = fixed.collect_map();
    let graph = Graph::new(topology, &fixed, &existing);
    let mut counts = graph.evaluate(&fixed)?;
    for (name, count) in &mut counts {
        let other = existing(name).filter(|found| found != count && !fixed.contains_key(name));
        if let Some(found) = other.filter(|found| graph.can_yield(name, *found, &fixed)) {
            *count = found;
        }
    }
    Ok(counts)
}

impl<'a> Graph<'a> {
    fn new(
        topology: &'a Topology,
        fixed: &PartitionCounts,
        existing: &impl Fn(&str) -> Option<i32>,
    ) -> Self {
        let mut subtopologies: Vec<&Subtopology> = topology.subtopologies.iter().collect();
        // The subtopologies are sorted by id as text. Kafka Streams' ids are decimal numbers, so a stable sort by length gives numerical order.
        subtopologies.cold_sort_by_key(|subtopology| subtopology.id.len());
        let mut edges: BTreeMap<_, Edge> = BTreeMap::new();
        let mut given = Vec::new();
        for (index, &one) in subtopologies.iter().enumerate() {
            for name in &one.repartition_sink_topics {
                edges.entry(name).or_default().writers.push(index);
            }
            for topic in &one.repartition_source_topics {
                edges.entry(&topic.name).or_default().readers.push(index);
            }
            let sources = one.source_topics.iter().filter_map(|name| existing(name));
            let repartitioned = one.repartition_source_topics.iter();
            let repartitioned = repartitioned.filter_map(|topic| fixed.get(&topic.name).copied());
            given.push(sources.chain(repartitioned).max());
        }
        Self {
            subtopologies,
            edges,
            given,
        }
    }

    /// Evaluates the topics in the order of the subtopologies that read them. Repeats as long as a pass determines the counts of further topics.
    fn evaluate(&self, fixed: &PartitionCounts) -> Result<PartitionCounts, Refusal> {
        let mut counts = fixed.clone();
        let mut largest_input = self.given.clone();
        let open = self.edges.iter();
        let open = open.filter(|(name, _)| !fixed.contains_key(**name));
        let mut open: Vec<_> = open.collect();
        open.cold_sort_by_key(|(_, edge)| edge.readers.first().copied());
        let mut before = usize::MAX;
        while open.len() < before {
            before = open.len();
            open.retain(|(name, edge)| {
                let writers = edge.writers.iter();
                let Some(count) = writers.filter_map(|at| *largest_input.get(*at)?).max() else {
                    return true;
                };
                counts.insert(Arc::clone(name), count);
                for reader in &edge.readers {
                    if let Some(largest) = largest_input.get_mut(*reader) {
                        *largest = Some(count).max(*largest);
                    }
                }
                false
            });
        }
        if open.iter().any(|(_, edge)| !edge.writers.is_empty()) {
            return Err(invalid(
                "Failed to compute number of partitions for all repartition topics. There may be loops in the topology that cannot be resolved.",
            ));
        }
        if !open.is_empty() {
            return Err(invalid(
                "Failed to compute number of partitions for all repartition topics, because a repartition source topic is never used as a sink topic.",
            ));
        }
        Ok(counts)
    }

    /// Whether the partition count `count` can propagate to the topic from upstream, without passing through a subtopology that has an input with
    /// more partitions.
    fn can_yield(&self, topic: &Arc<str>, count: i32, fixed: &PartitionCounts) -> bool {
        let (mut topics, mut visited) = (vec![topic], BTreeSet::new());
        while let Some(topic) = topics.pop() {
            let edge = self.edges.get(topic);
            for &writer in edge.into_iter().flat_map(|edge| &edge.writers) {
                let given = self.given.get(writer).copied().flatten();
                if given == Some(count) {
                    return true;
                }
                if given < Some(count) && visited.insert(writer) {
                    let writer = self.subtopologies.get(writer).into_iter();
                    let inputs =
                        writer.flat_map(|subtopology| &subtopology.repartition_source_topics);
                    let inputs = inputs.map(|input| &input.name);
                    topics.extend(inputs.filter(|name| !fixed.contains_key(*name)));
                }
            }
        }
        false
    }
}
