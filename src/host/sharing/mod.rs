//! Shares queues and limits among applications, so that an application gains nothing by opening more connections.

mod permits;
mod slots;

use std::hash::{BuildHasher, Hash, RandomState};
use std::net::IpAddr;
use std::sync::LazyLock;

pub use permits::{Permit, Permits};
pub use slots::{Candidate, Slot, Slots};

/// The connections that have the same address, user and client id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Application(u64);

impl Application {
    /// The client id counts up to its first digit, because client libraries number their instances, as in `producer-17`.
    pub fn new(address: IpAddr, user: &str, client_id: &str) -> Self {
        let name = client_id.split(|c: char| c.is_ascii_digit()).next();
        Self::at(address).part((user, name))
    }

    /// All connections from this address that have not identified themselves.
    pub fn at(address: IpAddr) -> Self {
        Self(0).part(address.to_canonical())
    }

    /// A separate identity for one kind of this application's work.
    pub fn part(self, kind: impl Hash) -> Self {
        static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        Self(HASHER.hash_one((self, kind)))
    }
}
