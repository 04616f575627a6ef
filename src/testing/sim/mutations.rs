//! Checks that the simulated ensemble detects every mutation of ZAB.

use super::founding;
use crate::run::Run;
use crate::runner::{ANY_FAILURE, Simulation, from_environment};
use dohle_zab::mutation::Mutation;

/// Mutations that require a run with `founds` are listed in `founding`.
const FOUND: &[(Mutation, i32, u64)] = &[
    (Mutation::TruncatedOnDiskOnly, 3, 4),
    (Mutation::NewLeaderAckedEarly, 3, 500),
    (Mutation::EpochBeforeHistory, 3, 20_010),
    (Mutation::AckBeforeWrite, 3, 1083),
    (Mutation::EarlyAckCounts, 3, 20_485),
    (Mutation::HolesOnJoining, 3, 8),
    (Mutation::CounterOverflow, 3, 6),
    (Mutation::ProposeToUpToDateOnly, 3, 1),
    (Mutation::DuplicateProposeTaken, 3, 1),
    (Mutation::UpToDateCarriesOldCommit, 3, 21_045),
    (Mutation::QuorumOffByOne, 3, 2),
    (Mutation::ObserversCounted, 3, 14),
    (Mutation::TruncationSkipped, 3, 3),
    (Mutation::ReconfigAtCommit, 3, 20_024),
    (Mutation::ReconfigWhilePending, 3, 21_937),
    (Mutation::ReconfigWithoutQuorum, 3, 20_039),
    (Mutation::EpochPromisedTwice, 3, 110_538),
    (Mutation::BetterHistoryIgnored, 3, 534),
    (Mutation::AckEpochEarly, 3, 9685),
    (Mutation::StaleAckSent, 3, 318),
    (Mutation::SyncUnconfirmed, 3, 13),
    (Mutation::DeliverBeforeDurable, 3, 9),
];

/// The mutations of the member around the peer. `replacements` and `metadata` have more.
pub(crate) const OF_THE_MEMBER: &[(Mutation, u64, &str)] = &[
    (Mutation::OvertakenRequestsDropped, 1, "AnsweredOnce"),
    (Mutation::DuplicatesDecided, 1, ANY_FAILURE),
    (Mutation::SilenceMeansExit, 1, "LeaseExcludesFencing"),
    (
        Mutation::LeaseIgnoresProposedFencing,
        1,
        "LeaseExcludesFencing",
    ),
];

/// The number of seeds to try before a mutation counts as undetected.
const SEEDS: u64 = 10_000;

/// An entry has the number of voters, and the first seed to try.
#[track_caller]
pub(crate) fn find_all(listed: &[(Mutation, i32, u64)], run_of: fn(u64, i32) -> Run) {
    for &(mutation, voters, first) in listed {
        let voters = from_environment("DOHLE_SIM_VOTERS").unwrap_or(voters);
        let run = |seed, mutation| Run {
            mutation,
            ..run_of(seed, voters)
        };
        Simulation::searching(SEEDS, &|seed, mutation: Mutation| {
            run(seed, mutation).play()
        })
        .detect(&[(mutation, first, ANY_FAILURE)]);
    }
}

#[test]
fn every_mutation_is_found() {
    for mutation in Mutation::ALL {
        let mut listed = FOUND.iter().chain(founding::FOUND);
        let is_listed = listed.any(|(listed, ..)| *listed == mutation);
        assert!(
            is_listed || mutation == founding::BY_SCENARIO,
            "{mutation:?}"
        );
    }
    find_all(FOUND, Run::new);
}

#[test]
fn every_mutation_of_the_member_is_found() {
    let run = |seed, mutation| Run {
        mutation,
        ..Run::new(seed, 3)
    };
    Simulation::searching(SEEDS, &|seed, mutation| run(seed, mutation).play())
        .detect(OF_THE_MEMBER);
}
