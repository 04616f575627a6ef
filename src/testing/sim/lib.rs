//! A deterministic, single-threaded simulation of an ensemble. It runs the real peers and the real log on a virtual clock, network and disk.
//!
//! `world` processes events in order, `faults` injects faults, `history` checks the properties of the ZAB paper, and `run` runs one seed. In
//! `founding`, the cluster must first bootstrap, and in `refounding` it does so twice.
//!
//! A seed always produces exactly the same run. A failing seed is printed with the end of its trace, and can be replayed
//! (`DOHLE_SIM_SEED=… cargo test sim::runs::replay -- --nocapture`).
//!
//! The driver in `runtime`, with its sockets and threads, is not simulated. A minimal driver replaces it.

#![cfg(test)]

mod app;
mod balance;
mod chance;
mod clients;
mod damage;
mod disk;
mod fairness;
mod faults;
mod founding;
#[cfg(test)]
mod groups;
mod history;
#[cfg(test)]
mod links;
mod metadata;
mod network;
#[cfg(test)]
mod observer_copy;
mod plan;
mod refounding;
mod registry;
#[cfg(test)]
mod replication;
mod run;
mod server;
#[cfg(test)]
mod shares;
#[cfg(test)]
mod soak;
mod stats;
mod tables;
mod tiered;
mod trace_format;
#[cfg(test)]
mod transactions;
mod world;
mod zones;

#[cfg(test)]
mod model;
#[cfg(test)]
mod mutations;
#[cfg(test)]
mod runs;
