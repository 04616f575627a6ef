//! Tests that span several modules.

mod admin;
mod fetch;
mod fetch_session;
mod growth;
mod produce;
mod rights;
mod transaction;
mod txn_flow;
