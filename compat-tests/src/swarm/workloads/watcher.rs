//! Watches the ISRs. It notes long outages for the model, and checks that leaders redirect consumers only to in-sync replicas.

use std::time::{Duration, Instant};

use anyhow::Result;
use rand::{RngExt as _, rngs::StdRng};

use super::{Shared, Workload};
use crate::swarm::client::{Client, EARLIEST};
use crate::swarm::model::{Place, Violation};
use crate::swarm::plan::Feature;
use crate::swarm::topics::{COMPACTED, PLAIN, TOMBSTONE_RETENTION};

/// Allows for requests in flight, and for the time between two observations.
const MARGIN: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct Watcher {
    /// When all replicas of the compacted topic were last in sync.
    last_in_sync: Option<Instant>,
    has_outage: bool,
}

impl Watcher {
    fn note_outage(&mut self, shared: &Shared, is_in_sync: bool) {
        let now = Instant::now();
        let since = *self.last_in_sync.get_or_insert(now);
        self.has_outage |= !is_in_sync;
        if self.has_outage && now - since + MARGIN > TOMBSTONE_RETENTION {
            shared
                .model()
                .long_outages
                .push(since - MARGIN..now + MARGIN);
        }
        if is_in_sync {
            (self.last_in_sync, self.has_outage) = (Some(now), false);
        }
    }
}

/// Returns a replica to which the leader redirects a consumer, although the replica is outside the leader's ISR both before and after the redirect.
fn wrong_redirect(shared: &Shared, client: &mut Client, place: Place) -> Result<Option<u16>> {
    let leader = client.leader(place)?;
    let before = client.metadata_at(&leader)?.partition(place)?.clone();
    for &node in &before.replicas {
        if before.in_sync.contains(&node) || Some(node) == shared.cluster.observer_broker() {
            continue;
        }
        let start = client.offset(place, EARLIEST, false)?;
        let preferred = client
            .fetch(&leader, place, start, &shared.cluster.rack(node))?
            .preferred_read_replica;
        if preferred.0 == i32::from(node)
            && *client.metadata_at(&leader)?.partition(place)? == before
        {
            return Ok(Some(node));
        }
    }
    Ok(None)
}

impl Workload for Watcher {
    fn operate(&mut self, shared: &Shared, client: &mut Client, random: &mut StdRng) -> Result<()> {
        if !shared.has(Feature::PreviousRelease) && !shared.has(Feature::Racks) {
            return Ok(());
        }
        client.refresh();
        let observer = shared.cluster.observer_broker();
        let is_in_sync = client.metadata().is_ok_and(|metadata| {
            let mut partitions = metadata
                .partitions
                .iter()
                .filter(|((topic, _), _)| topic == COMPACTED);
            observer.is_none_or(|observer| metadata.brokers.contains_key(&observer))
                && partitions.all(|(_, state)| {
                    state
                        .replicas
                        .iter()
                        .all(|node| state.in_sync.contains(node) || Some(*node) == observer)
                })
        });
        if shared.has(Feature::PreviousRelease) {
            self.note_outage(shared, is_in_sync);
        }
        if !shared.has(Feature::Racks) {
            return Ok(());
        }
        // Require three wrong redirects in a row. A single one may be a replica that joined and left the ISR between two requests.
        let place = (PLAIN, random.random_range(0..2));
        let mut wrong = None;
        for _ in 0..3 {
            wrong = wrong_redirect(shared, client, place)?;
            if wrong.is_none() {
                return Ok(());
            }
        }
        Err(Violation::new(
            "consumer sent to a lagging follower",
            format!("broker {wrong:?} of {place:?}"),
        )
        .into())
    }

    fn writes(&self) -> bool {
        false
    }
}
