//! Connection slots that only brokers can keep, so that clients at a connection limit cannot stop replication.
//!
//! A broker is recognized only by its login. A connection above a limit is therefore accepted provisionally, and closed at its first request
//! unless that request starts a broker's login. When all slots are taken, the address with the most slots loses its oldest.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

/// Covers a TLS handshake, and the retries of a broker whose registration has not arrived yet.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Provisional,
    Confirmed,
    Evicted,
}

#[derive(Debug)]
pub(crate) struct BrokerSlots {
    max: usize,
    /// Oldest first.
    provisional: Mutex<Vec<(IpAddr, watch::Sender<State>)>>,
}

/// The slot of a connection that has yet to log in as a broker.
#[derive(Debug, Clone)]
pub(crate) struct BrokerSlot(watch::Sender<State>);

impl BrokerSlots {
    pub(crate) fn new(open_file_limit: usize) -> Self {
        Self {
            max: (open_file_limit / 32).clamp(8, 256),
            provisional: Mutex::default(),
        }
    }

    pub(crate) fn take(&self, ip: IpAddr) -> BrokerSlot {
        let mut slots = self.provisional.lock();
        slots
            .retain(|(_, state)| state.sender_count() > 1 && *state.borrow() == State::Provisional);
        if slots.len() >= self.max {
            let mut counts = HashMap::<IpAddr, usize>::new();
            for (ip, _) in &*slots {
                *counts.entry(*ip).or_default() += 1;
            }
            if let Some((_, state)) = slots.iter().rev().max_by_key(|(ip, _)| counts.get(ip)) {
                state.send_replace(State::Evicted);
            }
        }
        let state = watch::Sender::new(State::Provisional);
        slots.push((ip, state.clone()));
        BrokerSlot(state)
    }
}

impl BrokerSlot {
    pub(crate) fn confirm(self) {
        self.0.send_replace(State::Confirmed);
    }

    pub(crate) fn is_confirmed(&self) -> bool {
        *self.0.borrow() == State::Confirmed
    }

    /// Completes when the connection must close.
    pub(crate) async fn lost(&self) {
        let mut state = self.0.subscribe();
        drop(
            tokio::time::timeout(
                LOGIN_TIMEOUT,
                state.wait_for(|state| *state != State::Provisional),
            )
            .await,
        );
        if self.is_confirmed() {
            std::future::pending::<()>().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_flood_evicts_only_its_own_unconfirmed_connections() {
        let slots = BrokerSlots::new(0);
        let take = |host| slots.take(IpAddr::from([127, 0, 0, host]));
        let is_lost = |slot: &BrokerSlot| slot.lost().now_or_never().is_some();
        let (other_host, confirmed) = (take(1), take(2));
        confirmed.clone().confirm();
        let flood: Vec<_> = (0..20).map(|_| take(2)).collect();
        assert!(!is_lost(&other_host) && !is_lost(&confirmed));
        assert!(flood[..13].iter().all(is_lost) && !flood[13..].iter().any(is_lost));
    }
}
