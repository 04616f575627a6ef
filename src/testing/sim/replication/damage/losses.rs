//! Replicas that lose their logs while their brokers are down, and that restart again before they have recovered.
//!
//! A run has a few episodes. In each, replicas lag or fail, one or two lose their logs (`files`), and further faults follow (`episode`). `promise`
//! keeps these faults within the manual's guarantees. The partition must then recover, if necessary with the manual's `remedies`.
//!
//! The checks in `world` apply unchanged. In addition, a replica that joins the ISR must have the records that were committed a lag time earlier.

mod episode;
mod files;
mod promise;
mod remedies;
mod runs;

use self::files::{Copies, Loss, LossKind};
use super::{DamageWorld, InjectedBug};
use crate::chance::Chance;
use crate::replication::cluster::{Cluster, LAG_MS};
use crate::runner::{Check, count};
use dohle_base::types::{NodeId, Offset, TopicId};
use dohle_log::CheckpointKind;
use dohle_partition_driver::partitions::retention::delete_old_segments_of;

const EPISODES: usize = 3;

/// How the log start offset advances.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Deletion {
    Rare,
    DeleteRecords,
    Retention,
}

struct LossWorld {
    /// Provides the cluster, its clients and the repair of damaged logs.
    base: DamageWorld,
    chance: Chance,
    deletion: Deletion,
    /// The probability of a checkpoint in each step, in permille.
    checkpoint_rate: u64,
    /// Without additional fetches, the followers can barely keep up with the producers.
    has_fast_followers: bool,
    /// Replaces the kind of every loss.
    only_kind: Option<LossKind>,
    copies: Vec<Copies>,
    /// The losses of the current episode.
    losses: Vec<Loss>,
    /// A loss is undetectable, so the intact replicas have no faults for the rest of the episode.
    is_sheltered: bool,
    /// Each increase of the highest high watermark, with its time.
    committed: Vec<(u64, Offset)>,
    /// The last metadata version whose ISR was checked.
    checked_version: usize,
}

fn index(id: NodeId) -> usize {
    id.0 as usize - 1
}

impl LossWorld {
    fn new(seed: u64, has_quorum_acks: bool) -> Self {
        let mut base = DamageWorld::new(seed, InjectedBug::None);
        let mut chance = Chance::new(seed ^ 0x0010_55e5);
        let cluster = &mut base.world.cluster;
        // The cluster must not replace disks or reassign the partition by itself, because `promise` would not know of it.
        cluster.has_damage = true;

        // A real broker creates this checkpoint at its first start.
        for partitions in cluster.nodes.iter().filter_map(|node| node.partitions()) {
            partitions.checkpoint(CheckpointKind::HighWatermark);
        }
        if has_quorum_acks {
            cluster.enable_quorum_acks(false);
        }
        let deletions = [Deletion::Rare, Deletion::DeleteRecords, Deletion::Retention];
        let deletion = chance.pick(&deletions).unwrap();
        if deletion == Deletion::Retention {
            cluster.set_option("retention.bytes", "2000");
        }
        Self {
            copies: cluster.nodes.iter().map(|_| Copies::default()).collect(),
            checked_version: cluster.versions.len() - 1,
            checkpoint_rate: chance.pick(&[10, 50, 200]).unwrap(),
            has_fast_followers: chance.permille(750),
            base,
            chance,
            deletion,
            only_kind: None,
            losses: Vec::new(),
            is_sheltered: false,
            committed: vec![(0, Offset::ZERO)],
        }
    }

    fn run(&mut self) -> Check {
        if self.chance.permille(200) {
            let replicas = self.chance.pick(&[2, 4, 5]).unwrap();
            self.cluster_mut().move_to(&[1, 2, 3, 4, 5][..replicas]);
            self.recover()?;
        }
        for _ in 0..EPISODES {
            let outcome = self.episode().and_then(|()| self.recover());
            outcome.map_err(|error| format!("after {:?}: {error}", self.losses))?;
            if self.cluster().is_unclean {
                // The remaining checks assume that no record was lost.
                return Ok(());
            }
            self.losses.clear();
            self.is_sheltered = false;
        }
        match self.chance.permille(300) {
            true => self.lose_all_followers(),
            false => Ok(()),
        }
    }

    fn cluster(&self) -> &Cluster {
        &self.base.world.cluster
    }

    fn cluster_mut(&mut self) -> &mut Cluster {
        &mut self.base.world.cluster
    }

    fn replicas(&self) -> Vec<usize> {
        let replicas = self.cluster().latest().state.replicas.iter();
        replicas.copied().map(index).collect()
    }

    fn leader(&self) -> Option<usize> {
        let leader = self.cluster().latest().state.leader;
        (leader != NodeId::NONE).then(|| index(leader))
    }

    fn has_lost(&self, at: usize) -> bool {
        self.losses.iter().any(|loss| index(loss.node) == at)
    }

    fn committed(&self) -> Offset {
        self.committed[self.committed.len() - 1].1
    }

    fn step(&mut self) -> Check {
        for at in 0..self.copies.len() {
            self.excuse(at);
        }
        self.base.world.step()?;
        self.note_committed();
        self.check_joins()?;
        self.keep_promise();
        let at = self.chance.below(self.copies.len() as u64) as usize;
        if self.cluster().nodes[at].is_running && !self.cluster().is_paused(at) {
            self.run_background_work(at);
        }
        Ok(())
    }

    /// Exempts a replica that has lost its log from the checks of its own files.
    fn excuse(&mut self, at: usize) {
        let has_lost = self.has_lost(at);
        let node = &mut self.cluster_mut().nodes[at];
        node.is_damaged = has_lost;
        if has_lost {
            node.owes = (TopicId::ZERO, 0);
        }
    }

    fn run_background_work(&mut self, at: usize) {
        if self.chance.permille(self.checkpoint_rate)
            && let Some(partitions) = self.cluster().nodes[at].partitions()
        {
            partitions.checkpoint(CheckpointKind::HighWatermark);
        }
        let is_deleting = !self.cluster().is_calm;
        match (self.chance.below(100), self.deletion) {
            (0..=9, _) => self.base.review(at),
            (10..=14, _) => self.cluster_mut().fence(at, false),
            (15, Deletion::DeleteRecords) if is_deleting => self.base.world.delete_records(at),
            (15..=17, Deletion::Retention) if is_deleting => self.apply_retention(at),
            (20..=59, _) if self.has_fast_followers => self.cluster_mut().fetch(at),
            (60..=79, _) if self.has_fast_followers => self.cluster_mut().nodes[at].flush(),
            _ => {}
        }
    }

    fn apply_retention(&mut self, at: usize) {
        let world = &mut self.base.world;
        let node = &world.cluster.nodes[at];
        let (Some(partitions), Some(partition)) = (node.partitions(), &node.partition) else {
            return;
        };
        delete_old_segments_of(partitions, partition, world.cluster.time());
        let (_, reign) = world.cluster.reign_known_to(at);
        let start = partition.offsets().log_start;
        world.history.delete(partition.topic_id, reign, start.0);
    }

    fn note_committed(&mut self) {
        let nodes = self.cluster().nodes.iter();
        let marks =
            nodes.filter_map(|node| Some(node.partition.as_ref()?.offsets().high_watermark));
        if let Some(highest) = marks.max().filter(|mark| *mark > self.committed()) {
            self.committed.push((self.cluster().now, highest));
        }
    }

    /// Checks the replicas that a leader has added to the ISR.
    fn check_joins(&mut self) -> Check {
        let cluster = &self.base.world.cluster;
        let first = std::mem::replace(&mut self.checked_version, cluster.versions.len() - 1);
        for pair in cluster.versions[first..].windows(2) {
            let (before, after) = (&pair[0].state, &pair[1].state);
            let has_joined = |id: &&NodeId| !before.isr.contains(id) && **id != after.leader;
            for id in after.isr.iter().filter(has_joined) {
                let replica = cluster.nodes[index(*id)].partition.as_ref();
                let Some(replica) = replica.filter(|_| !cluster.is_unclean) else {
                    continue;
                };
                count("joins after a loss", self.has_lost(index(*id)).into());
                let is_old = |(time, _): &&(u64, Offset)| time + (LAG_MS as u64) < cluster.now;
                let owed = self.committed.iter().rfind(is_old);
                let end = replica.with_log(|log| log.durable_offset());
                if let Some((time, owed)) = owed.filter(|(_, owed)| end < *owed) {
                    let age = cluster.now - time;
                    return Err(format!(
                        "node {id} joins the ISR with a log that ends at {end}, although {owed} was committed {age} ms ago"
                    ));
                }
            }
        }
        Ok(())
    }
}
