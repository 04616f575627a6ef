//! Deletes partition directories or replaces them with old copies, and reads the checkpoints that would reveal the loss.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use dohle_protocol::record_batch::Batches;
use rustix::process::Signal;

use super::Loss;
use crate::ensemble::Nodes as _;
use crate::swarm::model::Place;
use crate::swarm::node::{copy_dir, files};
use crate::swarm::steps::Operator;

const CHECKPOINT: &str = "replication-offset-checkpoint";

/// One replica's partition directory.
#[derive(Debug)]
pub(super) struct Directory {
    pub(super) place: Place,
    path: PathBuf,
    copy: Option<PathBuf>,
    /// After the loss, the log's files end at or below this offset.
    remaining_end: i64,
}

impl Directory {
    fn checkpoint(&self) -> PathBuf {
        self.path.with_file_name(CHECKPOINT)
    }

    /// The journal can continue a copy up to the next roll, because a segment's first flush does not use the journal.
    fn end_after_recovery(&self) -> i64 {
        let files = self.copy.iter().flat_map(|_| files(&self.path));
        let bases = files.filter_map(|file| base_offset_of(&file));
        let later = bases.filter(|base| *base >= self.remaining_end);
        later.min().unwrap_or(self.remaining_end)
    }

    /// Whether the log would end below its checkpointed high watermark.
    pub(super) fn is_loss_detectable(&self) -> bool {
        let text = fs::read_to_string(self.checkpoint()).unwrap_or_default();
        let prefix = format!("{} {} ", self.place.0, self.place.1);
        let mut offsets = text.lines().filter_map(|line| line.strip_prefix(&prefix));
        let end = self.end_after_recovery();
        offsets.any(|offset| offset.parse().is_ok_and(|at: i64| at > end))
    }
}

fn base_offset_of(segment: &Path) -> Option<i64> {
    let name = segment.file_name()?.to_str()?;
    name.strip_suffix(".log")?.parse().ok()
}

/// The end offset of the segment files in a partition directory.
fn end_of(directory: &Path) -> i64 {
    let end_of_segment = |file: &PathBuf| {
        let base = base_offset_of(file)?;
        let bytes = fs::read(file).ok()?;
        let last = Batches::new(&bytes).map_while(Result::ok).last();
        Some(last.map_or(base, |(header, _)| header.next_offset().0))
    };
    let ends = files(directory);
    ends.iter().filter_map(end_of_segment).max().unwrap_or(0)
}

impl Operator<'_> {
    /// A node's directories of the plain topic. Omits a partition that is moving between log directories.
    pub(super) fn directories_of(&self, node: u16) -> Vec<Directory> {
        let log_dirs = self.cluster.log_dirs(node);
        let entries = log_dirs.iter().flat_map(fs::read_dir).flatten().flatten();
        let paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
        let find = |place: Place| {
            let name = format!("{}-{}", place.0, place.1);
            let is_future = |path: &PathBuf| {
                path.file_stem().is_some_and(|stem| *stem == *name)
                    && path.to_string_lossy().ends_with("-future")
            };
            let path = paths.iter().find(|path| path.ends_with(&name))?;
            (!paths.iter().any(is_future)).then(|| Directory {
                place,
                path: path.clone(),
                copy: None,
                remaining_end: 0,
            })
        };
        self.plain_places().into_iter().filter_map(find).collect()
    }

    /// The end offset of a replica's segment files.
    pub(super) fn stored_end(&self, node: u16, (topic, index): Place) -> i64 {
        let log_dirs = self.cluster.log_dirs(node).into_iter();
        let ends = log_dirs.map(|dir| end_of(&dir.join(format!("{topic}-{index}"))));
        ends.max().unwrap_or(0)
    }

    pub(super) fn copy_directories(&self, node: u16, directories: &mut [Directory]) -> Result<()> {
        self.cluster.signal(node, Signal::STOP)?;
        for directory in directories {
            let place = directory.place;
            let copy = self
                .cluster
                .dir
                .join(format!("old-{}-{}", place.0, place.1));
            let _ = fs::remove_dir_all(&copy);
            copy_dir(&directory.path, &copy)?;
            // A log that ends below its start offset restarts there.
            let start = self.shared.model().partition(place).deleted_below;
            directory.remaining_end = end_of(&copy).max(start);
            directory.copy = Some(copy);
        }
        self.cluster.signal(node, Signal::CONT)
    }

    /// The node must be down.
    pub(super) fn lose_directories(
        &self,
        node: u16,
        directories: &[Directory],
        loss: Loss,
    ) -> Result<()> {
        // The balancer may have moved a replica in the meantime.
        for directory in directories.iter().filter(|found| found.path.exists()) {
            self.cluster
                .note(&format!("node {node} loses {directory:?}"));
            fs::remove_dir_all(&directory.path)?;
            if let Some(copy) = &directory.copy {
                copy_dir(copy, &directory.path)?;
            }
            if loss == Loss::DirectoryAndCheckpoint && directory.checkpoint().exists() {
                fs::remove_file(directory.checkpoint())?;
            }
        }
        self.cluster.with(node, |node| node.sync_disks())
    }
}
