//! Decides whether a process may take a node id from the *incumbent*, the process that is connected under that id. Does no I/O.
//!
//! A running process keeps its id. The claimant waits while the incumbent is challenged, and is rejected if the incumbent answers. The claimant is
//! admitted when the incumbent's connection closes, or has been silent for so long that the controller would fence it. A crashed process's connection
//! is closed already, so its successor does not wait.

use uuid::Uuid;

use dohle_base::state_machine::Tick;

/// Beyond this number of claimants, the oldest challenge is forgotten.
const MAX_CHALLENGES: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The claimant may have the id.
    Free,
    /// The claimant must retry.
    Contested,
    /// The incumbent has answered since the claimant first appeared, so the two processes ran at the same time.
    Taken,
}

#[derive(Debug, Clone)]
struct Challenge {
    claimant: Uuid,
    deadline: Tick,
    /// The number of messages that the incumbent had sent before the challenge.
    received: u64,
    is_answered: bool,
}

/// Lives as long as the incumbent's connection.
#[derive(Debug, Clone)]
pub struct Incumbent {
    incarnation: Uuid,
    challenges: Vec<Challenge>,
}

impl Incumbent {
    pub fn new(incarnation: Uuid) -> Self {
        let challenges = Vec::new();
        Self {
            incarnation,
            challenges,
        }
    }

    /// `received` counts the incumbent's messages. An answer may be queued behind other messages, so any message shows that the incumbent may be running.
    pub fn verdict(&self, claimant: Uuid, received: u64, now: Tick) -> Verdict {
        let mut challenges = self.challenges.iter();
        match challenges.find(|challenge| challenge.claimant == claimant) {
            _ if claimant == self.incarnation => Verdict::Free,
            Some(challenge) if challenge.is_answered => Verdict::Taken,
            Some(challenge) if now >= challenge.deadline && received == challenge.received => {
                Verdict::Free
            }
            _ => Verdict::Contested,
        }
    }

    /// Called when an authenticated claimant has been told `verdict`. Returns whether to send a challenge.
    pub fn on_rejected(
        &mut self,
        (claimant, verdict): (Uuid, Verdict),
        received: u64,
        deadline: Tick,
    ) -> bool {
        // A claimant that retries after `Taken` starts over, because the incumbent may have stopped since.
        self.challenges.retain(|challenge| {
            let is_open = challenge.is_answered || challenge.received == received;
            challenge.claimant != claimant || verdict == Verdict::Contested && is_open
        });
        let mut challenges = self.challenges.iter();
        if verdict != Verdict::Contested || challenges.any(|known| known.claimant == claimant) {
            return false;
        }
        if self.challenges.len() == MAX_CHALLENGES {
            self.challenges.remove(0);
        }
        self.challenges.push(Challenge {
            claimant,
            deadline,
            received,
            is_answered: false,
        });
        true
    }

    pub fn on_alive(&mut self, claimant: Uuid) {
        let challenges = self.challenges.iter_mut();
        for challenge in challenges.filter(|challenge| challenge.claimant == claimant) {
            challenge.is_answered = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Contested, Free, Taken};
    use super::*;

    const OWN: Uuid = Uuid::from_u128(1);
    const CLAIMANT: Uuid = Uuid::from_u128(2);

    fn challenged() -> Incumbent {
        let mut incumbent = Incumbent::new(OWN);
        assert_eq!(incumbent.verdict(CLAIMANT, 5, Tick(0)), Contested);
        assert!(incumbent.on_rejected((CLAIMANT, Contested), 5, Tick(2000)));
        assert!(!incumbent.on_rejected((CLAIMANT, Contested), 5, Tick(2500)));
        incumbent
    }

    #[test]
    fn an_incumbent_that_answers_keeps_its_id() {
        let mut incumbent = challenged();
        incumbent.on_alive(Uuid::from_u128(3));
        assert_eq!(incumbent.verdict(CLAIMANT, 6, Tick(1)), Contested);
        incumbent.on_alive(CLAIMANT);
        assert!(!incumbent.on_rejected((CLAIMANT, Contested), 7, Tick(2001)));
        assert_eq!(incumbent.verdict(CLAIMANT, 7, Tick(9000)), Taken);
        assert_eq!(incumbent.verdict(OWN, 7, Tick(9000)), Free);
        assert!(!incumbent.on_rejected((CLAIMANT, Taken), 7, Tick(11_000)));
        assert_eq!(incumbent.verdict(CLAIMANT, 7, Tick(20_000)), Contested);
    }

    #[test]
    fn a_silent_incumbent_is_replaced_at_the_deadline() {
        let incumbent = challenged();
        assert_eq!(incumbent.verdict(CLAIMANT, 5, Tick(1999)), Contested);
        assert_eq!(incumbent.verdict(CLAIMANT, 5, Tick(2000)), Free);
    }

    #[test]
    fn an_incumbent_keeps_its_id_while_it_sends_messages() {
        let mut incumbent = challenged();
        assert_eq!(incumbent.verdict(CLAIMANT, 6, Tick(2000)), Contested);
        assert!(incumbent.on_rejected((CLAIMANT, Contested), 6, Tick(4000)));
        assert_eq!(incumbent.verdict(CLAIMANT, 6, Tick(3999)), Contested);
        assert_eq!(incumbent.verdict(CLAIMANT, 6, Tick(4000)), Free);
    }

    #[test]
    fn the_number_of_challenges_is_limited() {
        let mut incumbent = Incumbent::new(OWN);
        for claimant in 2..100 {
            assert!(incumbent.on_rejected((Uuid::from_u128(claimant), Contested), 0, Tick(1)));
        }
        assert_eq!(incumbent.challenges.len(), MAX_CHALLENGES);
    }
}
