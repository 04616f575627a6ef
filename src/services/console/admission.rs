//! The checks that a request passes after the HTTP gate: read-only mode and quotas. `login` has the pages that start and end a session.

pub(crate) mod claims;
pub(crate) mod listings;
pub(crate) mod login;
pub(crate) mod logouts;
pub(crate) mod quota;
pub(crate) mod read_only;
pub(crate) mod viewer;
