//! The reasons why a connection ends, and how each is counted and logged.

use std::io;

use crate::failed_login::FailedLogin;
use dohle_data_plane::RequestError;
use dohle_protocol::header::HeaderError;

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub enum Closed {
    #[error("closed by the client")]
    ByClient,
    #[error("the broker is shutting down")]
    Shutdown,
    #[error("idle for longer than connections.max.idle.ms")]
    Idle,
    #[error("the client did not read a response within connections.max.idle.ms")]
    Unread,
    #[error(
        "the client is not reading its responses, and other clients need the memory (see memory.budget.bytes)"
    )]
    SlowReader,
    #[error(
        "the client is sending a request too slowly, and other clients need the memory (see memory.budget.bytes)"
    )]
    SlowRequest,
    #[error(
        "the request has too many entries: it needs about {bytes} bytes, which is more than half of memory.budget.bytes"
    )]
    TooManyEntries { bytes: usize },
    #[error("a connection limit is reached, and the client is not a broker")]
    OverLimit,
    #[error(
        "the broker is at its connection limit (see ulimit -n and memory.budget.bytes), and this client has the most idle connections"
    )]
    Evicted,
    #[error("the TLS session key reached its usage limit")]
    KeySpent,
    #[error(
        "this broker is isolated from the cluster; the client should connect to another broker"
    )]
    Isolated,
    #[error(
        "the login is no longer valid: its password or delegation token was deleted or replaced, or a new deny ACL names a group that the broker cannot read"
    )]
    Revoked,
    #[error("socket error: {0}")]
    Socket(#[from] io::Error),
    #[error("cannot read log data for a response: {0}")]
    Disk(io::Error),
    /// `sent` names the protocol that the bytes resemble, if any.
    #[error("a request size of {len} bytes is {problem}{}", .sent.map(|s| format!(" (the data looks like {s})")).unwrap_or_default())]
    Frame {
        len: i32,
        problem: &'static str,
        sent: Option<&'static str>,
    },
    #[error("invalid request header: {0}")]
    Header(#[from] HeaderError),
    #[error("{0}")]
    Request(#[from] RequestError),
    #[error("{0}")]
    Login(Box<FailedLogin>),
    #[error("TLS handshake failed: {0}")]
    Handshake(io::Error),
}

impl Closed {
    /// The metric's label.
    pub fn reason(&self) -> &'static str {
        match self {
            Closed::ByClient => "client",
            Closed::Shutdown => "shutdown",
            Closed::Idle => "idle",
            Closed::Unread => "unread",
            Closed::SlowReader | Closed::SlowRequest | Closed::TooManyEntries { .. } => "memory",
            Closed::OverLimit | Closed::Evicted => "limit",
            Closed::KeySpent => "key_spent",
            Closed::Isolated => "isolated",
            Closed::Revoked => "revoked",
            Closed::Socket(_) => "socket",
            Closed::Disk(_) => "disk",
            Closed::Frame { .. } => "frame",
            Closed::Header(_) => "header",
            Closed::Request(_) => "request",
            Closed::Login(_) => "login",
            Closed::Handshake(_) => "handshake",
        }
    }

    /// The details of a failed login, for the log.
    pub fn login_failure(&self) -> Option<&FailedLogin> {
        match self {
            Closed::Login(kept_out) => Some(kept_out),
            _ => None,
        }
    }

    /// Whether the broker was at fault, because of a disk failure or a bug.
    pub fn is_own_fault(&self) -> bool {
        matches!(
            self,
            Closed::Disk(_) | Closed::Request(RequestError::Encode { .. })
        )
    }

    /// Whether the client sent invalid input or stalled.
    pub fn is_client_fault(&self) -> bool {
        matches!(
            self,
            Closed::Frame { .. }
                | Closed::Unread
                | Closed::Evicted
                | Closed::SlowReader
                | Closed::SlowRequest
                | Closed::TooManyEntries { .. }
                | Closed::Header(_)
                | Closed::Request(_)
                | Closed::Login(_)
                | Closed::Revoked
                | Closed::Handshake(_)
        ) && !self.is_own_fault()
    }
}
