//! A deterministic, single-threaded simulation of transactions with several producers and partitions. It runs the real coordinator and the real
//! logs, with a virtual clock and a network that loses responses and delivers late duplicates.
//!
//! The coordinator moves, and may lose the tail of its log. Partitions move, and lose their leader's in-memory state. Producers crash, and
//! zombie producers keep running beside their successors.
//!
//! `history` checks that transactions are read atomically, that aborted records are never read, and that no transaction hangs at the end. Each
//! bug in `mutation` must be detected.
//!
//! Replication has its own simulation (`replication`). Group offsets are not simulated.

mod client;
mod coordinator;
mod history;
mod mutation;
mod partition;
mod runs;
mod world;
