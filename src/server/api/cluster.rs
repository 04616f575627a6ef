//! Describe the cluster and its ensemble, change their members, and receive client telemetry.

pub(crate) mod add_raft_voter;
pub(crate) mod api_versions;
pub mod controller_port;
pub(crate) mod describe_cluster;
pub(crate) mod describe_quorum;
pub(crate) mod get_telemetry_subscriptions;
pub(crate) mod push_telemetry;
pub(crate) mod remove_raft_voter;
pub(crate) mod unregister_broker;
pub(crate) mod unregister_controller;
pub(crate) mod update_features;
