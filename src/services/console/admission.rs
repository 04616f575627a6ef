//! The checks that a request passes before it reaches its handler: login, authorization, read-only mode and quotas.

pub(crate) mod listings;
pub(crate) mod login;
pub(crate) mod password;
pub(crate) mod quota;
pub(crate) mod read_only;
pub(crate) mod viewer;
