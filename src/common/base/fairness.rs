//! Charges state to the client that created it, so that a limit affects the largest holder first.
//!
//! | the state | at its limit | type |
//! | --- | --- | --- |
//! | must be kept: producers, groups, transactional ids | large holders are delayed or rejected, and small ones share a reserve | [`Admission`] |
//! | can be recreated by its client: sessions, telemetry | the largest holder loses an entry | [`Slots`] |
//!
//! Both types are pure. [`Pool`] connects an `Admission` to the memory budget.

mod admission;
mod holder;
mod pool;
mod random_ids;
mod slots;

pub use admission::{Admission, Change, Demand, Level, limit_of, share_for};
pub use holder::{Client, Holder, LargeHolder, fingerprint, pattern};
pub use pool::{Follower, Holding, Pool};
pub use slots::Slots;
