//! Heartbeats, fetches, acknowledgments and state writes of share groups (KIP-932).

mod client_errors;
pub mod share_acknowledge;
pub mod share_acks;
pub mod share_fetch;
pub mod share_group_heartbeat;
pub mod share_states;
pub mod write_share_group_state;
