//! Methods of release 0.1 that the broker does not call.
//!
//! They belong in the facade of the `dohle` crate, but Rust allows inherent methods only in the crate of their type.

use crate::standalone::{RecoveredNode, StandaloneError};

impl RecoveredNode {
    pub fn stand_alone(self) -> Result<(), StandaloneError> {
        self.stand_alone_with(Vec::new())
    }
}
