//! Charges state to the client that created it, so that a limit affects the largest holder first.
//!
//! | the state | at its limit | type |
//! | --- | --- | --- |
//! | is stored: producers, groups, transactional ids, share partitions | a large holder is rejected, and small ones share a reserve | [`Admission`] |
//! | is stored, but idle for long | the largest holder's oldest entries expire early | [`expire_idle`] |
//! | can be recreated by its client: sessions, telemetry | the largest holder loses an entry | [`Slots`] |
//!
//! All three are pure. [`Pool`] shares an `Admission` between threads.

mod admission;
mod early_expiry;
mod holder;
mod pool;
mod random_ids;
mod slots;

pub use admission::{Admission, Change, Demand, Level};
pub use early_expiry::{IdleEntry, IdleVisitor, expire_idle};
pub use holder::{Client, Holder, LargeHolder, fingerprint, pattern};
pub use pool::{Holding, Pool, pool};
pub use slots::Slots;
