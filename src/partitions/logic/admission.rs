//! Decides when a leader rejects produce requests although its metadata lists it as the leader: during a planned handover, and while it is isolated.
//!
//! The state is pure, and the partition owns it for one leadership term. Rejected records are not appended, so a retry at the next leader
//! creates no duplicates.

use minicbor::{Decode, Encode};

use dohle_base::state_machine::Tick;
use dohle_base::types::NodeId;

/// The maximum number of concurrent handovers of one partition. Beyond this, the oldest pause is dropped.
const MAX_PAUSES: usize = 16;

/// A random id that distinguishes concurrent handovers, so that each cancels only its own pause.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub struct HandoverId(#[n(0)] pub u64);

/// The status of a partition leader, according to what it knows from the ensemble.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// The ensemble is in contact with this leader, and has elected no other.
    Confirmed,
    /// Another leader's election is committed, but this leader's disk is too slow to apply it.
    Deposed,
    Unknown,
}

impl Standing {
    pub fn of(is_deposed: bool, is_heard: bool) -> Self {
        match (is_deposed, is_heard) {
            (true, _) => Self::Deposed,
            (false, true) => Self::Confirmed,
            (false, false) => Self::Unknown,
        }
    }
}

/// The state of a leader that has been replaced, or that has lost contact with both the ensemble and a possible successor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Isolated {
    /// The silent replicas refuse connections, so they are probably not running. Nothing can be committed, but reads continue.
    PeersDown,
    /// Another replica may be the leader by now.
    CutOff,
}

impl Isolated {
    /// `silent` lists the replicas that could take over and have stopped fetching. Replicas that still fetch know of no other leader.
    pub fn decide(standing: Standing, silent: &[NodeId], down: &[NodeId]) -> Option<Self> {
        if standing == Standing::Deposed {
            Some(Self::CutOff)
        } else if standing == Standing::Confirmed || silent.is_empty() {
            None
        } else if silent.iter().all(|node| down.contains(node)) {
            Some(Self::PeersDown)
        } else {
            Some(Self::CutOff)
        }
    }
}

#[derive(Debug, Default)]
pub struct Admission {
    /// Each pause has an expiry time, because the node that requested it may fail.
    pauses: Vec<(HandoverId, Tick)>,
    pub isolated: Option<Isolated>,
}

impl Admission {
    pub fn pause(&mut self, handover: HandoverId, until: Tick) {
        self.resume(handover);
        if self.pauses.len() >= MAX_PAUSES {
            self.pauses.remove(0);
        }
        self.pauses.push((handover, until));
    }

    pub fn resume(&mut self, handover: HandoverId) {
        self.pauses.retain(|(id, _)| *id != handover);
    }

    /// Reads the clock only during a pause.
    pub fn is_paused(&mut self, now: impl FnOnce() -> Tick) -> bool {
        if !self.pauses.is_empty() {
            let now = now();
            self.pauses.retain(|(_, until)| now < *until);
        }
        !self.pauses.is_empty()
    }

    pub fn admits(&mut self, acks_all: bool, now: impl FnOnce() -> Tick) -> bool {
        match self.isolated {
            Some(Isolated::CutOff) => false,
            Some(Isolated::PeersDown) if acks_all => false,
            _ => !self.is_paused(now),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_ends_by_itself_or_on_request() {
        let mut admission = Admission::default();
        let (first, second) = (HandoverId(1), HandoverId(2));
        admission.pause(first, Tick(100));
        admission.pause(second, Tick(50));
        assert!(!admission.admits(false, || Tick(99)));
        assert!(admission.admits(true, || Tick(100)));
        admission.pause(first, Tick(200));
        admission.pause(second, Tick(200));
        admission.resume(second);
        assert!(!admission.admits(true, || Tick(150)), "the first remains");
        admission.resume(first);
        assert!(admission.admits(true, || unreachable!()));
    }

    #[test]
    fn only_a_leader_without_lease_and_followers_is_isolated() {
        let (two, both) = (&[NodeId(2)][..], &[NodeId(2), NodeId(3)][..]);
        for (standing, silent, down, admits) in [
            (Standing::Deposed, &[][..], &[][..], [false, false]),
            (Standing::Confirmed, both, &[][..], [true, true]),
            (Standing::Unknown, &[][..], &[][..], [true, true]),
            (Standing::Unknown, both, both, [true, false]),
            (Standing::Unknown, both, two, [false, false]),
        ] {
            let mut admission = Admission {
                isolated: Isolated::decide(standing, silent, down),
                ..Admission::default()
            };
            let found = [false, true].map(|acks_all| admission.admits(acks_all, || Tick(0)));
            assert_eq!(found, admits, "{standing:?} {silent:?} {down:?}");
        }
    }
}
