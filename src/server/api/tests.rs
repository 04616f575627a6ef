//! Tests that span several modules.

mod admin;
mod growth;
mod rights;
mod transaction;
mod txn_flow;
