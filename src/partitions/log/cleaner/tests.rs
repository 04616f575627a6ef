//! Tests that span several modules.

mod crash;
pub mod model;
