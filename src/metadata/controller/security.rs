//! ACLs, credentials, delegation tokens and quotas: their commands, and their part of the metadata image.

pub mod client_quotas;
pub mod delegation_tokens;
pub mod security_changes;
pub mod security_image;
