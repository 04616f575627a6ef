//! Simulates tiered storage on the cluster of `replication`, with an object store that is slow, fails, damages objects and completes requests late.
//!
//! The partitions, the logs, the controller and all of `dohle_tiered_logic` are production code. `service`, `uploader` and `reader` replace the crate
//! `dohle_tiered`, whose caches, quotas and timestamp lookups are not simulated. `history` and `audit` check the invariants after every step.
//! `clones` is a separate simulation that tests which cluster owns the bucket.

mod audit;
mod clients;
mod clones;
mod control;
mod history;
mod mutation;
mod reader;
mod runs;
mod service;
mod store;
mod uploader;
mod world;
