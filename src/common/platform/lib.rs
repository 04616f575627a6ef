//! Every call that only Linux has, and every use of `/proc`.
//!
//! `linux` and `portable` have the same items. The former documents what an item does, and the latter how its fallback differs. The fallbacks are
//! written for macOS, and also run on Linux, where the feature `portable` selects them. README.md lists them.

#[cfg(target_os = "linux")]
#[cfg_attr(feature = "portable", allow(dead_code, unused_imports))]
mod linux;
#[cfg_attr(not(feature = "portable"), allow(dead_code, unused_imports))]
mod portable;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub use linux::*;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
pub use portable::*;
// Linux needs these too, where a file system or a sandbox lacks the faster call.
pub use portable::{send_file as send_file_by_copying, sync_file_system as sync_each_file};

use std::net::SocketAddr;

/// Linux doubles the value of `SO_RCVBUF`, and reports the doubled value.
pub const RECEIVE_BUFFER_FACTOR: usize = if cfg!(target_os = "linux") { 2 } else { 1 };

/// The user at the other end of a local TCP connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SocketOwner {
    User(u32),
    /// The kernel lists all connections, and this one is not among them. It may be closed already.
    Missing,
    /// The socket is not among those that this user may inspect.
    Hidden,
    /// The kernel lists no connections, as in some sandboxes.
    Unreported,
}

/// The key and the initial nonce with which one side of a TLS 1.3 session sends.
pub enum TlsKey {
    Aes128Gcm([u8; 16], [u8; 12]),
    Aes256Gcm([u8; 32], [u8; 12]),
    Chacha20Poly1305([u8; 32], [u8; 12]),
}

/// The resources that this process uses. A field is `None` if the system does not report it.
#[derive(Debug, Clone, Copy, Default)]
pub struct ProcessUsage {
    pub cpu_seconds: Option<f64>,
    pub virtual_bytes: Option<f64>,
    pub resident_bytes: Option<f64>,
    /// Since the Unix epoch.
    pub start_seconds: Option<f64>,
    pub open_files: Option<usize>,
}

fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

#[cfg(test)]
mod tests;
