//! `dohle::broker` of release 0.1.

pub use dohle_broker::{
    BoundListener, Broker, BrokerError, Findings, check, examine, reason, start,
    startup_warnings as doubts,
};

pub mod import {
    pub use dohle_broker::import::{Import, Taken, check_target, examine};

    pub async fn import(
        config: dohle_base::config::BrokerConfig,
        (import, links): (Import, bool),
        log_levels: std::sync::Arc<dohle_base::logging::LogLevels>,
    ) -> Result<Taken, String> {
        dohle_broker::import::import(config, import, links, log_levels).await
    }
}

pub mod supervisor {
    pub use dohle_broker::supervisor::{started, stopping};
}
