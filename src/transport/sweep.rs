//! Names transport objects, and finds those that a crashed broker or a failed deletion has left behind.
//!
//! An object is needed only until it settles. It is therefore an orphan if it appears in two listings that are further apart than the timeout. No clock of
//! the store or of another broker is involved.

use std::collections::BTreeSet;

use crate::pointer::ObjectId;

const SUFFIX: &str = ".batches";
/// The time between two listings, as a multiple of the transfer timeout.
pub const INTERVAL_TIMEOUTS: u64 = 20;

pub fn object_name(object: ObjectId) -> String {
    format!("{:016x}{SUFFIX}", object.0)
}

/// Also accepts the name of an unfinished upload.
fn is_object_key(key: &str) -> bool {
    let name = key.rsplit('/').next().unwrap_or_default();
    let id = name.trim_end_matches(".upload").strip_suffix(SUFFIX);
    id.is_some_and(|id| id.len() == 16 && id.bytes().all(|digit| digit.is_ascii_hexdigit()))
}

#[derive(Debug, Default)]
pub struct Sweeper {
    listed: BTreeSet<String>,
    /// The number of empty listings after which sweeping ends.
    remaining: u8,
}

impl Sweeper {
    /// Whether to list the objects. `is_in_use` means that a topic has used the transport since the last call.
    pub fn is_due(&mut self, is_in_use: bool) -> bool {
        if is_in_use {
            // An upload can still complete after the first empty listing.
            self.remaining = 3;
        }
        self.remaining > 0
    }

    /// Returns the keys to delete.
    pub fn on_listing(&mut self, keys: impl IntoIterator<Item = String>) -> Vec<String> {
        let earlier = std::mem::replace(
            &mut self.listed,
            keys.into_iter().filter(|key| is_object_key(key)).collect(),
        );
        self.remaining = self
            .remaining
            .saturating_sub(u8::from(self.listed.is_empty()));
        earlier.intersection(&self.listed).cloned().collect()
    }
}
