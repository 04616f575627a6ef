//! Methods of release 0.1 that the broker does not call.
//!
//! They belong in the facade of the `dohle` crate, but Rust allows inherent methods only in the crate of their type.

use dohle_base::state_machine::Tick;

use crate::lease::Lease;

impl Lease {
    pub fn on_asked(&mut self, number: Option<u64>, now: Tick) {
        self.on_renewal_due(number, now);
    }
}
