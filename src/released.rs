//! The module paths of release 0.1, which was a single crate. Programs that use them keep compiling; new code does not add to them.

pub use dohle_api as api;
#[doc(hidden)]
pub use dohle_base::config;
#[doc(hidden)]
pub use dohle_base::disk;
#[doc(hidden)]
pub use dohle_base::error;
#[doc(hidden)]
pub use dohle_base::logging;
#[doc(hidden)]
pub use dohle_base::metrics;
#[doc(hidden)]
pub use dohle_base::parallel;
#[doc(hidden)]
pub use dohle_base::types;
pub use dohle_broker as broker;
#[doc(hidden)]
pub use dohle_client::facts;
pub use dohle_log as log;
pub use dohle_security as security;
pub use dohle_txn as txn;
pub use dohle_zab as zab;
pub use dohle_zab_log as zab_log;

pub mod client {
    pub use dohle_client::log_position as moment;
    pub use dohle_client::*;
}

pub mod controller {
    pub use dohle_controller::cluster_events as story;
    pub use dohle_controller::*;

    pub mod balance {
        pub use dohle_controller::balance::drain_blockers as staying;
        pub use dohle_controller::balance::*;
    }
}

pub mod explain {
    pub use dohle_explain::diagnostics as inside;
    pub use dohle_explain::*;
}

pub mod group {
    pub use dohle_group::*;
    pub use dohle_protocol::record_bytes;
}

pub mod net {
    pub use dohle_net::*;
    pub use dohle_tls::server_certificates;
}

pub mod protocol {
    pub use dohle_controller::kraft;
    pub use dohle_protocol::*;
}

pub mod replication {
    pub use dohle_replication::reverse_link as returning;
    pub use dohle_replication::*;

    pub mod quota {
        pub use dohle_base::rate_windows::Windows;
        pub use dohle_replication::quota::*;
    }
}

pub mod runtime {
    pub use dohle_runtime::clients::{client_activity, client_metrics, client_quotas, networks};
    pub use dohle_runtime::coordinators::{
        coordinator, group_coordinator, group_lag, internal_topics, producer_id_manager,
        share_coordinator, share_groups, share_partitions, share_progress, txn_coordinator,
        txn_markers, txn_partitions,
    };
    pub use dohle_runtime::ensemble::{
        balancer, cluster_events as story, standalone, zab_link, zab_settings,
    };
    pub use dohle_runtime::monitoring::{collectors, rates, readiness};
    pub use dohle_runtime::peers::broker_connection;
    pub use dohle_runtime::replicas::{
        fetch, isr_changes, leadership_check as heirs, lease, partition, partitions,
        replica_fetcher, replication_quotas,
    };
    pub use dohle_runtime::storage::{
        checkpoints, cold_reads, descriptor_budget as file_shares, directory_assignments, flusher,
        log_cleaner, log_creator as log_maker, log_dirs, maintenance, replica_mover, space_watch,
    };
    pub use dohle_runtime::*;

    pub mod links {
        pub use dohle_links::{access, promotion, run, status};
        pub use dohle_runtime::links::{Connect, Links};
    }

    pub mod zab_peer {
        pub use dohle_runtime::ensemble::zab_peer::balance_status as spread;
        pub use dohle_runtime::ensemble::zab_peer::*;
    }
}

pub mod state_machine {
    pub use dohle_base::state_machine::*;
    pub use dohle_group::coordinator::{
        Coordinator, Decision, InTransaction, Outcome, Outgoing, Release, ReplyToken,
        TransactionEnd,
    };
}
