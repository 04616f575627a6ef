//! Tests that span several modules.

mod fetch;
pub mod read_committed;
