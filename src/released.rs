//! The public paths of release 0.1, which was a single crate. `tests/released/v0_1.rs` checks them.
//!
//! Every item is listed by name, and the list never grows. When an item moves or is renamed in its crate, update its `use` here.
//! When a function gets another signature, define the released one here. No code in the workspace may use these paths.
//!
//! An inherent method cannot be defined here. A method that only release 0.1 needs goes in the `released.rs` of its own crate.

pub mod broker;
pub mod client;
pub mod config;
pub mod controller;
pub mod disk;
pub mod explain;
pub mod facts;
pub mod group;
pub mod log;
pub mod metrics;
pub mod net;
pub mod protocol;
pub mod replication;
pub mod runtime;
pub mod security;
pub mod txn;
pub mod zab;
pub mod zab_log;

pub use dohle_base::KAFKA_VERSION;

pub mod api {
    pub use dohle_api::{APIS, Api, Overlap, answer, find, read, start};
    pub use dohle_data_plane::{
        BrokerHosts, ConnectionEndpoint as Meeting, FileRange, RefusedBatches, RequestContext,
        RequestError, Response, ResponsePart, ServedRequest, Unsettled,
        advertised_listener as told,
    };
}

pub mod error {
    pub use dohle_base::error::ErrorCode;
}

pub mod logging {
    pub use dohle_base::logging::{InvalidLevel, LogLevels, ROOT, STARTED, init};
}

pub mod parallel {
    pub use dohle_base::parallel::for_each;
}

pub mod state_machine {
    pub use dohle_base::state_machine::{Now, Tick, Timers};
    pub use dohle_group::coordinator::{
        Coordinator, Decision, InTransaction, Outcome, Outgoing, Release, ReplyToken,
        TransactionEnd,
    };
}

pub mod types {
    pub use dohle_base::types::{
        AppendOrigin, InvalidTopicId, LeaderEpoch, NodeId, Offset, PartitionId, ProducerEpoch,
        ProducerId, TimestampMs, TopicId, TopicPartition, Zxid,
    };
}
