//! Runs one seed until it ends or violates a property.

use crate::runner::{Check, Simulation, catch_panic, count};
use crate::world::World;
use dohle_zab::mutation::Mutation;

/// A run's seed, initial number of voters and mutation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) seed: u64,
    pub(crate) voters: i32,
    pub(crate) mutation: Mutation,
    /// Whether the voters must bootstrap the cluster themselves (`sim::founding`).
    pub(crate) founds: bool,
    /// Whether files are damaged or outdated (`sim::damage`).
    pub(crate) damages: bool,
    /// Whether some restarted brokers never register (`sim::leases`).
    pub(crate) stalls: bool,
}

impl Run {
    pub(crate) fn new(seed: u64, voters: i32) -> Self {
        Self {
            seed,
            voters,
            mutation: Mutation::None,
            founds: false,
            damages: false,
            stalls: false,
        }
    }

    /// An error starts with the environment variables that `runs::replay` needs besides the seed.
    pub(crate) fn play(self) -> Check {
        let (mut world, mut steps) = (World::new(self), 1);
        let result = catch_panic(|| {
            while world.step().map_err(|violation| violation.to_string())? {
                steps += 1;
            }
            Ok(())
        });
        count("steps", steps);
        count("elections", world.elections);
        count("commits", world.history.commits());
        count("acknowledged", world.history.acknowledged());
        count("virtual microseconds", world.now);
        result.map_err(|error| {
            format!(
                "DOHLE_SIM_VOTERS={} DOHLE_SIM_FOUNDS={} DOHLE_SIM_DAMAGES={} DOHLE_SIM_STALLS={}: {error}",
                self.voters, self.founds, self.damages, self.stalls
            )
        })
    }

    pub(crate) fn check(self) {
        Simulation::new(&|_, ()| self.play()).check([self.seed]);
    }
}
