//! A deterministic, single-threaded simulation of classic and consumer groups whose coordinator crashes and moves. It runs the real coordinator and
//! its driver, on a partition of the `replication` simulation.
//!
//! Members join, read, commit and crash, and their sessions may expire while their requests are in flight. Static members rejoin with either
//! protocol. Some members subscribe by regular expression (`patterns`). The topic gains partitions, and is deleted and recreated.
//!
//! `history` checks that no partition has two owners in one epoch, and that no committed offset is lost or moves backward. At the end, every
//! partition must have an owner. Each bug in `mutation` must be detected, by a random run in `runs` or a scripted one in `scenarios`. `streams`
//! simulates a streams group in the same way.
//!
//! A coordinator relies only on its lease. If it is paused for longer than the lease, it stops responding before another coordinator takes over. The
//! checks exempt only a coordinator that has not learned that its replica was reassigned. Such a coordinator cannot commit anything, but may return a
//! stale offset.

mod coordinator;
mod history;
mod member;
mod mutation;
mod patterns;
mod runs;
mod scenarios;
mod streams;
mod world;
