//! Which list applies when the voters differ: scenarios, and a seeded simulation of restarts and elections.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::declared_access::declaration::{ACLS, QUOTAS, USERS};
use crate::declared_access::revisions::{Fingerprints, Revisions, fingerprints};
use dohle_base::types::NodeId;

fn lists(users: u64) -> Fingerprints {
    [(USERS, Some(users)), (ACLS, None), (QUOTAS, None)]
}

#[derive(Default)]
struct Voters {
    revisions: Revisions,
    lists: BTreeMap<i32, u64>,
}

impl Voters {
    fn restart(&mut self, voters: &[i32], list: u64) -> &mut Self {
        for &voter in voters {
            self.lists.insert(voter, list);
            self.revisions.report(NodeId(voter), &lists(list));
        }
        self
    }

    /// Returns whether the voter applies its list.
    fn elect(&mut self, voter: i32) -> bool {
        self.revisions
            .choose(NodeId(voter), &BTreeSet::from([1, 2, 3].map(NodeId)), false);
        self.revisions
            .superseded(&lists(self.lists[&voter]))
            .is_empty()
    }
}

#[test]
fn an_older_list_applies_only_after_a_majority_has_returned_to_it() {
    let mut voters = Voters::default();
    assert!(voters.restart(&[1, 2, 3], 10).elect(1));
    assert!(voters.restart(&[1], 20).elect(1));
    assert!(!voters.restart(&[2, 3], 10).elect(3));
    assert_eq!(voters.revisions.disagreements()[0].older, [2, 3]);
    assert!(voters.restart(&[2, 3], 20).elect(2));
    assert!(!voters.restart(&[3], 10).elect(3));
    assert!(voters.restart(&[2], 10).elect(3));
    assert!(!voters.elect(1));
}

#[test]
fn a_lagging_rollout_does_not_undo_a_later_one() {
    let mut voters = Voters::default();
    assert!(
        voters
            .restart(&[1, 2, 3], 10)
            .restart(&[1], 20)
            .restart(&[1], 30)
            .elect(1)
    );
    assert!(!voters.restart(&[2, 3], 20).elect(3));
}

#[test]
fn a_new_voter_does_not_replace_the_list() {
    let mut voters = Voters::default();
    assert!(!voters.restart(&[1, 2], 20).restart(&[3], 10).elect(3));
}

#[test]
fn lists_only_advance_and_a_complete_rollout_always_applies() {
    for seed in 0..100 {
        let (mut rng, mut voters) = (SmallRng::seed_from_u64(seed), Voters::default());
        let (mut newest, mut applied) = (0, 0);
        voters.restart(&[1, 2, 3], 0);
        for _ in 0..600 {
            let voter = rng.random_range(1..=3);
            if rng.random_bool(0.5) {
                newest += rng.random_range(0..2);
                voters.restart(&[voter], newest);
            } else {
                let own = voters.lists[&voter];
                assert_eq!(voters.elect(voter), own >= applied, "seed {seed}");
                applied = applied.max(own);
            }
        }
        assert!(
            voters
                .restart(&[1, 2, 3], rng.random_range(0..=newest))
                .elect(1),
            "seed {seed}"
        );
        assert!(voters.revisions.disagreements().is_empty());
        assert!(minicbor::to_vec(&voters.revisions).unwrap().len() < 200);
    }
}

/// Another release must not mistake an unchanged list for a newer one.
#[test]
fn fingerprints_and_the_stored_record_do_not_change() {
    let declared = super::declare(&["users=a=b"]).unwrap();
    assert_eq!(
        fingerprints(&declared, b"key"),
        lists(0xafb6_505f_da98_0469)
    );
    let stored = minicbor::to_vec(&Voters::default().restart(&[1], 7).revisions).unwrap();
    assert_eq!(
        stored,
        b"\x81\xa1ndeclared.users\x84\x81\x07\x07\xa1\x01\x07\x81\x01"
    );
}
