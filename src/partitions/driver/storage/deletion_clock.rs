//! The clock of everything that deletes by age. `dohle_partition_logic::clock_check` decides, and `server/node/peer_clocks.rs` supplies the other nodes' clocks.

use parking_lot::Mutex;

use dohle_base::state_machine::Now;
use dohle_base::types::NodeId;
use dohle_explain::clocks::UnconfirmedClock;
use dohle_host::clock::{clock_with_sleep, wall_clock};
use dohle_partition_logic::clock_check::{CheckedTime, ClockCheck};

#[derive(Debug)]
pub struct DeletionClock(Mutex<ClockCheck>);

fn read_clocks() -> Now {
    Now {
        wall: wall_clock(),
        tick: clock_with_sleep(),
    }
}

/// The clock of a node without peers.
impl Default for DeletionClock {
    fn default() -> Self {
        let clock = Self(Mutex::default());
        clock.start_alone();
        clock
    }
}

impl DeletionClock {
    /// Makes nothing expire before `on_readings` or `start_alone`.
    pub fn await_peers(&self) {
        *self.0.lock() = ClockCheck::default();
    }

    /// See `ClockCheck::start_alone`.
    pub fn start_alone(&self) {
        self.0.lock().start_alone(read_clocks());
    }

    /// See `ClockCheck::on_readings`. The ticks come from `clock_with_sleep`.
    pub fn on_readings(&self, readings: Vec<(NodeId, Now)>) {
        self.0.lock().on_readings(readings);
    }

    pub fn now(&self) -> CheckedTime {
        self.0.lock().check(read_clocks())
    }

    /// `None` while a witness agrees with the wall clock, or the first one is not overdue yet.
    pub fn report(&self) -> Option<UnconfirmedClock> {
        let mut check = self.0.lock();
        let now = read_clocks();
        if check.check(now).is_confirmed || check.is_starting(now) {
            return None;
        }
        let peers = check.ahead_of_peers_ms(now).into_iter();
        Some(UnconfirmedClock {
            ahead_ms: check.ahead_of_trusted_ms(now),
            ahead_of_nodes_ms: peers.map(|(id, ms)| (id.0, ms)).collect(),
        })
    }
}
