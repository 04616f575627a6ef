//! `DOHLE_LEGACY=1` selects the older behavior where two releases disagree and no behavior serves the scripts of both.
//!
//! The upgrade notes in `docs` list the effects, and `compat-tests/frozen/transcripts/legacy.txt` tests those of 0.3. New behavior must be opt-in instead.

use std::sync::LazyLock;

use dohle_base::legacy::{VARIABLE, is_enabled_by};

pub fn is_enabled() -> bool {
    static IS_ENABLED: LazyLock<bool> = LazyLock::new(|| {
        std::env::var_os(VARIABLE).is_some_and(|value| is_enabled_by(&value.to_string_lossy()))
    });
    *IS_ENABLED
}
