//! Maps each process's endpoint to the partitions whose state it holds, so that processes can route interactive queries.
//!
//! The threads of a process share an endpoint and are reported as one entry.

use std::collections::BTreeMap;

use super::command::Served;
use super::draft::Draft;
use super::records::Endpoint;
use super::task::Role;
use super::topology::Topology;
use dohle_base::cold::ColdSort;

pub(super) fn served(draft: &Draft, topology: &Topology) -> BTreeMap<Endpoint, Served> {
    let mut all: BTreeMap<Endpoint, Served> = BTreeMap::new();
    for member in draft.group.members() {
        let Some(endpoint) = &member.metadata.endpoint else {
            continue;
        };
        let served = all.entry(endpoint.clone()).or_default();
        for (role, task) in member.current.assigned.keys() {
            let topics = match role {
                Role::Active => &mut served.active,
                Role::Standby | Role::Warmup => &mut served.standby,
            };
            let subtopology = topology.subtopology(&task.subtopology);
            for name in subtopology.into_iter().flat_map(|entry| entry.inputs()) {
                // A topic may have fewer partitions than its subtopology has tasks.
                let count = draft.cluster.image.topic(name).map(|t| t.partition_count());
                if usize::try_from(task.partition).is_ok_and(|at| Some(at) < count) {
                    topics.entry(name.clone()).or_default().push(task.partition);
                }
            }
        }
    }
    for served in all.values_mut() {
        for partitions in served
            .active
            .values_mut()
            .chain(served.standby.values_mut())
        {
            partitions.cold_sort();
        }
    }
    all
}
