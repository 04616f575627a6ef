//! Tests that span several modules.

mod fetch;
mod lease;
pub mod read_committed;
mod upkeep;
