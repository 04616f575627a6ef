//! Checks that the simulated ensemble detects every mutation of ZAB.

use super::founding;
use crate::run::Run;
use crate::runner::{ANY_FAILURE, Simulation, from_environment};
use dohle_zab::mutation::Mutation;

/// Mutations that require a run with `founds` are listed in `founding`.
const FOUND: &[(Mutation, i32, u64)] = &[
    (Mutation::TruncatedOnDiskOnly, 3, 4),
    (Mutation::NewLeaderAckedEarly, 3, 136_685),
    (Mutation::EpochBeforeHistory, 3, 172_828),
    (Mutation::AckBeforeWrite, 3, 172_828),
    (Mutation::EarlyAckCounts, 3, 10_953_668),
    (Mutation::HolesOnJoining, 3, 1),
    (Mutation::CounterOverflow, 3, 17),
    (Mutation::ProposeToUpToDateOnly, 3, 1),
    (Mutation::DuplicateProposeTaken, 3, 1),
    (Mutation::UpToDateCarriesOldCommit, 3, 37_920),
    (Mutation::QuorumOffByOne, 3, 6),
    (Mutation::ObserversCounted, 3, 13),
    (Mutation::TruncationSkipped, 3, 4),
    (Mutation::ReconfigAtCommit, 3, 2118),
    (Mutation::ReconfigWhilePending, 3, 1727),
    (Mutation::ReconfigWithoutQuorum, 3, 201),
    (Mutation::BetterHistoryIgnored, 3, 58_379),
    (Mutation::AckEpochEarly, 3, 10_881_233),
    (Mutation::StaleAckSent, 3, 3102),
    (Mutation::SyncUnconfirmed, 3, 13),
    (Mutation::DeliverBeforeDurable, 3, 69),
];

/// These need precisely timed failures that random runs rarely produce. `metadata/zab/tests/bugs.rs` has a scenario for each.
const BY_SCENARIO: [Mutation; 2] = [
    Mutation::EpochPromisedTwice,
    Mutation::DiskExchangedInOneStep,
];

/// The mutations of the member around the peer. `replacements` and `metadata` have more.
pub(crate) const OF_THE_MEMBER: &[(Mutation, u64, &str)] = &[
    (Mutation::OvertakenRequestsDropped, 6, "AnsweredOnce"),
    (Mutation::DuplicatesDecided, 81, ANY_FAILURE),
    (Mutation::SilenceMeansExit, 964, "LeaseExcludesFencing"),
    (
        Mutation::LeaseIgnoresProposedFencing,
        17_549,
        "LeaseExcludesFencing",
    ),
];

/// The number of seeds to try before a mutation counts as undetected. Rare mutations need fewer if only plans with slow disks and many ambushes run.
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
        assert!(is_listed || BY_SCENARIO.contains(&mutation), "{mutation:?}");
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
