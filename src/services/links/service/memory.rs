//! Sizes the fetches of cluster links by the memory budget, and charges their responses to it.
//!
//! A fetch leases nothing in advance, because most fetches of a link that has caught up return no records.

use dohle_base::memory::{Lease, Purpose, budget};
use dohle_client::Read;
use dohle_node::Node;
use dohle_protocol::messages::FetchResponse;

const MIN_FETCH_BYTES: usize = 256 << 10;
const MAX_FETCH_BYTES: usize = 10 << 20;

/// The response size for one of a link's concurrent fetches. Half of the available memory remains for the copies that writing the records creates.
pub(super) fn fetch_bytes(node: &Node, fetches: usize) -> i32 {
    let fetches = (node.metadata().links().links().count() * fetches).max(1);
    (budget().available_bytes(Purpose::Links) / 2 / fetches).clamp(MIN_FETCH_BYTES, MAX_FETCH_BYTES)
        as i32
}

pub(super) fn charge_response(response: &FetchResponse) -> Lease {
    let partitions = response
        .responses
        .iter()
        .flat_map(|topic| &topic.partitions);
    budget().charge(
        Purpose::Links,
        partitions
            .filter_map(|partition| Some(partition.records.as_ref()?.len()))
            .sum(),
    )
}

/// A reverse link holds the records as fetched, and again in its producer's batches.
pub(super) fn charge_reads(reads: &[Read]) -> Lease {
    let sizes = reads.iter().map(|read| match read {
        Read::Records(fetched) => 2 * fetched.records.len(),
        Read::Gone { .. } => 0,
    });
    budget().charge(Purpose::Links, sizes.sum())
}
