//! The steps that take, lose and unpack backups.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::Result;

use super::procedures::{Act, SOURCE, on};
use super::trial::{Trial, partition_dirs};
use crate::ensemble::Nodes as _;
use crate::swarm::client::{Client, LATEST};
use crate::swarm::node::copy_dir;
use crate::swarm::topics::PLAIN;

/// The directories of a bucket that have a cluster's backup.
fn backups(bucket: &Path) -> Vec<String> {
    let entries = fs::read_dir(bucket).into_iter().flatten().flatten();
    let backups = entries.filter(|entry| entry.path().join("backup").is_dir());
    backups
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect()
}

impl Trial<'_> {
    fn archive(&self) -> PathBuf {
        self.cluster.dir.join("archive")
    }

    pub(super) fn back_up(&mut self, node: u16) -> Result<()> {
        self.backup_time.get_or_insert(self.stopped_at);
        copy_dir(&self.disks(node), &self.archive())
    }

    pub(super) fn unpack(&mut self, node: u16) -> Result<()> {
        self.perform(on(node, Act::EraseDisks))?;
        copy_dir(&self.archive(), &self.disks(node))
    }

    pub(super) fn unpack_partitions(&self, node: u16) -> Result<()> {
        for volume in ["first", "second"] {
            let (from, to) = (self.archive().join(volume), self.disks(node).join(volume));
            for name in partition_dirs(&from) {
                copy_dir(&from.join(&name), &to.join(&name))?;
            }
        }
        Ok(())
    }

    pub(super) fn lose_nodes(&mut self, nodes: &[u16]) -> Result<()> {
        self.note_backup_name();
        let steps =
            [Act::Kill, Act::EraseDisks].map(|act| nodes.iter().map(move |node| on(*node, act)));
        steps
            .into_iter()
            .flatten()
            .try_for_each(|step| self.perform(step))
    }

    pub(super) fn copy_bucket(&mut self) -> Result<()> {
        self.note_backup_name();
        let (bucket, copy) = (self.cluster.bucket(), self.cluster.dir.join("earlier"));
        // The brokers replace objects meanwhile.
        self.wait("the bucket is copied", || {
            let _ = fs::remove_dir_all(&copy);
            copy_dir(&bucket, &copy).is_ok()
        })
    }

    fn note_backup_name(&mut self) {
        if self.backup_name.is_empty() {
            self.backup_name = backups(&self.cluster.bucket()).pop().unwrap_or_default();
        }
    }

    /// The operator names the backup only if a bucket has several.
    pub(super) fn choice_of_backup(&self) -> String {
        let buckets = [self.cluster.bucket(), self.cluster.dir.join("earlier")];
        let most = buckets.iter().map(|bucket| backups(bucket).len()).max();
        match most {
            Some(0 | 1) => String::new(),
            _ => format!("--cluster={}", self.backup_name),
        }
    }

    pub(super) fn is_backed_up(&self, time: Instant) -> bool {
        // The gauge may be a second old.
        let limit = time.elapsed().as_secs_f64() - 2.0;
        let age = |node| self.gauge(node, "dohle_remote_backup_age_seconds");
        (1..=3).all(|node| age(node).is_some_and(|age| age < limit))
    }

    pub(super) fn source_has_records(&self) -> bool {
        let mut client = Client::new(vec![self.cluster.address(SOURCE)]);
        let topic = self.shared.topic(PLAIN).expect("every trial has the topic");
        topic.places().all(|place| {
            let promised = self.shared.model().promised_end(place);
            client
                .offset(place, LATEST, false)
                .is_ok_and(|end| end >= promised)
        })
    }
}
