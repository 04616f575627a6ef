//! `dohle::broker` of release 0.1.

pub use dohle_assembly::{examine, start};
pub use dohle_broker::{
    BoundListener, Broker, BrokerError, Findings, check, reason, startup_warnings as doubts,
};

pub mod import {
    pub use dohle_import::{Import, Taken, check_target, examine};

    pub async fn import(
        config: dohle_base::config::BrokerConfig,
        (import, links): (Import, bool),
        log_levels: std::sync::Arc<dohle_base::logging::LogLevels>,
    ) -> Result<Taken, String> {
        dohle_import::import(config, import, links, log_levels).await
    }
}

pub mod supervisor {
    pub use dohle_broker::supervisor::{started, stopping};
}
