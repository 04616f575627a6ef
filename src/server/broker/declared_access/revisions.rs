//! Orders the lists that the voters declare, so that a voter with an older list does not undo a newer one. Performs no I/O.
//!
//! * Lists are ordered by their first appearance. The active controller applies its list unless that list precedes the current one.
//! * A return to an older list is deliberate if a majority of the voters has changed back to it, or if no voter has another list.
//! * The first list of a voter has an unknown age, and counts as the oldest.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;

use minicbor::{Decode, Encode};

use super::declaration::{ACLS, Declaration, QUOTAS, USERS};
use dohle_base::types::NodeId;
use dohle_explain::declared_access::Disagreement;
use dohle_security::scram::ScramMechanism;
use dohle_service::records::ServiceRecord;

/// Beyond this number, the oldest lists that no voter has are forgotten.
const MAX_LISTS: usize = 64;
const FINGERPRINT_ITERATIONS: NonZeroU32 = NonZeroU32::MIN.saturating_add(4095);

type Fingerprint = u64;
/// For each option, `None` if it is unset.
pub(super) type Fingerprints = [(&'static str, Option<Fingerprint>); 3];

/// A list can contain passwords, so the hash is as slow as SCRAM's, and is salted with the cluster's key, which backups omit.
pub(super) fn fingerprints(declared: &Declaration, cluster_key: &[u8]) -> Fingerprints {
    fn hash(list: Option<&impl Encode<()>>, key: &[u8]) -> Option<Fingerprint> {
        let salt = [key, &minicbor::to_vec(list?).ok()?].concat();
        let hash =
            ScramMechanism::Sha256.salted_password(Revisions::NAME, &salt, FINGERPRINT_ITERATIONS);
        hash.first_chunk().copied().map(u64::from_be_bytes)
    }
    [
        (USERS, hash(declared.users.as_ref(), cluster_key)),
        (ACLS, hash(declared.acls.as_ref(), cluster_key)),
        (QUOTAS, hash(declared.quotas.as_ref(), cluster_key)),
    ]
}

/// The lists of one option.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
struct History {
    /// Oldest first.
    #[n(0)]
    lists: Vec<Fingerprint>,
    #[n(1)]
    current: Option<Fingerprint>,
    #[n(2)]
    voters: BTreeMap<NodeId, Option<Fingerprint>>,
    /// The voters whose list has changed since `current` was chosen, except to a newer list: those only lag behind in a rollout.
    #[n(3)]
    changed: BTreeSet<NodeId>,
}

impl History {
    fn report(&mut self, voter: NodeId, list: Option<Fingerprint>) {
        let previous = self.voters.insert(voter, list);
        if previous == Some(list) {
            return;
        }
        self.current = self.current.or(list);
        if let Some(list) = list.filter(|list| !self.lists.contains(list)) {
            self.lists
                .insert(previous.map_or(0, |_| self.lists.len()), list);
        }
        match previous.flatten().is_some()
            && self.position(previous.flatten()) < self.position(list)
        {
            true => self.changed.remove(&voter),
            false => self.changed.insert(voter),
        };
        let is_unused = |list: &Fingerprint| {
            self.voters
                .values()
                .chain([&self.current])
                .all(|used| *used != Some(*list))
        };
        if self.lists.len() > MAX_LISTS
            && let Some(oldest) = self.lists.iter().position(is_unused)
        {
            self.lists.remove(oldest);
        }
    }

    fn position(&self, list: Option<Fingerprint>) -> Option<usize> {
        self.lists.iter().position(|known| Some(*known) == list)
    }

    fn is_older(&self, list: Option<Fingerprint>) -> bool {
        list.is_some() && self.position(list) < self.position(self.current)
    }

    fn is_deliberate(&self, list: Fingerprint, voter_count: usize) -> bool {
        let has_list = |voter: &&NodeId| self.voters.get(*voter) == Some(&Some(list));
        let changed = self.changed.iter().filter(has_list).count();
        let agrees = |other: &Option<Fingerprint>| other.map_or(changed > 0, |other| other == list);
        changed > voter_count / 2 || self.voters.values().all(agrees)
    }

    fn choose(&mut self, controller: NodeId, voters: &BTreeSet<NodeId>, is_first: bool) {
        self.voters.retain(|voter, _| voters.contains(voter));
        self.changed.retain(|voter| voters.contains(voter));
        let own = self.voters.get(&controller).copied().flatten();
        let Some(list) = own.filter(|_| own != self.current) else {
            return;
        };
        if self.is_older(own) {
            if !is_first && !self.is_deliberate(list, voters.len()) {
                return;
            }
            self.lists.retain(|known| *known != list);
            self.lists.push(list);
        }
        self.current = own;
        self.changed.clear();
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Revisions {
    /// Has only the options that a voter has set at some time.
    #[n(0)]
    options: BTreeMap<String, History>,
}

impl ServiceRecord for Revisions {
    const NAME: &'static str = "declared.revisions";
    type Key = ();
}

impl Revisions {
    pub(super) fn report(&mut self, voter: NodeId, lists: &Fingerprints) {
        for &(option, list) in lists {
            if list.is_some() || self.options.contains_key(option) {
                self.options
                    .entry(option.to_owned())
                    .or_default()
                    .report(voter, list);
            }
        }
    }

    /// Makes the controller's lists current, except the older ones. `is_first` means that no declaration has been applied yet.
    pub(super) fn choose(&mut self, controller: NodeId, voters: &BTreeSet<NodeId>, is_first: bool) {
        for history in self.options.values_mut() {
            history.choose(controller, voters, is_first);
        }
    }

    /// The options in which `lists` has another list than the current one.
    pub(super) fn superseded(&self, lists: &Fingerprints) -> Vec<&'static str> {
        let differing = lists.iter().filter(|(option, list)| {
            list.is_some()
                && self
                    .options
                    .get(*option)
                    .is_some_and(|history| history.current != *list)
        });
        differing.map(|(option, _)| *option).collect()
    }

    pub(super) fn voters(&self) -> BTreeSet<NodeId> {
        self.options
            .values()
            .flat_map(|history| history.voters.keys().copied())
            .collect()
    }

    /// Whether any voter sets the option.
    pub(super) fn is_declared(&self, option: &str) -> bool {
        self.options
            .get(option)
            .is_some_and(|history| history.voters.values().any(Option::is_some))
    }

    /// Whether the node last reported a list. Also true if no voter has reported one, because the metadata may predate the reports.
    pub(super) fn may_have_declared(&self, node: NodeId, option: &str) -> bool {
        self.options
            .get(option)
            .is_none_or(|history| matches!(history.voters.get(&node), Some(Some(_))))
    }

    pub(super) fn disagreements(&self) -> Vec<Disagreement> {
        let differing = self
            .options
            .iter()
            .filter(|(_, history)| history.voters.values().min() != history.voters.values().max());
        let describe = |(option, history): (&String, &History)| {
            let mut found = Disagreement {
                option: option.clone(),
                ..Disagreement::default()
            };
            for (voter, &list) in &history.voters {
                let group = match list {
                    None => &mut found.unset,
                    _ if list == history.current => &mut found.current,
                    _ if history.is_older(list) => &mut found.older,
                    _ => &mut found.newer,
                };
                group.push(voter.0);
            }
            found
        };
        differing.map(describe).collect()
    }
}
