//! A replicated partition on several nodes in one thread, out of one seed: the real log directories, partitions and controller's
//! decisions over a virtual clock and disks that lose power.
//!
//! `cluster` has the nodes and what goes wrong: metadata reaches each node late, messages are late or lost, nodes stop for a while, die and
//! come back with what their disk has left or with an empty one, whoever is silent is fenced, the partition is moved from some nodes to others and
//! between the directories of one, and its topic is deleted and made again. In some runs a leader that lacks records is allowed, or machines get
//! each other's disks. What a node has around its logs is in `broker`: journal, checkpoints,
//! recovery, the table that acts on metadata, and a folder that is somebody else's. `world` adds
//! those who use it: producers that number their batches and send them again, and consumers. `history` sees that nothing acknowledged is lost, that
//! nothing shown is taken back or another on another replica, that a node in sync has all of it in its files after a crash, that a numbered batch is
//! there once and in its order, and that all replicas are the same in the end.
//!
//! `mutation` puts in the mistakes that others have made. Each is found: by chance in `runs`, or step by step in `scenarios`.
//!
//! Metadata is ordered by a simulated ensemble (`ensemble`) in every second run, whose faults are then those of the nodes; in the others it is
//! committed at once, which is quicker and leaves more room for the rest.
//!
//! `errands` are the requests of other brokers to the partition's leader. Two small worlds stand beside this one: `leaders` has many partitions and no
//! logs, `mounts` one server whose disks are not all there when it starts.
//!
//! `health` adds slow, hanging and full disks, isolated leaders and planned handovers.
//! `damage` adds flipped bits, zeroed blocks, read errors, and truncated, missing and outdated files.
//!
//! Not here: sockets, threads.

mod broker;
mod broker_requests;
mod clients;
pub(crate) mod cluster;
mod consumer;
mod controller;
mod damage;
mod ensemble;
mod fetches;
mod health;
mod history;
mod leaders;
mod mounts;
pub(crate) mod mutation;
mod node;
mod producer;
mod remembered;
mod runs;
mod scenarios;
mod script;
mod versions;
mod world;
