//! Checks that every mutation is detected, and reports the seed, the violated property and the number of seeds tried.
//!
//! The seed that last detected a mutation is tried first. Changes to the state machine or the simulation alter what a seed does, in which case
//! the following seeds are tried. The detecting seed must pass without the mutation.

use super::founding;
use crate::run::Run;
use crate::soak::from_environment;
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
    (Mutation::UpToDateCarriesOldCommit, 3, 20_119),
    (Mutation::QuorumOffByOne, 3, 2),
    (Mutation::ObserversCounted, 3, 14),
    (Mutation::TruncationSkipped, 3, 3),
    (Mutation::ReconfigAtCommit, 3, 20_024),
    (Mutation::ReconfigWhilePending, 3, 21_517),
    (Mutation::EpochPromisedTwice, 3, 110_538),
    (Mutation::BetterHistoryIgnored, 3, 534),
    (Mutation::AckEpochEarly, 3, 9685),
    (Mutation::StaleAckSent, 3, 318),
    (Mutation::SyncUnconfirmed, 3, 13),
    (Mutation::DeliverBeforeDurable, 3, 9),
];

/// The number of seeds to try before a mutation counts as undetected.
const SEEDS: u64 = 10_000;

/// `DOHLE_SIM_MUTATION` selects one mutation. `DOHLE_SIM_SEED` and `DOHLE_SIM_SEEDS` select the seeds to try.
pub(crate) fn find_all(listed: &[(Mutation, i32, u64)], run_of: fn(u64, i32) -> Run) {
    let only: String = from_environment("DOHLE_SIM_MUTATION").unwrap_or_default();
    let selected = listed.iter();
    let missed: Vec<_> = selected
        .filter(|(mutation, ..)| format!("{mutation:?}").contains(&only))
        .filter(|(mutation, voters, seed)| !find(*mutation, *voters, *seed, run_of))
        .collect();
    assert!(missed.is_empty(), "{missed:?}");
}

fn find(mutation: Mutation, voters: i32, first: u64, run_of: fn(u64, i32) -> Run) -> bool {
    let first = from_environment("DOHLE_SIM_SEED").unwrap_or(first);
    let voters = from_environment("DOHLE_SIM_VOTERS").unwrap_or(voters);
    let seeds = from_environment("DOHLE_SIM_SEEDS").unwrap_or(SEEDS);
    for seed in first..first + seeds {
        let run = Run {
            mutation,
            ..run_of(seed, voters)
        };
        let outcome = run.go();
        if let Some(violation) = outcome.violation {
            let (tried, steps) = (seed - first + 1, outcome.stats.steps);
            println!("{run}: {tried} tried, after {steps} steps: {violation}");
            let whole = Run {
                mutation: Mutation::None,
                ..run
            };
            assert_eq!(whole.go().violation, None, "{}", whole.explain());
            return true;
        }
    }
    println!("{mutation:?} was not found in {seeds} seeds");
    false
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
