//! A deterministic simulation of the bucket transport on 3 to 6 brokers in three zones. It runs the machines and formats of `services/zones/logic/` on real record batches.
//! `broker` and `transfers` drive them as the service in `services/zones/service/` does. `history` has the checks, and each bug in `mutation` must be detected.
//!
//! Replication and transactions have their own simulations, so this model is simple: at most one replica is out of sync, a broker restarts at once, and markers reach
//! all replicas at once. The model also makes these assumptions:
//!
//! * A producer retries its oldest unacknowledged batch first, and a restarted leader knows that the topic has used the bucket.
//! * Without idempotence, a batch may overtake those that its producer still has in flight to another broker.
//! * A proxy notices a closed connection, and its forwarded requests arrive, before the producer's abort completes.
//! * A sweep follows the last use of the bucket.

mod broker;
mod consumer;
mod epochs;
mod history;
mod mutation;
mod partition;
mod producer;
mod runs;
mod transfers;
mod world;
