//! Tests that span several modules.

mod fetch;
mod fetch_session;
mod produce;
