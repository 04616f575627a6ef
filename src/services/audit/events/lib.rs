//! The logic of the audit log: which events a request yields, which values are hidden, and how repeated events are summarized.
//!
//! This crate is pure. `server/node/clients/audit.rs` shares its queue between tasks, and `services/audit/service/` writes the queue out. The schema is documented in
//! `config/audit-events.md`.

pub mod changes;
mod event;
pub mod http;
mod json;
pub mod kafka;
mod queue;
pub mod redaction;

pub use event::{Actor, Event, Kind, Outcome, Via};
pub use json::Value;
pub use queue::{Queue, Statistics, Window};
