//! The production controller on top of a simulated ensemble, for faults that involve both: `restores` and `upgrades`.
//!
//! The ensemble orders request ids, as in its other runs, and a table here maps each id to the controller's records. A node's metadata image is
//! the replay of the requests that the node has applied. A leader decides on an image that also includes its uncommitted proposals.

mod restores;
mod upgrades;

use std::collections::BTreeMap;
use std::path::Path;

use crate::app::{self, App};
use crate::chance::Chance;
use crate::history::RequestId;
use crate::plan::{Fault, InitialCluster, Plan};
use crate::server::{DIR, Running};
use crate::world::World;
use dohle_base::disk::crash::CrashStorage;
use dohle_base::types::{NodeId, Zxid};
use dohle_controller::command::FormatCluster;
use dohle_controller::testing::{CLUSTER_ID, decided};
use dohle_controller::{Command, MetadataDelta, MetadataImage, Record, features};
use dohle_zab::mutation::Mutation;
use dohle_zab_log::inspection::inspect;

struct MetadataWorld {
    world: World,
    records: BTreeMap<RequestId, Vec<Record>>,
}

impl MetadataWorld {
    /// Three voters. Their faults continue until `World::end_faults`, but no disk is lost and no voter is removed.
    fn new(seed: u64, observers: i32) -> Self {
        let mut chance = Chance::new(seed);
        let mut plan = Plan::of_a_cluster(3, &mut chance);
        (plan.beginning, plan.observers) = (InitialCluster::Founded, observers);
        for (fault, weight) in Fault::ALL.iter().zip(&mut plan.weights) {
            if *fault == Fault::Reconfigure {
                *weight = 0;
            }
        }
        Self {
            world: World::of(plan, chance, Mutation::None, true),
            records: BTreeMap::new(),
        }
    }

    /// The end of the round that starts now. Each leader proposes about once per round.
    fn end_of_round(&self) -> u64 {
        self.world.now + self.world.plan.settings.timeout_ms * 1000 / 2
    }

    fn step(&mut self) -> Result<(), String> {
        self.world
            .step()
            .map(drop)
            .map_err(|reason| reason.to_string())
    }

    fn running(&self, node: NodeId) -> Option<&Running> {
        self.world.servers[&node].running.as_ref()
    }

    /// The nodes that can propose now. A deposed leader may be among them.
    fn leaders(&self) -> Vec<NodeId> {
        let mut nodes = self.world.nodes();
        nodes.retain(|node| {
            !self.world.servers[node].is_busy(self.world.now)
                && self.running(*node).is_some_and(|it| it.peer.is_leading())
        });
        nodes
    }

    fn replay(&self, zxid_of: impl Fn(RequestId) -> Option<Zxid>) -> MetadataImage {
        let all = self.records.iter();
        let history: BTreeMap<Zxid, &Vec<Record>> = all
            .filter_map(|(request, records)| Some((zxid_of(*request)?, records)))
            .collect();
        let mut image = MetadataImage::default();
        for (zxid, records) in history {
            let replayed = image.replay_all(zxid, records, &mut MetadataDelta::default());
            replayed.expect("a leader decided on the same history");
        }
        image
    }

    /// The node's committed metadata. It is empty while the node is down.
    fn committed(&self, node: NodeId) -> MetadataImage {
        self.replay(|request| self.running(node)?.app.done(request))
    }

    fn speculative(&self, leader: NodeId) -> MetadataImage {
        self.replay(|request| {
            let running = self.running(leader)?;
            let proposed = running.proposed.get(&request).copied();
            running.app.done(request).or(proposed)
        })
    }

    fn new_request(&mut self, records: Vec<Record>) -> RequestId {
        let request = self.world.next_request;
        self.world.next_request += 1;
        self.records.insert(request, records);
        request
    }

    /// Proposes the records at `leader`. They are never applied if the node loses its leadership too early.
    fn propose(&mut self, leader: NodeId, records: Vec<Record>) -> Result<RequestId, String> {
        let request = self.new_request(records);
        if let Some(running) = self.world.running(leader)
            && let Ok(zxid) = running.peer.propose(app::payload(request, 0))
        {
            running.proposed.insert(request, zxid);
        }
        self.world
            .settle(leader)
            .map_err(|reason| reason.to_string())?;
        Ok(request)
    }

    /// `image` is the leader's speculative image.
    fn submit(
        &mut self,
        leader: NodeId,
        image: &MetadataImage,
        command: &Command,
    ) -> Result<(), String> {
        let records = decided(image, command).records;
        self.propose(leader, records).map(drop)
    }
}

fn format_cluster(mark: Option<u64>) -> Command {
    Command::FormatCluster(FormatCluster {
        cluster_id: CLUSTER_ID.into(),
        features: features::of_a_new_cluster(),
        founding: mark,
    })
}

/// The state after every proposal on the disk, committed or not.
fn stored_state(disk: &CrashStorage) -> App {
    let found = inspect(disk, Path::new(DIR)).unwrap();
    let mut app = match &found.snapshot {
        Some(body) => App::from_snapshot(found.recovered.snapshot, body).unwrap(),
        None => App::default(),
    };
    for proposal in &found.recovered.proposals {
        app.apply(proposal);
    }
    app
}
