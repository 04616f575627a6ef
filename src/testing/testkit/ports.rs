//! Reserves loopback ports for the lifetime of the test process, so that no other test takes the port of a stopped broker.
//!
//! The ports lie below the range that Linux assigns to outgoing connections. A process claims a block by listening on its first port, and hands out
//! each of the other ports once.

use std::net::TcpListener;
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use anyhow::{Context as _, Result};

/// The distances from a node's Kafka port to each of its ports, as in `dohle cluster --help`.
const OFFSETS: [u16; 3] = [0, 100, 200];
const BLOCK_WIDTH: u16 = 100;
const BLOCK_PORTS: usize = 300;
const PORTS: Range<u16> = 10_000..32_400;

struct Reserved {
    claims: Vec<TcpListener>,
    /// The remaining Kafka ports of the newest block.
    unused: Range<u16>,
    single: Vec<u16>,
}

static RESERVED: Mutex<Reserved> = Mutex::new(Reserved {
    claims: Vec::new(),
    unused: 0..0,
    single: Vec::new(),
});

fn listen(port: u16) -> Option<TcpListener> {
    TcpListener::bind(("127.0.0.1", port)).ok()
}

impl Reserved {
    fn take(&mut self, nodes: u16) -> Result<u16> {
        loop {
            if self.unused.len() < usize::from(nodes) {
                let mut blocks = PORTS.step_by(BLOCK_PORTS);
                let (first, claim) = blocks
                    .find_map(|first| Some((first, listen(first)?)))
                    .context("all ports for tests are reserved")?;
                self.claims.push(claim);
                self.unused = first + 1..first + BLOCK_WIDTH;
            }
            let first = self.unused.start;
            self.unused.start += nodes;
            // Check that the ports are free, because programs other than the tests may use ports in a claimed block.
            let is_free = |port| OFFSETS.iter().all(|offset| listen(port + offset).is_some());
            if (first..first + nodes).all(is_free) {
                return Ok(first);
            }
        }
    }
}

pub fn free_port() -> Result<u16> {
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    if reserved.single.is_empty() {
        let first = reserved.take(1)?;
        reserved.single = OFFSETS.map(|offset| first + offset).into();
    }
    reserved.single.pop().context("no port is free")
}

/// Reserves all ports that `dohle cluster` uses for this many nodes, and returns the first.
pub fn for_cluster(nodes: u16) -> Result<u16> {
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    reserved.take(nodes)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_port_is_handed_out_twice() {
        let mut seen = BTreeSet::new();
        for nodes in (1..=5).cycle().take(80) {
            let first = for_cluster(nodes).unwrap();
            let cluster = (first..first + nodes).flat_map(|port| OFFSETS.map(|at| port + at));
            for port in cluster.chain([free_port().unwrap()]) {
                assert!(seen.insert(port), "{port}");
            }
        }
    }
}
