//! Damage that random runs rarely or never produce, because it needs retention, transactions or several damaged replicas.
//!
//! Each episode is a scripted scenario that starts from the final state of a random run, and damages specific files. Retention runs throughout,
//! although no record is old enough to expire. In addition to the checks in `world`, a `read_committed` consumer reads each replica from its start.

use std::path::{Path, PathBuf};

use super::harm::{is_named, overwrite, remove};
use super::{DamageWorld, InjectedBug, Replicas};
use crate::disk::CrashOutcome;
use crate::replication::node::bytes_of;
use crate::runner::{Simulation, check_seeds, soak_and_replay};
use dohle_base::config::TopicConfig;
use dohle_base::disk::crash::CrashStorage;
use dohle_base::types::{AppendOrigin, Offset, ProducerEpoch, ProducerId, TimestampMs};
use dohle_log::LogConfig;
use dohle_partition_driver::partition::{Isolation, ReadRequest};
use dohle_protocol::compression::Compression;
use dohle_protocol::end_txn_marker::EndTxnMarker;
use dohle_protocol::record_batch::{BatchBuilder, Batches, HEADER_BYTES};

/// Nodes 1 to 3 hold the partition when an episode begins.
const REPLICAS: usize = 3;
/// Enough for several segments.
const RECORDS: usize = 180;
const TRANSACTIONS: i64 = 4;
/// The producers of aborted transactions have this id or a higher one.
const FIRST_ABORTED_PRODUCER: i64 = 100;
/// A timestamp, and then an offset.
const TIME_ENTRY_BYTES: usize = 12;

/// The directory of one replica.
struct Folder {
    disk: CrashStorage,
    path: PathBuf,
}

impl Folder {
    /// The files that are not empty, in the order of their offsets.
    fn files(&self, extension: &str) -> Vec<(PathBuf, Vec<u8>)> {
        let files = self.disk.files_in(&self.path).into_iter();
        files
            .filter(|(path, _)| path.extension().is_some_and(|it| it == extension))
            .filter(|(_, bytes)| !bytes.is_empty())
            .collect()
    }

    fn remove_named(&self, part: &str) {
        let files = self.disk.files_in(&self.path).into_keys();
        for path in files.filter(|path| is_named(path, part)) {
            remove(&self.disk, &path);
        }
    }

    /// Removes the segment with its indexes, and the manifest that would prove the loss. Returns the segment's base offset.
    fn remove_segment(&self, index: usize) -> Offset {
        let base = base_offset(&self.files("log")[index].0);
        self.remove_named(&format!("{:020}.", base.0));
        self.remove_named("manifest");
        base
    }

    /// Flips a bit in the batch that contains `offset`. Returns the segment as it was before.
    fn damage_batch(&self, offset: Offset) -> (PathBuf, Vec<u8>) {
        let mut segments = self.files("log").into_iter();
        let (path, intact) = segments
            .rfind(|(path, _)| base_offset(path) <= offset)
            .unwrap();
        let headers = Batches::new(&intact).map(|batch| batch.unwrap().0);
        let earlier = headers.take_while(|header| header.next_offset() <= offset);
        let position: usize = earlier.map(|header| header.size_in_bytes()).sum();
        let mut damaged = intact.clone();
        damaged[position + HEADER_BYTES] ^= 2;
        overwrite(&self.disk, &path, &damaged);
        (path, intact)
    }
}

fn base_offset(path: &Path) -> Offset {
    Offset(path.file_stem().unwrap().to_string_lossy().parse().unwrap())
}

impl DamageWorld {
    /// A random run, after which three replicas receive several segments of records and `transactions` aborted transactions.
    fn prepared(seed: u64, bug: InjectedBug, transactions: i64) -> Result<Self, String> {
        let mut world = Self::new(seed, bug);
        (0..600).try_for_each(|_| world.step())?;
        world.run_until_stable()?;
        world.world.cluster.move_to(&[1, 2, 3]);
        world.run_until_stable()?;
        for number in 0..transactions {
            world.write_aborted_transaction(FIRST_ABORTED_PRODUCER + number)?;
        }
        if transactions == 0 {
            world.produce(RECORDS)?;
        }
        world.run_until_stable()?;
        (0..REPLICAS).for_each(|at| world.apply_retention(at));
        Ok(world)
    }

    /// The logs count as compacted, although the history keeps every record.
    fn compacted(seed: u64) -> Result<Self, String> {
        let world = Self::prepared(seed, InjectedBug::None, TRANSACTIONS)?;
        for partition in (0..REPLICAS).filter_map(|at| world.partition(at)) {
            partition.with_log(|log| log.set_cleaner_checkpoint(Some(Offset::ZERO)));
        }
        Ok(world)
    }

    /// Returns the leader's index, after ensuring that the node knows that it is the leader.
    fn current_leader(&mut self) -> usize {
        let cluster = &mut self.world.cluster;
        let at = cluster.state().leader.0 as usize - 1;
        cluster.learn_all(at);
        cluster.renew_lease(at);
        at
    }

    /// Produces records slowly enough for the followers to stay in sync.
    fn produce(&mut self, records: usize) -> Result<(), String> {
        for _ in 0..records {
            let leader = self.current_leader();
            self.world.produce(leader);
            (0..3).try_for_each(|_| self.world.step())?;
            for at in 0..REPLICAS {
                self.world.cluster.fetch(at);
                self.world.cluster.nodes[at].flush();
            }
        }
        Ok(())
    }

    /// The marker lands in a later segment than the transaction's record.
    fn write_aborted_transaction(&mut self, producer: i64) -> Result<(), String> {
        let (id, epoch) = (ProducerId(producer), ProducerEpoch(0));
        let now = self.world.cluster.time();
        let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None)
            .producer(id, epoch, 0)
            .transactional(true);
        batch.append(now, None, Some(&(producer << 32).to_be_bytes()), &[]);
        self.append(&batch.build(), AppendOrigin::Coordinator)?;
        self.produce(RECORDS / TRANSACTIONS as usize)?;
        let marker = EndTxnMarker {
            committed: false,
            // The history expects each value only once.
            coordinator_epoch: producer as i32,
        };
        let origin = AppendOrigin::Marker {
            transaction_version: 1,
        };
        self.append(&marker.to_batch(id, epoch, now), origin)
    }

    fn append(&mut self, batch: &[u8], origin: AppendOrigin) -> Result<(), String> {
        let leader = self.current_leader();
        let partition = self.partition(leader).unwrap();
        let appended = partition.append(batch, origin, false, self.world.cluster.time());
        appended
            .map(drop)
            .map_err(|error| format!("the append fails: {}", error.code()))
    }

    fn attempt_repair(&self, at: usize) {
        let (cluster, mistake) = (&self.world.cluster, self.mistake);
        let logs = cluster.nodes[at]
            .broker
            .as_ref()
            .unwrap()
            .partitions()
            .logs();
        let replicas = Replicas {
            cluster,
            at,
            mistake,
        };
        self.partition(at)
            .unwrap()
            .repair(logs, &replicas, None)
            .unwrap();
    }

    fn stop_replica(&mut self, at: usize) -> Folder {
        let path = self.folder(at).unwrap();
        let cluster = &mut self.world.cluster;
        cluster.stop(at, CrashOutcome::Everything);
        let disk = cluster.nodes[at].disk.clone();
        Folder { disk, path }
    }

    /// Damages the files of one replica, and lets the cluster heal while its other faults continue.
    fn damage_and_heal(&mut self, damage: impl FnOnce(&Folder, u64)) -> Result<(), String> {
        let at = self.chance.below(REPLICAS as u64) as usize;
        let folder = self.stop_replica(at);
        damage(&folder, self.chance.next());
        self.world.cluster.start(at);
        (self.damaged, self.is_over) = (Some(at), false);
        (0..800).try_for_each(|_| self.step_with_retention())?;
        self.run_until_stable()?;
        (0..self.earlier.len()).try_for_each(|at| self.read_committed(at))
    }

    fn step_with_retention(&mut self) -> Result<(), String> {
        self.step()?;
        let at = self.chance.below(REPLICAS as u64) as usize;
        match self.chance.below(100) {
            0..=9 => self.apply_retention(at),
            10..=13 => self.read_committed(at)?,
            _ => {}
        }
        Ok(())
    }

    /// Applies retention at a time when only a segment with a timestamp of zero would have expired. The simulated clock starts at 1.
    fn apply_retention(&mut self, at: usize) {
        let (Some(partition), Some(path)) = (self.partition(at), self.folder(at)) else {
            return;
        };
        let disk = self.world.cluster.nodes[at].disk.clone();
        let folder = Folder { disk, path };
        let end = partition.with_log(|log| log.end_of(0));
        let first_file = |extension| {
            let mut files = folder.files(extension).into_iter();
            files.find(|(path, _)| base_offset(path) < end)
        };
        let seems_expired = match self.mistake {
            InjectedBug::LostSegmentExpires => first_file("log").is_none(),
            InjectedBug::UncheckedTimeIndex => {
                first_file("timeindex").is_some_and(|(_, entries)| entries.starts_with(&[0; 8]))
            }
            _ => false,
        };
        if seems_expired {
            partition
                .with_log(|log| log.delete_records_before(end))
                .unwrap();
        }
        let now = TimestampMs(LogConfig::from(&TopicConfig::default()).retention_ms + 1);
        if let Some(files) = partition.delete_old_segments(now).unwrap() {
            files.remove(&folder.disk).unwrap();
        }
    }

    /// The consumer may get an error, but must neither miss a record nor see an aborted one.
    fn read_committed(&self, at: usize) -> Result<(), String> {
        let Some(partition) = self.partition(at) else {
            return Ok(());
        };
        let (node, mut next) = (at + 1, partition.offsets().log_start);
        if next.0 > self.world.history.start(partition.topic_id) {
            return Err(format!(
                "node {node} has deleted unexpired records before {next}"
            ));
        }
        let request = |offset| ReadRequest {
            any_replica: true,
            ..ReadRequest::new(offset, 4_000, Isolation::ReadCommitted)
        };
        while let Ok(read) = partition.read(request(next)) {
            let bytes = read.slice.as_ref().map(bytes_of).unwrap_or_default();
            let (from, aborted) = (next, read.aborted.unwrap_or_default());
            for (header, _) in Batches::new(&bytes).map_while(Result::ok) {
                let (offset, producer) = (header.base_offset, header.producer_id);
                if offset > next {
                    return Err(format!(
                        "a consumer of node {node} skips from {next} to {offset}"
                    ));
                }
                let is_aborted = producer.0 >= FIRST_ABORTED_PRODUCER && !header.is_control();
                if is_aborted && aborted.iter().all(|txn| txn.producer_id != producer) {
                    return Err(format!("node {node} serves the aborted record at {offset}"));
                }
                next = header.next_offset();
            }
            if next == from {
                break;
            }
        }
        Ok(())
    }
}

fn lost_first_segment(seed: u64, bug: InjectedBug) -> Result<(), String> {
    DamageWorld::prepared(seed, bug, 0)?.damage_and_heal(|folder, random| {
        let (segment, _) = &folder.files("log")[0];
        match random % 3 {
            0 => overwrite(&folder.disk, segment, &[]),
            1 => remove(&folder.disk, segment),
            _ => _ = folder.remove_segment(0),
        }
        folder.remove_named("manifest");
    })
}

fn zeroed_time_index(seed: u64, bug: InjectedBug) -> Result<(), String> {
    DamageWorld::prepared(seed, bug, 0)?.damage_and_heal(|folder, random| {
        let (path, mut entries) = folder.files("timeindex").remove(0);
        for entry in entries.chunks_exact_mut(TIME_ENTRY_BYTES) {
            entry[..8].fill(0);
        }
        overwrite(&folder.disk, &path, &entries);
        if random.is_multiple_of(2) {
            folder.remove_named("manifest");
        }
    })
}

fn lost_middle_segment(seed: u64, bug: InjectedBug) -> Result<(), String> {
    DamageWorld::prepared(seed, bug, 0)?.damage_and_heal(|folder, random| {
        folder.remove_segment(1 + random as usize % 2);
    })
}

fn lost_transaction_index(seed: u64, bug: InjectedBug) -> Result<(), String> {
    DamageWorld::prepared(seed, bug, TRANSACTIONS)?.damage_and_heal(|folder, random| {
        let indexes = folder.files("txnindex");
        remove(&folder.disk, &indexes[random as usize % indexes.len()].0);
        if bug == InjectedBug::UncheckedTransactionIndex {
            folder.remove_named("manifest");
        }
    })
}

/// One replica loses a segment, and one of its batches is damaged on both other replicas. Nodes restart at random, until an operator copies the
/// segment back from a backup.
fn no_good_copy(seed: u64, bug: InjectedBug) -> Result<(), String> {
    let mut world = DamageWorld::prepared(seed, bug, 0)?;
    let first = world.chance.below(REPLICAS as u64) as usize;
    let [lacking, damaged, backed_up] = [0, 1, 2].map(|rank| (first + rank) % REPLICAS);
    let base = world.stop_replica(lacking).remove_segment(1);
    let offset = base.plus(world.chance.below(20) as i64);
    world.stop_replica(damaged).damage_batch(offset);
    let (path, backup) = world.stop_replica(backed_up).damage_batch(offset);
    for _ in 0..1_500 {
        world.step_with_retention()?;
        let at = world.chance.below(REPLICAS as u64) as usize;
        if world.chance.permille(2) && world.partition(at).is_some() {
            world.stop_replica(at);
        }
    }
    let cluster = &mut world.world.cluster;
    cluster.stop(backed_up, CrashOutcome::Everything);
    overwrite(&cluster.nodes[backed_up].disk, &path, &backup);
    world.run_until_stable()
}

/// Two replicas of a compacted log have damage that no checksum describes. They wait while the third is down, and then copy its whole log.
fn compacted_without_checksums(seed: u64) -> Result<(), String> {
    let mut world = DamageWorld::compacted(seed)?;
    let first = world.chance.below(REPLICAS as u64) as usize;
    let [one, other, intact] = [0, 1, 2].map(|rank| (first + rank) % REPLICAS);
    let folders = [one, other, intact].map(|at| world.stop_replica(at));
    for (at, index) in [(0, 1), (1, 2)] {
        let folder = &folders[at];
        folder.damage_batch(base_offset(&folder.files("log")[index].0));
        folder.remove_named("manifest");
    }
    for at in [one, other] {
        world.world.cluster.start(at);
    }
    for _ in 0..3 {
        for at in [one, other] {
            world.scrub(at);
            world.attempt_repair(at);
        }
    }
    if !world.scrub(one) || !world.scrub(other) {
        return Err("two compacted logs were mixed".to_owned());
    }
    world.run_until_stable()?;
    (0..REPLICAS).try_for_each(|at| world.read_committed(at))
}

#[test]
fn damaged_compacted_logs_are_replaced_with_the_intact_one() {
    check_seeds(1..=6, |seed| {
        assert_eq!(compacted_without_checksums(seed), Ok(()));
    });
}

#[test]
fn the_replacement_of_a_compacted_log_survives_other_faults() {
    check_seeds(1..=12, |seed| {
        let mut world = DamageWorld::compacted(seed).unwrap();
        let healed = world.damage_and_heal(|folder, _| {
            folder.damage_batch(base_offset(&folder.files("log")[1].0));
            folder.remove_named("manifest");
        });
        assert_eq!(healed, Ok(()));
    });
}

type Episode = fn(u64, InjectedBug) -> Result<(), String>;

/// Each episode with the bug that it detects, the seed that last detected the bug, and part of the failing check's message.
#[rustfmt::skip]
const EPISODES: [(Episode, InjectedBug, u64, &str); 5] = [
    (lost_first_segment, InjectedBug::LostSegmentExpires, 4, "unexpired records"),
    (zeroed_time_index, InjectedBug::UncheckedTimeIndex, 2, "unexpired records"),
    (lost_middle_segment, InjectedBug::HolesAccepted, 1, "skips"),
    (lost_transaction_index, InjectedBug::UncheckedTransactionIndex, 33, "aborted record"),
    (no_good_copy, InjectedBug::DamageConfirmsGap, 2, "skips"),
];

static SIMULATION: Simulation<InjectedBug> =
    Simulation::new(&|seed, bug| EPISODES[seed as usize % EPISODES.len()].0(seed, bug));
soak_and_replay!(SIMULATION);

/// `detect` also runs each episode without the injected bug.
#[test]
fn every_mistake_is_found() {
    for (episode, bug, seed, words) in EPISODES {
        Simulation::new(&episode).detect(&[(bug, seed, words)]);
    }
}
