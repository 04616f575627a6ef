//! Shares queues and limits among applications, so that an application gains nothing by opening more connections.

mod memory;
mod permits;
mod round_robin;
mod slots;

use std::cell::Cell;
use std::hash::{BuildHasher, Hash, RandomState};
use std::net::IpAddr;
use std::sync::LazyLock;

use tokio::task::futures::TaskLocalFuture;

use dohle_base::fairness::pattern;

pub use memory::lease_in_turn;
pub use permits::{Permit, Permits};
pub use round_robin::RoundRobin;
pub use slots::{Candidate, Slot, Slots};

tokio::task_local! {
    static CURRENT: Cell<Application>;
}

/// The connections that have the same address, user and client id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Application(u64);

impl Application {
    /// The identity for a limit that all applications share.
    pub(crate) const ALL: Self = Self(0);

    /// Ignores the numbers and UUIDs in the client id, with which client libraries name their instances, as in `producer-17`.
    pub fn new(address: IpAddr, user: &str, client_id: &str) -> Self {
        Self::at(address).part((user, pattern(client_id)))
    }

    /// All connections from this address that have not identified themselves.
    pub fn at(address: IpAddr) -> Self {
        Self(0).part(address.to_canonical())
    }

    /// The application whose connection this task serves. All other tasks count as one application.
    pub fn current() -> Self {
        CURRENT.try_with(Cell::get).unwrap_or(Self(0))
    }

    /// Runs `work` with this application as the current one.
    pub fn scope<F: Future>(self, work: F) -> TaskLocalFuture<Cell<Self>, F> {
        CURRENT.scope(Cell::new(self), work)
    }

    /// Has no effect outside a `scope`.
    pub fn set_current(self) {
        let _ = CURRENT.try_with(|current| current.set(self));
    }

    /// A separate identity for one kind of this application's work.
    pub fn part(self, kind: impl Hash) -> Self {
        static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        Self(HASHER.hash_one((self, kind)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_generated_parts_of_a_client_id_are_ignored() {
        let of = |id| Application::new([127, 0, 0, 1].into(), "", id);
        assert_ne!(of("consumer-k8s-orders-1"), of("consumer-k8s-billing-1"));
        assert_ne!(of("s3-sink"), of("s3-source"));
        assert_eq!(
            of("producer-ab3e4567-e89b-42d3-a456-426614174000"),
            of("producer-f47ac10b-58cc-4372-a567-0e02b2c3d479")
        );
    }
}
