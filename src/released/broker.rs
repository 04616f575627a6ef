//! `dohle::broker` of release 0.1.

pub use dohle_broker::{
    BoundListener, Broker, BrokerError, Findings, check, doubts, examine, reason, start,
};

pub mod import {
    pub use dohle_broker::import::{Import, Taken, check_target, examine, import};
}

pub mod supervisor {
    pub use dohle_broker::supervisor::{started, stopping};
}
