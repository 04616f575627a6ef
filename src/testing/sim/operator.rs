//! A careless operator. Each run carries out one procedure of the manual with one slip, on a cluster that is being written to.
//!
//! The controller, the rebalancer, the cluster's options, the vetting of brokers, the probe of the object store and the rule for duplicate processes are the production code. Replication is a simple model, and
//! the metadata commits at once. `replication::damage::losses` covers old and missing files, and the swarm test covers the voters.

mod cluster;
mod procedures;
mod runs;
mod store;
mod world;
