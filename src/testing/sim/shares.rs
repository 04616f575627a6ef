//! A deterministic, single-threaded simulation of a share group. The real share partition runs on the leader of one replicated partition, and the
//! real share coordinator and its driver on another. Each partition has its own cluster from the `replication` simulation, with all its faults.
//!
//! Workers fetch, accept, release, reject and renew records. They crash, or pause for longer than their locks last. Messages are lost, or arrive long
//! after their sender has timed out.
//!
//! `history` checks that no two workers hold a record's lock at once, and that no confirmed record is redelivered. At the end, each record must be
//! accepted, or be in the dead-letter queue for a valid reason. Each bug in `mutation` must be detected.
//!
//! Locks are not stored, so they are valid under only one leader. A leader that has not learned that its replica was reassigned still has a valid
//! lease, and may deliver records that were already accepted at its successor.
//!
//! The group coordinator, sessions, transactions and the tasks of `coordinators/driver/share_partitions` are not simulated. `leader` has a minimal driver.

mod coordinator;
mod history;
mod leader;
mod mutation;
mod runs;
mod worker;
mod world;
