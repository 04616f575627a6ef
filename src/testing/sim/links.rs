//! Simulates a cluster link from a source cluster to three brokers, with a random operator and random faults.
//!
//! The production code makes every decision: the controller, `link_lifecycle`, and the rules for mirroring, offset commits and the
//! reverse link. `tasks` and `lifecycle` stand in for the drivers in `dohle-links`. Logs and coordinators are models (`cluster`).
//!
//! `checks` verifies that no record or offset is lost, that a pending step always reports a blocker, and that every step completes
//! once the faults end. `mutation` lists the bugs that the simulation must find. `compaction` and `resumption` are separate simulations of one compacted partition.
//!
//! Not simulated: replica fetchers and disks (see `replication`), share groups, ACLs, and commands that reach the
//! controller late.

mod checks;
mod clients;
mod cluster;
mod compaction;
mod lifecycle;
mod mutation;
mod operator;
mod resumption;
mod runs;
mod tasks;
mod world;
