//! Methods of release 0.1 that the broker does not call.
//!
//! They belong in the facade of the `dohle` crate, but Rust allows inherent methods only in the crate of their type.

use dohle_base::error::ErrorCode;

use crate::share::session::{Listed, Place, SessionKey, ShareSessions};

impl ShareSessions {
    pub fn go_on(
        &mut self,
        key: &SessionKey,
        epoch: i32,
        listed: &[Listed],
        forgotten: &[Place],
    ) -> Result<Vec<Place>, ErrorCode> {
        self.continue_session(key, epoch, listed, forgotten)
    }

    pub fn tell(
        &mut self,
        key: &SessionKey,
        place: Place,
        has_records: bool,
        has_error: bool,
    ) -> bool {
        self.update_partition(key, place, has_records, has_error)
    }
}
