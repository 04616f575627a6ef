//! A node's part in the ensemble, as a pure state machine. A [`Member`] owns the ZAB peer and the metadata image, and makes every decision around them:
//! whom to dial, which connections to keep, sessions and leases, open requests, the controller's commands, and when to take a snapshot.
//!
//! `metadata/driver` runs it with sockets, threads and clocks. The simulator runs the same code. The README lists the invariants.

/// Whether a test has enabled this mutation. Always false outside tests.
macro_rules! mutated {
    ($member:expr, $mutation:ident) => {{
        #[cfg(any(test, feature = "test-hooks"))]
        let is_mutated = $member.peer.mutation == dohle_zab::mutation::Mutation::$mutation;
        #[cfg(not(any(test, feature = "test-hooks")))]
        let is_mutated = false;
        is_mutated
    }};
}

mod addresses;
mod apply;
mod connections;
mod interface;
pub mod leader_requests;
mod leadership;
mod member;
mod outage;
mod recovery;
mod requests;
mod snapshots;
mod syncs;
mod voter_changes;
mod waiting;

pub use addresses::Targets;
pub use interface::{Event, Failure, Host, Identity, Now, Output, RequestError, Response};
pub use member::Member;
pub use outage::OutageChange;
pub use recovery::{MemberOptions, Stored};
pub use requests::OpenLimits;
pub use waiting::Waiting;
