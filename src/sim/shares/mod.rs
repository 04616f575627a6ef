//! A share group's records in one thread, out of one seed: the real share partition on the leader of one replicated partition, and the real share
//! coordinator with its driver on another. Each partition has a cluster of the simulation of replication (`replication`), with all its faults.
//!
//! Workers fetch, accept, release, reject and renew; they die, and stand still for longer than their locks hold. Messages are lost, and some come long
//! after their sender has given up. `history` sees that no record is with two workers while a lock holds, that what was confirmed never comes
//! again, and that each is accepted in the end, or given up for a reason and in the dead letter queue. `mutation` puts in mistakes, and each is found.
//!
//! Locks are not stored, so they hold under one leader. What a leader gives out whose replica was moved away, and who has not heard of it, may have been
//! accepted at the next one: its lease is still good.
//!
//! Not here: the group's coordinator, sessions, transactions, and the tasks of `runtime/share_partitions`. The driver in `leader` is as small as will do.

mod coordinator;
mod history;
mod leader;
mod mutation;
mod runs;
mod worker;
mod world;
