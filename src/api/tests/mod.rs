//! Tests that span several modules.

mod admin;
mod fetch;
mod growth;
mod produce;
mod rights;
mod transaction;
mod txn_flow;
