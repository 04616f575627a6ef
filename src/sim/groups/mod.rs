//! Groups of both protocols whose coordinator dies and moves, in one thread, out of one seed: the real coordinator with its driver, its
//! records in a partition of the simulation of replication (`replication`).
//!
//! Members join, read, commit, die and are taken to be dead while their requests are still on their way. Static members come back by either
//! protocol. Some subscribe by regular expressions (`patterns`). The topic gets partitions, and is deleted and made again.
//! `history` sees that no partition has two owners in one epoch, and that no committed offset is lost or goes back. In the end every partition has an owner.
//! `mutation` puts in mistakes, and each is found, by chance in `runs` or step by step in `scenarios`. `streams` does the like for a streams group.
//!
//! A coordinator answers by its lease alone: whoever is paused for longer is silent before another takes over. Only what one answers whose replica was
//! moved away, and who has not heard of it, counts for nothing: it can commit nothing, but may show an offset of before.

mod coordinator;
mod history;
mod member;
mod mutation;
mod patterns;
mod runs;
mod scenarios;
mod streams;
mod world;
