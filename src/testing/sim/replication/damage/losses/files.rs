//! The ways in which a stopped node loses its log, and the evidence that each leaves on its disk.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::LossWorld;
use crate::disk::CrashOutcome;
use crate::replication::broker::{LogDirs, load};
use crate::replication::damage::harm::{is_named, overwrite, remove};
use crate::runner::count;
use dohle_base::disk::crash::CrashStorage;
use dohle_base::disk::storage::Storage;
use dohle_base::types::{NodeId, Offset};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LossKind {
    Directory,
    DirectoryAndCheckpoint,
    /// The partition's directory is replaced by a copy that was taken while the node was running.
    OldDirectory,
    /// All log directories are replaced by a copy that was taken after an earlier clean shutdown.
    OldDisks,
    EmptyDisk,
    /// The journal's files are deleted, and the operator accepts their loss if the node does not start.
    Journal,
    /// A mutation of `Journal`: nothing names the files.
    UnlistedJournal,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Evidence {
    /// The log ends below its checkpoint, the disks do not match the node's last registration, or a required file is missing.
    Certain,
    /// The log is missing, and looks like one that was never written.
    EmptyLog,
    /// The log looks like that of a replica that has not fetched the latest records.
    None,
}

#[derive(Debug)]
pub(super) struct Loss {
    pub(super) node: NodeId,
    pub(super) kind: LossKind,
    pub(super) evidence: Evidence,
    /// The log end offset before the loss.
    pub(super) end: Offset,
    /// The number of times that the node has gone down since.
    pub(super) restarts: u32,
}

/// A node's old copies.
#[derive(Default)]
pub(super) struct Copies {
    directory: Option<(PathBuf, BTreeMap<PathBuf, Vec<u8>>)>,
    disks: Option<CrashStorage>,
}

/// The flushed part of a log.
#[derive(Debug)]
pub(super) struct StoredLog {
    pub(super) start: Offset,
    pub(super) end: Offset,
}

/// A log that a startup would find.
struct RecoveredLog {
    stored: StoredLog,
    checkpoint: Offset,
    directory: PathBuf,
}

impl LossWorld {
    pub(super) fn copy_directory(&mut self, at: usize) {
        if let Some(directory) = self.base.folder(at) {
            let files = self.cluster().nodes[at].disk.files_in(&directory);
            self.copies[at].directory = Some((directory, files));
        }
    }

    /// Stops a node, copies its disks, and starts it again.
    pub(super) fn copy_disks(&mut self, at: usize) {
        if self.cluster().nodes[at].is_running {
            self.cluster_mut().stop(at, CrashOutcome::Everything);
            self.copies[at].disks = Some(self.cluster().nodes[at].disk.fork());
            self.start(at);
        }
    }

    pub(super) fn stored_log(&self, at: usize) -> Option<StoredLog> {
        match &self.cluster().nodes[at].partition {
            Some(partition) => Some(partition.with_log(|log| StoredLog {
                start: log.log_start_offset(),
                end: log.durable_offset(),
            })),
            None => Some(
                self.recover_copy(at, &self.cluster().nodes[at].disk)?
                    .stored,
            ),
        }
    }

    /// Recovers a node's log on a copy of `disk`. `None` if there is no log, or if it is moving between directories.
    fn recover_copy(&self, at: usize, disk: &CrashStorage) -> Option<RecoveredLog> {
        let (node, image) = (&self.cluster().nodes[at], &self.cluster().image);
        let dirs = LogDirs {
            disk: &disk.fork(),
            dirs: &node.paths(),
        };
        let found = load(&dirs.open(NodeId(node.id), image).unwrap(), image).unwrap();
        let [found] = &found[..] else { return None };
        (!found.is_future).then(|| RecoveredLog {
            stored: StoredLog {
                start: found.log.log_start_offset(),
                end: found.log.log_end_offset(),
            },
            checkpoint: found.high_watermark,
            directory: found.log.directory().to_owned(),
        })
    }

    /// Makes a stopped node lose its log, unless the manual's guarantees would no longer apply.
    pub(super) fn lose(&mut self, at: usize, kind: LossKind) {
        let node = &self.cluster().nodes[at];
        // An earlier loss may have restarted this node, to shelter it.
        let Some(before) = self
            .recover_copy(at, &node.disk)
            .filter(|_| !node.is_running)
        else {
            return;
        };
        let kind = self.only_kind.unwrap_or(kind);
        let (kind, disk) = self.disk_after(at, kind, &before.directory);
        let remaining = || self.recover_copy(at, &disk).map(|log| log.stored.end);
        let evidence = match kind {
            LossKind::OldDisks | LossKind::EmptyDisk => Evidence::Certain,
            LossKind::Journal | LossKind::UnlistedJournal => {
                let is_short = remaining().is_some_and(|end| end < before.stored.end);
                count("journals with the only copy", is_short.into());
                Evidence::Certain
            }
            LossKind::Directory if before.checkpoint > Offset::ZERO => Evidence::Certain,
            LossKind::Directory | LossKind::DirectoryAndCheckpoint => Evidence::EmptyLog,
            LossKind::OldDirectory => match remaining() {
                Some(end) if end < before.checkpoint => Evidence::Certain,
                _ => Evidence::None,
            },
        };
        let loss = Loss {
            node: NodeId(node.id),
            kind,
            evidence,
            end: before.stored.end,
            restarts: 0,
        };
        if !self.admit(&loss) {
            return;
        }
        let cluster = self.cluster_mut();
        let checkpoint = before.checkpoint;
        let event = format_args!("{loss:?} of {:?}, checkpoint {checkpoint}", before.stored);
        cluster.note(at, event);
        cluster.nodes[at].disk = disk;
        if kind == LossKind::EmptyDisk {
            cluster.nodes[at].replace_disks(usize::MAX);
            self.copies[at].disks = None;
        }
        count(loss.kind.name(), 1);
        count("losses above offset 0", (before.stored.start.0 > 0).into());
        self.losses.push(loss);
        self.excuse(at);
    }

    /// A copy of a node's disks after the loss. Without a suitable old copy, the directory is lost instead.
    fn disk_after(&self, at: usize, kind: LossKind, directory: &Path) -> (LossKind, CrashStorage) {
        let (copies, disk) = (&self.copies[at], self.cluster().nodes[at].disk.fork());
        let parent = directory.parent().unwrap();
        match (kind, &copies.disks) {
            (LossKind::EmptyDisk, _) => return (kind, disk),
            (LossKind::OldDisks, Some(copy)) => return (kind, copy.fork()),
            (LossKind::Journal | LossKind::UnlistedJournal, _) => {
                let is_lost = |path: &PathBuf| {
                    is_named(path, ".journal")
                        || kind == LossKind::UnlistedJournal && is_named(path, "required.files")
                };
                let files = disk.files_in(parent).into_keys();
                files.filter(is_lost).for_each(|path| remove(&disk, &path));
                let dirs = &self.cluster().nodes[at].paths();
                let is_refused = LogDirs { disk: &disk, dirs }.accept_lost_journals();
                count("refused starts", is_refused.into());
                return (kind, disk);
            }
            _ => disk.remove_dir_all(directory).unwrap(),
        }
        let kind = match (kind, &copies.directory) {
            (LossKind::OldDirectory, Some((origin, files))) if origin == directory => {
                disk.create_dir_all(directory).unwrap();
                for (path, bytes) in files {
                    overwrite(&disk, path, bytes);
                }
                kind
            }
            (LossKind::DirectoryAndCheckpoint, _) => {
                let files = disk.files_in(parent).into_keys();
                let checkpoints = files.filter(|path| is_named(path, "replication-offset"));
                checkpoints.for_each(|path| remove(&disk, &path));
                kind
            }
            _ => LossKind::Directory,
        };
        disk.sync_dir(parent).unwrap();
        (kind, disk)
    }

    /// Starts a stopped node, which crashes during recovery or just before it registers.
    pub(super) fn interrupt_startup(&mut self, at: usize) {
        let steps = self.chance.below(30) as usize;
        let outcomes = [
            CrashOutcome::Nothing,
            CrashOutcome::Some,
            CrashOutcome::Everything,
        ];
        let outcome = self.chance.pick(&outcomes).unwrap();
        let cluster = &mut self.base.world.cluster;
        let (node, image) = (&mut cluster.nodes[at], &cluster.image);
        node.disk.fail_after(Some(steps));
        let dirs = LogDirs {
            disk: &node.disk,
            dirs: &node.paths(),
        };
        drop(dirs.recover(NodeId(node.id), image, Some(image), |_| {}));
        node.crash(outcome, &mut self.chance);
        cluster.note(at, format_args!("crashes in startup after {steps} steps"));
        count("interrupted startups", 1);
    }
}

impl LossKind {
    fn name(self) -> &'static str {
        match self {
            Self::Directory => "lost directories",
            Self::DirectoryAndCheckpoint => "lost checkpoints",
            Self::OldDirectory => "old directories",
            Self::OldDisks => "old disks",
            Self::EmptyDisk => "empty disks",
            Self::Journal | Self::UnlistedJournal => "lost journals",
        }
    }
}
