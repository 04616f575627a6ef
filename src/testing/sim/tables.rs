//! Simulates the Iceberg table of one topic, with a catalog and a store that fail, lose responses and complete requests late.
//!
//! All of `dohle_iceberg_logic`, the row conversion and the file formats are production code. `process`, `catalog` and `store` replace the crate
//! `dohle_iceberg`, and `topic` replaces the log. A copy of the cluster shares the catalog and the records of its original. `audit` compares
//! a `scan` with the model after every commit, and `phases` checks the properties that hold only after the faults.

mod audit;
mod catalog;
mod maintenance;
mod mutation;
mod other_engine;
mod phases;
mod process;
mod runs;
mod scan;
mod store;
mod topic;
mod world;
