//! Recognizes ids of random letters, which `pattern` cannot distinguish from words. Pure; `testing/sim/fairness.rs` tests it.
//!
//! The mask of an id has a `?` for each letter. Once many holders have the same mask, further ones count as one holder, whose id is the mask.

use std::collections::BTreeMap;

use super::holder::{Holder, fingerprint, replace_name};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Masked {
    Name,
    ClientId,
    Both,
}

/// The keys are fingerprints of a user, a client id and a name.
#[derive(Debug, Default)]
pub(super) struct RandomIds {
    /// The number of holders that differ only in their host.
    hosts: BTreeMap<u64, usize>,
    /// The number of entries in `hosts` that match each mask.
    matches: BTreeMap<(Masked, u64), usize>,
}

/// The masked client ids and names, most specific first.
fn masks(client_id: &str, name: &str) -> [(Masked, String, String); 3] {
    let [client_mask, name_mask] =
        [client_id, name].map(|id| id.replace(char::is_alphanumeric, "?"));
    [
        (
            Masked::Name,
            replace_name(client_id, name, &name_mask),
            name_mask.clone(),
        ),
        (Masked::ClientId, client_mask.clone(), name.to_owned()),
        (Masked::Both, client_mask, name_mask),
    ]
}

/// Returns whether the key was inserted or removed.
fn adjust<K: Ord>(counts: &mut BTreeMap<K, usize>, key: K, change: isize) -> bool {
    match counts
        .get(&key)
        .copied()
        .unwrap_or(0)
        .saturating_add_signed(change)
    {
        0 => counts.remove(&key).is_some(),
        count => counts.insert(key, count).is_none(),
    }
}

impl RandomIds {
    /// `change` is 1 for a new holder, and -1 for a removed one.
    pub fn count(&mut self, holder: &Holder, change: isize) {
        let [user, client_id, name, ..] = holder.fields();
        if adjust(
            &mut self.hosts,
            fingerprint((user, client_id, name)),
            change,
        ) {
            for (masked, client_id, name) in masks(client_id, name) {
                let key = fingerprint((user, client_id, name));
                adjust(&mut self.matches, (masked, key), change);
            }
        }
    }

    /// The holder that replaces `holder`, if its ids are new and `min_matches` others have their mask.
    pub fn masked(&self, holder: &Holder, min_matches: usize) -> Option<Holder> {
        let [user, client_id, name, host, example] = holder.fields();
        if self
            .hosts
            .contains_key(&fingerprint((user, client_id, name)))
        {
            return None;
        }
        let (_, client_id, name) =
            masks(client_id, name)
                .into_iter()
                .find(|(masked, client_id, name)| {
                    let key = fingerprint((user, client_id, name));
                    // Ids with one random field also match `Both`, which must not hide their stable field.
                    let needed = min_matches * (1 + usize::from(*masked == Masked::Both));
                    // After a restart, only the masked holder may be known.
                    self.hosts.contains_key(&key)
                        || self
                            .matches
                            .get(&(*masked, key))
                            .is_some_and(|count| *count >= needed)
                })?;
        Some(Holder::from_fields([
            user, &client_id, &name, host, example,
        ]))
    }
}
