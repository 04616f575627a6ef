//! Share groups (KIP-932): descriptions, offsets and the share coordinator.

pub(crate) mod alter_share_group_offsets;
pub(crate) mod delete_share_group_offsets;
pub(crate) mod delete_share_group_state;
pub(crate) mod describe_share_group_offsets;
pub(crate) mod initialize_share_group_state;
pub(crate) mod read_share_group_state;
pub(crate) mod read_share_group_state_summary;
pub(crate) mod share_group_describe;
pub(crate) mod share_offsets;
