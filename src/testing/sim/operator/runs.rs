//! The seeds, required coverage and mutations of the careless operator. Consecutive seeds go through all attempts, and then repeat them with other timing.

use std::sync::LazyLock;

use super::procedures::{Attempt, attempts};
use super::world::World;
use crate::runner::{Check, Simulation, check_script, soak_and_replay};

/// Faults that dohle has had.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Mutation {
    #[default]
    None,
    /// A process replaces the connected process with its node id.
    NewestProcessWins,
    /// Brokers publish no options, so none is a witness or suspect.
    TrustEveryBroker,
    /// A broker applies its own retention instead of the cluster's.
    ApplyOwnRetention,
    KeepLeadingWhenUnreachable,
    /// A probe of the object store passes if no other broker responds.
    UploadWithoutResponse,
    /// A broker reports no failure of its object store.
    TrustEveryStore,
}

static ATTEMPTS: LazyLock<Vec<Attempt>> = LazyLock::new(attempts);

fn run(seed: u64, mutation: Mutation) -> Check {
    let attempt = &ATTEMPTS[seed as usize % ATTEMPTS.len()];
    World::new(seed, attempt, mutation).run(attempt)
}

static SIMULATION: Simulation<Mutation> = Simulation::new(&run);
soak_and_replay!(SIMULATION);

#[test]
fn no_slip_loses_a_record_or_goes_unnamed() {
    let counts = SIMULATION.check(0..ATTEMPTS.len() as u64);
    println!("{counts:?}");
    for name in [
        "rejected processes",
        "replaced silent processes",
        "suspect brokers",
        "raised retentions",
        "hand-overs",
        "refused uploads",
        "filled brokers",
    ] {
        assert!(counts.get(name) > 0, "{name}");
    }
}

#[test]
fn earlier_faults_are_found() {
    use Mutation::*;
    for (mutation, attempt, expected) in [
        (
            NewestProcessWins,
            "add a broker: Start(5, None) has CloneOf(1)",
            "lost records",
        ),
        (
            TrustEveryBroker,
            "add a broker: Start(5, None) has MissingLine(0)",
            "lost records",
        ),
        (
            TrustEveryBroker,
            "add a broker: Start(5, None) has MissingLine(1)",
            "lost records",
        ),
        (
            TrustEveryBroker,
            "add a broker: Start(5, None) has UnusedAddress",
            "rejects writes",
        ),
        (
            ApplyOwnRetention,
            "rolling restart: Start(1, None) has MissingLine(0)",
            "lost records",
        ),
        (
            ApplyOwnRetention,
            "raise the retention: Stop(4) is skipped",
            "lost records",
        ),
        (
            ApplyOwnRetention,
            "full restart: every file has MissingLine(0)",
            "lost records",
        ),
        (
            TrustEveryStore,
            "add a broker: Start(5, None) has UnmountedShare",
            "moved to the misconfigured",
        ),
        (
            UploadWithoutResponse,
            "full restart: Start(4, None) has UnmountedShare",
            "wrong store",
        ),
        (
            KeepLeadingWhenUnreachable,
            "full restart: Start(4, None) has UnusedAddress",
            "rejects writes",
        ),
    ] {
        let seed = ATTEMPTS.iter().position(|known| known.name == attempt);
        check_script(mutation, expected, |mutation| {
            run(seed.unwrap() as u64, mutation)
        });
    }
}

#[test]
fn a_seed_repeats_its_run() {
    SIMULATION.check_determinism(7);
}
