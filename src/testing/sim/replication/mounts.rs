//! Repeatedly starts one node with several log directories. The operator forgets to mount a disk, reorders the directories, or lists a directory of
//! unrelated files.
//!
//! A failed start must not write to any directory or report a healthy one as the cause. The node must never start in a different cluster or take over
//! an unrelated directory. At the end, it must have all its records.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use uuid::Uuid;

use super::mutation::Mutation;
use crate::chance::Chance;
use crate::disk::new_disk;
use crate::runner::{Simulation, count, soak_and_replay};
use dohle_base::disk::crash::CrashStorage;
use dohle_base::disk::storage::{Storage, write_atomically};
use dohle_base::types::{NodeId, TopicId, TopicPartition};
use dohle_log::{Admitted, LogManager, OpenError, RecoveryProgress, ZAB_DIR, test_log};

const ME: NodeId = NodeId(1);
const STARTS: usize = 12;
/// The id of the original cluster.
const CLUSTER: &str = "cluster-1";
/// A directory of unrelated files.
const ALBUM: &str = "/home/photos";

struct World {
    chance: Chance,
    mutation: Mutation,
    disk: CrashStorage,
    /// Whether other nodes also have the metadata.
    has_others: bool,
    /// The correct value of `log.dirs`.
    disks: Vec<PathBuf>,
    clusters: u64,
    /// The number of records written. Each is in a separate log.
    records: i32,
}

impl World {
    fn new(seed: u64, mutation: Mutation) -> Self {
        let mut chance = Chance::new(seed);
        let disk = new_disk();
        disk.create_dir_all(Path::new(ALBUM)).unwrap();
        write_atomically(&disk, &Path::new(ALBUM).join("1.jpg"), b"a beach").unwrap();
        let disks = (0..chance.between(2, 3)).map(|at| format!("/disk-{at}/data").into());
        Self {
            disks: disks.collect(),
            has_others: chance.permille(300),
            chance,
            mutation,
            disk,
            clusters: 0,
            records: 0,
        }
    }

    fn run(&mut self) -> Result<(), String> {
        self.attempt(&self.disks.clone())?;
        for _ in 0..STARTS {
            let dirs = self.named();
            self.attempt(&dirs)?;
        }
        let written = self.records;
        match self.attempt(&self.disks.clone())? {
            Some(found) if found == i64::from(written) => Ok(()),
            found => Err(format!("{found:?} of {written} records are there")),
        }
    }

    /// The effective `log.dirs` for one start. An unmounted disk appears as an empty directory on another file system.
    fn named(&mut self) -> Vec<PathBuf> {
        let mut dirs = self.disks.clone();
        let at = self.chance.below(dirs.len() as u64) as usize;
        if self.chance.permille(500) {
            dirs[at] = format!("/bare-{}/data", self.chance.next()).into();
        }
        match self.chance.below(8) {
            0 => dirs.rotate_left(1),
            1 => dirs.push(ALBUM.into()),
            _ => {}
        }
        dirs
    }

    /// Tries to start the node. Returns the number of records that it finds if it starts.
    fn attempt(&mut self, dirs: &[PathBuf]) -> Result<Option<i64>, String> {
        let before = self.formatted(dirs);
        let refusal = match self.start(dirs) {
            Ok((_, cluster)) if cluster != CLUSTER => {
                return Err(format!("with {dirs:?} it is a server of {cluster}"));
            }
            Ok(_) if !self.formatted(&[ALBUM.into()]).is_empty() => {
                return Err("somebody's album has become a log directory".to_owned());
            }
            Ok((logs, _)) => return Ok(Some(self.serve(&logs))),
            Err(refusal) => refusal,
        };
        count("refused starts", 1);
        let blamed = match &refusal {
            OpenError::Foreign { dir, .. } | OpenError::Filled { dir, .. } => Some(dir),
            OpenError::Emptied { first, .. } => Some(first),
            OpenError::NotFirst { .. } | OpenError::NoMetadata { .. } => None,
            _ => return Err(format!("with {dirs:?} it does not start: {refusal}")),
        };
        if blamed.is_some_and(|dir| self.disks.contains(dir)) {
            return Err(format!(
                "whoever believes it empties a good disk: {refusal}"
            ));
        }
        match self.formatted(dirs) == before {
            true => Ok(None),
            false => Err(format!("a directory was formatted, and then: {refusal}")),
        }
    }

    fn formatted(&self, dirs: &[PathBuf]) -> Vec<PathBuf> {
        let is_formatted = |dir: &&PathBuf| self.disk.exists(&dir.join("meta.properties"));
        dirs.iter().filter(is_formatted).cloned().collect()
    }

    fn open(&self, dirs: &[PathBuf]) -> Result<LogManager, OpenError> {
        let logs = LogManager::open(Arc::new(self.disk.clone()), dirs.to_vec())?;
        Ok(logs.admitting(Admitted {
            other_files: self.mutation == Mutation::TakeAnyFolder,
            lost_metadata: self.has_others,
        }))
    }

    /// Follows a real node's startup sequence until the cluster id is known.
    fn start(&mut self, dirs: &[PathBuf]) -> Result<(LogManager, String), OpenError> {
        let logs = self.open(dirs)?;
        if self.has_others {
            logs.forget_lost_vote()?;
        }
        match self.mutation {
            Mutation::FormatBeforeLooking => self.open(&dirs[..1])?.claim(ME, None)?,
            _ => logs.claim(ME, None)?,
        };
        let cluster = self.join(&dirs[0].join(ZAB_DIR));
        logs.claim(ME, Some(&cluster))?;
        Ok((logs, cluster))
    }

    /// A node without metadata fetches it from the other nodes, or bootstraps a cluster. Here the metadata is only a file named after the cluster id.
    fn join(&mut self, zab: &Path) -> String {
        self.disk.create_dir_all(zab).unwrap();
        if let Some(file) = self.disk.list(zab).unwrap().pop() {
            return file.name;
        }
        self.clusters = if self.has_others {
            1
        } else {
            self.clusters + 1
        };
        let cluster = format!("cluster-{}", self.clusters);
        write_atomically(&self.disk, &zab.join(&cluster), b"").unwrap();
        cluster
    }

    /// Counts the existing records, and writes another to a healthy disk.
    fn serve(&mut self, logs: &LogManager) -> i64 {
        let found = logs.load(&|_| test_log::config(), 1, &RecoveryProgress::default());
        let found = found.unwrap();
        let good = logs.dirs().iter();
        let good = good.filter(|dir| self.disks.iter().any(|disk| disk == dir.path()));
        let dir = self.chance.pick(&good.collect::<Vec<_>>()).unwrap();
        let (name, id) = (TopicPartition::new("t", self.records), Uuid::from_u128(5));
        let log = logs.create(&name, TopicId(id), test_log::config(), dir);
        let mut log = log.unwrap();
        test_log::append(&mut log, &test_log::batch(0, 1, 8));
        test_log::flush(&mut log);
        self.records += 1;
        count("starts", 1);
        found.iter().map(|one| one.log.log_end_offset().0).sum()
    }
}

static SIMULATION: Simulation<Mutation> =
    Simulation::new(&|seed, mutation| World::new(seed, mutation).run());
soak_and_replay!(SIMULATION);

#[test]
fn no_start_harms_or_blames_a_good_disk() {
    SIMULATION.cover(1..=30, &[("starts", 151), ("refused starts", 61)]);
}

#[test]
fn known_mistakes_are_found() {
    SIMULATION.detect(&[
        (Mutation::FormatBeforeLooking, 1, "empties a good disk"),
        (Mutation::TakeAnyFolder, 2, "somebody's album"),
    ]);
}
