//! The commands that show the state of a running cluster and diagnose problems.

pub(crate) mod explain;
pub(crate) mod status;
pub(crate) mod top;
