//! A cluster is restored from an old backup of one node, as in `docs/backup.md`, while its clients keep running.
//!
//! No producer id may be issued twice, because a partition would drop the second producer's records as duplicates. No leader epoch may fall below
//! one that clients have seen, because they would ignore the metadata as stale.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{MetadataWorld, format_cluster, stored_state};
use crate::app;
use crate::chance::Chance;
use crate::disk::{CrashOutcome, new_disk};
use crate::history::RequestId;
use crate::runner::{Simulation, soak_and_replay};
use crate::server::DIR;
use dohle_base::disk::crash::CrashStorage;
use dohle_base::disk::storage::{Storage, write_atomically};
use dohle_base::types::{LeaderEpoch, NodeId, PartitionId, Zxid};
use dohle_controller::command::{AllocateProducerIds, ChangeBroker};
use dohle_controller::testing::{registration, topic};
use dohle_controller::{Command, MetadataImage, producer_ids, restore};
use dohle_zab::standalone::stand_alone;
use dohle_zab::{Proposal, Write};
use dohle_zab_log::ZabLog;
use dohle_zab_log::inspection::inspect;
use dohle_zab_log::repair::{Source, repair};

const TOPIC: &str = "t";
/// The only broker, and the node that is backed up.
const BROKER: NodeId = NodeId(1);
const MAX_ROUNDS: usize = 1_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Mutation {
    #[default]
    None,
    /// A new leader continues with the next producer id in its metadata.
    NoSkip,
    /// Every new leader skips the same number of producer ids.
    FixedSkip,
    /// `dohle standalone` leaves the leader epochs as the backup has them.
    KeepLeaderEpochs,
}

struct RestoreWorld {
    metadata: MetadataWorld,
    mutation: Mutation,
    /// For each epoch of the ensemble, whether its leader has yet to skip producer ids.
    must_skip: BTreeMap<u32, bool>,
    /// Blocks of producer ids that are proposed, and not yet committed.
    pending: Vec<(RequestId, Range<i64>)>,
    issued: Vec<Range<i64>>,
    /// The highest leader epoch that clients have seen.
    seen_epoch: LeaderEpoch,
    /// The value of `seen_epoch` at the restore.
    epoch_before_restore: Option<LeaderEpoch>,
}

fn leader_epoch(image: &MetadataImage) -> Option<LeaderEpoch> {
    Some(image.partition(TOPIC, PartitionId(0))?.leader_epoch)
}

impl RestoreWorld {
    fn new(seed: u64, mutation: Mutation) -> Self {
        let mut metadata = MetadataWorld::new(seed, 0);
        for server in metadata.world.servers.values_mut() {
            server.has_checks = true;
        }
        Self {
            metadata,
            mutation,
            must_skip: BTreeMap::new(),
            pending: Vec::new(),
            issued: Vec::new(),
            seen_epoch: LeaderEpoch(0),
            epoch_before_restore: None,
        }
    }

    /// Runs until `is_done` holds. Ends the faults if they prevent progress for too long.
    fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) -> Result<(), String> {
        for round in 0..MAX_ROUNDS {
            if is_done(self) {
                return Ok(());
            }
            if round == MAX_ROUNDS / 2 {
                self.metadata.world.end_faults();
            }
            let end = self.metadata.end_of_round();
            while self.metadata.world.now < end {
                self.metadata.step()?;
            }
            self.issue_committed_blocks()?;
            for leader in self.metadata.leaders() {
                self.check_leader_epoch(leader)?;
                self.lead(leader)?;
            }
        }
        Err(format!(
            "no progress: {}",
            self.metadata.world.describe_health()
        ))
    }

    fn issue_some_blocks(&mut self) -> Result<(), String> {
        let count = self.issued.len() + self.metadata.world.chance.between(3, 12) as usize;
        self.run_until(|this| this.issued.len() >= count)
    }

    fn issue_committed_blocks(&mut self) -> Result<(), String> {
        let Some(broker) = self.metadata.running(BROKER) else {
            return Ok(());
        };
        let is_committed = |(request, _): &mut (RequestId, _)| broker.app.done(*request).is_some();
        for (_, block) in self.pending.extract_if(.., is_committed) {
            let overlaps = |old: &Range<i64>| old.start < block.end && block.start < old.end;
            if self.issued.iter().any(overlaps) {
                return Err(format!("the producer ids {block:?} are issued twice"));
            }
            self.issued.push(block);
        }
        Ok(())
    }

    fn check_leader_epoch(&mut self, leader: NodeId) -> Result<(), String> {
        let epoch = leader_epoch(&self.metadata.committed(leader));
        if epoch < self.epoch_before_restore {
            let seen = self.epoch_before_restore;
            return Err(format!(
                "clients ignore the stale {epoch:?}; they have seen {seen:?}"
            ));
        }
        self.seen_epoch = epoch.map_or(self.seen_epoch, |epoch| epoch.max(self.seen_epoch));
        Ok(())
    }

    /// Sets the cluster up, and then allocates producer ids and changes the partition's leader at random.
    fn lead(&mut self, leader: NodeId) -> Result<(), String> {
        let image = self.metadata.speculative(leader);
        let is_formatted = !image.cluster_id().is_empty();
        let epoch = self.metadata.running(leader).unwrap().peer.current_epoch();
        self.must_skip.entry(epoch).or_insert(is_formatted);
        let allocates = self.metadata.world.chance.permille(500);
        let command = match image.broker(BROKER) {
            None if !is_formatted => format_cluster(Some(1)),
            None => Command::RegisterBroker(registration(BROKER.0, None)),
            Some(_) if image.topic(TOPIC).is_none() => {
                Command::create_topics(vec![topic(TOPIC, 1, 1)])
            }
            Some(_) if allocates => return self.allocate(leader, epoch),
            Some(broker) => Command::ChangeBroker(ChangeBroker::set_fenced(
                BROKER,
                broker.epoch,
                !broker.fenced,
            )),
        };
        self.metadata.submit(leader, &image, &command)
    }

    fn allocate(&mut self, leader: NodeId, epoch: u32) -> Result<(), String> {
        let must_skip = self.must_skip.insert(epoch, false) == Some(true);
        let random = self.metadata.world.chance.next();
        if must_skip && self.mutation != Mutation::NoSkip {
            let random = if self.mutation == Mutation::FixedSkip {
                0
            } else {
                random
            };
            let skip = producer_ids::skip_ahead(&self.metadata.speculative(leader), random);
            self.metadata.propose(leader, skip.into_iter().collect())?;
        }
        let image = self.metadata.speculative(leader);
        // The proposal that skips producer ids may have used up the epoch's zxids, which ends the leadership and discards the proposals.
        let leads = self.metadata.running(leader).unwrap().peer.is_leading();
        let Some(broker) = image.broker(BROKER).filter(|_| leads) else {
            return Ok(());
        };
        let command = AllocateProducerIds {
            broker: BROKER,
            broker_epoch: broker.epoch,
        };
        let (record, block) = producer_ids::allocate(&image, &command).unwrap();
        let request = self.metadata.propose(leader, vec![record])?;
        let ids = block.first.0..block.first.0 + i64::from(block.len);
        self.pending.push((request, ids));
        Ok(())
    }

    /// All nodes get empty disks. The backup is copied to one of them.
    fn restore(&mut self, backup: BTreeMap<PathBuf, Vec<u8>>) {
        let world = &mut self.metadata.world;
        let mut chance = Chance::new(world.chance.next());
        for node in world.nodes() {
            world.crash(node, CrashOutcome::Everything);
            if node != BROKER {
                world.server(node).wipe(&mut chance);
            }
        }
        // The changes after the backup are lost, so the ensemble's history no longer applies.
        world.damages.is_forked = true;
        let disk = new_disk();
        disk.create_dir_all(Path::new(DIR)).unwrap();
        for (path, bytes) in backup {
            write_atomically(&disk, &path, &bytes).unwrap();
        }
        self.run_standalone(&disk, chance.next() as u16);
        self.metadata.world.server(BROKER).disk = disk;
        self.pending.clear();
        self.epoch_before_restore = Some(self.seen_epoch);
    }

    /// The steps of `dohle standalone`.
    fn run_standalone(&mut self, disk: &CrashStorage, random: u16) {
        let (dir, directory) = (
            Path::new(DIR),
            self.metadata.world.servers[&BROKER].directory,
        );
        let found = inspect(disk, dir).unwrap();
        let mut writes = stand_alone(&found.recovered, BROKER, directory, random).unwrap();
        let stored = stored_state(disk);
        let image = self.metadata.replay(|request| stored.done(request));
        let request = self.metadata.new_request(match self.mutation {
            Mutation::KeepLeaderEpochs => Vec::new(),
            _ => restore::skip_leader_epochs(&image, random),
        });
        for write in &mut writes {
            if let Write::Append(proposals) = write {
                let zxid = Zxid(proposals.last().unwrap().zxid.0 + 1);
                proposals.push(Proposal::data(zxid, app::payload(request, 0)));
            }
        }
        repair(disk, dir, &found, Source::LossAccepted).unwrap();
        let mut opened = ZabLog::open(Arc::new(disk.clone()), dir, random.into()).unwrap();
        opened.log.track_extent(&opened.recovered).unwrap();
        opened.log.persist(&writes).unwrap();
        opened.log.flush_extent().unwrap();
    }
}

fn run(seed: u64, mutation: Mutation) -> Result<(), String> {
    let mut world = RestoreWorld::new(seed, mutation);
    world.issue_some_blocks()?;
    let disk = &world.metadata.world.servers[&BROKER].disk;
    let backup = disk.files_in(Path::new(DIR));
    world.issue_some_blocks()?;
    world.restore(backup);
    world.issue_some_blocks()?;
    world.issue_some_blocks()
}

static SIMULATION: Simulation<Mutation> = Simulation::new(&run);
soak_and_replay!(SIMULATION);

#[test]
fn a_restore_reissues_no_producer_id_and_no_leader_epoch() {
    SIMULATION.cover(1..=20, &[]);
}

#[test]
fn every_mutation_is_found() {
    SIMULATION.detect(&[
        (Mutation::NoSkip, 1, "issued twice"),
        (Mutation::FixedSkip, 2, "issued twice"),
        (Mutation::KeepLeaderEpochs, 1, "clients ignore"),
    ]);
}
