//! Names transport objects, and finds those that a crashed broker, a lost cluster or a failed deletion has left behind.
//!
//! An object is needed only until it settles. It is therefore an orphan if it appears in two listings that are further apart than the timeout. No clock of
//! the store or of another broker is involved.

use std::collections::{BTreeMap, BTreeSet};

use crate::pointer::ObjectId;
use dohle_base::state_machine::Tick;

/// Contains one directory per cluster.
pub const ROOT: &str = "transport/";
/// Protects another cluster's transfers from a very short timeout in this cluster.
const MIN_FOREIGN_AGE_MS: u64 = 10_000;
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
    id.is_some_and(is_hex_id)
}

fn is_hex_id(id: &str) -> bool {
    id.len() == 16 && id.bytes().all(|digit| digit.is_ascii_hexdigit())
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

/// Whether `directory` has the form `transport/CLUSTER_ID-MARK/`.
pub fn is_cluster_directory(directory: &str) -> bool {
    let name = directory
        .strip_prefix(ROOT)
        .and_then(|name| name.strip_suffix('/'));
    name.and_then(|name| name.rsplit_once('-'))
        .is_some_and(|(id, mark)| !id.contains('/') && is_hex_id(mark))
}

/// Finds the objects that other clusters have left behind. If such a cluster still needs an object, the deletion only causes a fallback.
#[derive(Default)]
pub struct ForeignSweeper {
    first_listed: BTreeMap<String, Tick>,
    has_candidates: bool,
}

impl ForeignSweeper {
    /// Whether to continue after `Sweeper` has finished. The short-lived objects of a running cluster do not prolong the sweeping.
    pub fn is_due(&self) -> bool {
        self.has_candidates
    }

    /// Takes the keys of all other clusters, and returns those to delete.
    pub fn on_listing(&mut self, now: Tick, keys: Vec<String>) -> Vec<String> {
        let (earlier, mut orphans) = (std::mem::take(&mut self.first_listed), Vec::new());
        self.has_candidates = false;
        for key in keys {
            if !is_object_key(&key)
                || !is_cluster_directory(key.trim_end_matches(|letter| letter != '/'))
            {
                continue;
            }
            let since = earlier.get(&key).copied();
            match since {
                Some(since) if since.0 + MIN_FOREIGN_AGE_MS <= now.0 => orphans.push(key.clone()),
                Some(_) => self.has_candidates = true,
                None => {}
            }
            self.first_listed.insert(key, since.unwrap_or(now));
        }
        orphans
    }
}
