//! Scripts of requests with Apache Kafka's responses. They are recorded once, and dohle must respond in the same way.
//!
//! A script (`conformance/scripts/*.txt`) reads like a conversation. Messages are JSON, with the field names of the schema table.
//! Responses omit fields that have their default value, except for error codes.
//!
//! ```text
//! # A comment.
//! broker num.partitions=2                 a broker option; each script gets its own broker
//! hide throttle_time_ms                   fields to omit from all responses
//! ordered                                 keep arrays of structs in order instead of sorting them
//!
//! > Metadata v1..3 {"topics": null}       a request, in one version, a range of versions, or all versions (`v*`)
//! < v1: {"brokers": …}                    Kafka's response
//! < v2..3: closed                         Kafka closed the connection; `nothing` means no response
//! ~ Why dohle differs here.
//! ~< v1..3: {"brokers": …}                dohle's response
//!
//! a> later JoinGroup v4 {…}               send on connection `a` without waiting for the response
//! a<                                      read that response
//! > until NOT_COORDINATOR Heartbeat v4 {…}   retry until the response contains the word
//! > settled Fetch v4 {…}                  retry while the response has a transient error
//! > silent Produce v3 {…}                 do not read a response
//! > Metadata v4 0x00ff                    a raw request body
//! > bytes 0x0000                          raw bytes, without a length or header
//! > close                                 close the connection
//! ```
//!
//! Values that vary between runs are replaced with placeholders, which requests can also use: `uuid#1` (the first UUID seen, also
//! inside member ids), `producer#1`, `session#1` (a fetch session), `token#1` and `hmac#1` (a delegation token's id and password),
//! `cluster`, `port` and `now`. In a request, `$v` stands for the request's version.
//!
//! Records are written as batches: `{"records": ["value", {"key": "k", "value": null, "timestamp": 5}], "producer_id": 3, …}`.
//! With `"magic": 0` or `1`, the batch is sent as a message set.
//!
//! The scripts in `conformance/scripts-3.9` use the versions that KIP-896 removed, and were recorded from Kafka 3.9.

mod batches;
mod decode;
mod encode;
mod file;
mod json;
mod line;
mod message_sets;
mod names;
mod print;
mod run;

pub use file::{Action, Answer, Answers, Item, Script, Step, difference};
pub use line::Line;
pub use run::{Ran, run};

/// Why a script cannot be parsed or run.
#[derive(Debug, thiserror::Error)]
pub enum ScriptError {
    #[error("{0}")]
    Syntax(String),
    #[error("{0}")]
    Broker(#[from] std::io::Error),
}

impl ScriptError {
    fn syntax(text: impl Into<String>) -> ScriptError {
        ScriptError::Syntax(text.into())
    }
}
