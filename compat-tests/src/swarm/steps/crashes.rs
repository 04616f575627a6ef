//! Crashes, power cuts and write errors, at the moments when a node is most vulnerable. None of them may lose an acknowledged record.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rand::RngExt as _;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rustix::process::Signal;

use super::{Applied, Operator};
use crate::ensemble::Nodes as _;
use crate::swarm::checks;
use crate::swarm::model::Violation;
use crate::swarm::node::{Node, files};
use crate::swarm::volume::Volume;
use crate::swarm::workloads::churn;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Crash {
    Process,
    Power,
}

#[derive(Debug, Clone, Copy)]
enum Moment {
    Serving,
    Recovering,
    Stopping,
    AfterCleanRestart,
    AfterKill,
    /// A former leader truncates the records that it alone had.
    Truncating,
}

const MOMENTS: [Moment; 7] = [
    Moment::Serving,
    Moment::Serving,
    Moment::Recovering,
    Moment::Stopping,
    Moment::AfterCleanRestart,
    Moment::AfterKill,
    Moment::Truncating,
];
const CRASHES_PER_STEP: usize = 3;
const WRITEBACK_ROUNDS: usize = 3;
const FAILED_STARTS: usize = 2;

/// A file's topic and extension.
fn kind_of(file: &Path) -> Option<(&str, &OsStr)> {
    let (topic, _) = file.parent()?.file_name()?.to_str()?.rsplit_once('-')?;
    Some((topic, file.extension()?))
}

impl Operator<'_> {
    /// All nodes in random order, the active controller, or any one node.
    pub(super) fn victims(&mut self) -> Result<Vec<u16>> {
        let mut all: Vec<u16> = (1..=self.cluster.nodes()).collect();
        all.shuffle(&mut self.random);
        Ok(match self.random.random_range(0..4) {
            0 => vec![self.cluster.leader()?],
            1 => vec![all[0]],
            _ => all,
        })
    }

    /// Favors short times.
    pub(super) fn sleep_up_to(&mut self, ms: u64) {
        sleep(Duration::from_millis(ms).mul_f64(self.random.random::<f64>().powi(2)));
    }

    fn on_nodes(&self, nodes: &[u16], mut act: impl FnMut(&mut Node) -> Result<()>) -> Result<()> {
        nodes
            .iter()
            .try_for_each(|&node| self.cluster.with(node, &mut act))
    }

    fn on_volumes(&self, nodes: &[u16], act: impl Fn(&Volume) -> Result<()>) -> Result<()> {
        self.on_nodes(nodes, |node| {
            act(node.volume.as_ref().context("the node has no volume")?)
        })
    }

    fn start_nodes(&self, nodes: &[u16]) -> Result<()> {
        nodes
            .iter()
            .try_for_each(|&node| self.cluster.restart(node))
    }

    /// Starts the nodes, and returns shortly after the first one has logged `message`, or after a few seconds.
    pub(super) fn start_until_logged(&mut self, nodes: &[u16], message: &str) -> Result<()> {
        let log = self.cluster.with(nodes[0], |node| node.log());
        let (known, started) = (fs::read(&log)?.len(), Instant::now());
        self.start_nodes(nodes)?;
        while started.elapsed() < Duration::from_secs(4)
            && !String::from_utf8_lossy(&fs::read(&log)?[known..]).contains(message)
        {
            sleep(Duration::from_millis(5));
        }
        self.sleep_up_to(400);
        Ok(())
    }

    pub(super) fn strike(&mut self, nodes: &[u16], crash: Crash) -> Result<()> {
        self.on_nodes(nodes, |node| node.signal(Signal::STOP))?;
        if crash == Crash::Process {
            return nodes.iter().try_for_each(|&node| self.cluster.kill(node));
        }
        self.cluster.note(&format!("power cut on nodes {nodes:?}"));
        self.on_volumes(nodes, Volume::cut_power)?;
        nodes.iter().try_for_each(|&node| self.cluster.kill(node))?;
        self.on_volumes(nodes, Volume::remount)
    }

    /// Also checks each node's files before its restart, because replication would hide the loss of one copy.
    fn strike_while_serving(&mut self, nodes: &[u16], crash: Crash) -> Result<()> {
        let owed = churn::Owed::now(self.shared, &mut self.client)?;
        self.while_one_lags(|this| this.strike(nodes, crash))?;
        owed.check_files(self.shared, nodes)
    }

    pub(super) fn crash(&mut self, crash: Crash) -> Result<Applied> {
        for _ in 0..CRASHES_PER_STEP {
            let (nodes, moment) = (self.victims()?, self.pick(&MOMENTS)?);
            self.cluster
                .note(&format!("crash of nodes {nodes:?}: {moment:?}"));
            self.shared.is_busy.store(true, Ordering::Relaxed);
            self.sleep_up_to(1000);
            self.crash_at(moment, &nodes, crash)?;
            self.shared.is_busy.store(false, Ordering::Relaxed);
            // One node returns late, so that its former followers lead with what they have stored.
            self.start_nodes(&nodes[1..])?;
            self.sleep_up_to(4000);
            self.recover()?;
        }
        Ok(true)
    }

    fn crash_at(&mut self, moment: Moment, nodes: &[u16], crash: Crash) -> Result<()> {
        match moment {
            Moment::Serving => return self.strike_while_serving(nodes, crash),
            Moment::Recovering => {
                self.strike_while_serving(nodes, crash)?;
                self.start_until_logged(nodes, "recovering logs")?;
            }
            Moment::Stopping => {
                self.on_nodes(nodes, |node| {
                    node.may_exit = true;
                    node.signal(Signal::TERM)
                })?;
                self.sleep_up_to(1500);
            }
            Moment::AfterCleanRestart | Moment::AfterKill => {
                match moment {
                    Moment::AfterKill => self.strike(nodes, Crash::Process)?,
                    _ => self.on_nodes(nodes, |node| node.stop(Signal::TERM))?,
                }
                self.start_nodes(nodes)?;
                self.cluster.wait_until_ready(nodes[0])?;
                self.sleep_up_to(1500);
            }
            Moment::Truncating => {
                let others: Vec<_> = (1..=self.cluster.nodes())
                    .filter(|node| *node != nodes[0])
                    .collect();
                self.on_nodes(&others, |node| node.signal(Signal::STOP))?;
                sleep(Duration::from_millis(400));
                self.strike(&nodes[..1], crash)?;
                self.on_nodes(&others, |node| node.signal(Signal::CONT))?;
                self.wait(Duration::from_secs(1))?;
                self.start_until_logged(&nodes[..1], "truncated offsets")?;
            }
        }
        self.strike(nodes, crash)
    }

    /// Writes fail for a moment. The nodes then lose power or restart, with or without a reboot, and later lose their page cache.
    pub(super) fn fail_writes(&mut self) -> Result<Applied> {
        let nodes = self.victims()?;
        self.on_volumes(&nodes, Volume::provision)?;
        self.wait(Duration::from_secs(2))?;
        self.on_nodes(&nodes, |node| {
            node.may_exit = true;
            Ok(())
        })?;
        if self.random.random_bool(0.4) {
            self.cluster
                .note(&format!("writes fail on nodes {nodes:?}"));
            self.on_volumes(&nodes, |volume| volume.set_pool_full(true))?;
            self.sleep_up_to(3000);
            for &node in &nodes {
                let recent = self.recent_files(node);
                self.on_volumes(&[node], |volume| volume.write_back(&recent))?;
            }
            self.on_volumes(&nodes, |volume| volume.set_pool_full(false))?;
        } else {
            // The chosen files may have no dirty pages.
            for _ in 0..WRITEBACK_ROUNDS {
                for &node in nodes.iter().filter(|node| self.cluster.is_running(**node)) {
                    self.fail_writeback(node)?;
                }
                self.wait(Duration::from_secs(2))?;
            }
        }
        // A node that has missed the error reuses its journal in the meantime.
        let duration = self.random.random_range(0..8000);
        self.wait(Duration::from_millis(duration))?;
        match self.pick(&[None, Some(Signal::TERM), Some(Signal::KILL)])? {
            None if self.on_volumes(&nodes, Volume::check_writable).is_ok() => {
                self.strike(&nodes, Crash::Power)?
            }
            signal => self.stop_after_write_error(&nodes, signal.unwrap_or(Signal::KILL))?,
        }
        let starts = self.supervise(&nodes)?;
        self.recover()?;
        self.sleep_up_to(2000);
        self.strike_while_serving(&nodes, Crash::Power)?;
        // Checked last, so that it cannot hide a loss.
        ensure!(
            starts <= (1 + FAILED_STARTS) * nodes.len(),
            Violation::new(
                "crash loop after a write error",
                format!("{starts} starts of nodes {nodes:?}")
            )
        );
        Ok(true)
    }

    fn stop_after_write_error(&mut self, nodes: &[u16], signal: Signal) -> Result<()> {
        let reboots = self.random.random_bool(0.2);
        nodes
            .iter()
            .try_for_each(|&node| self.cluster.stop(node, signal))?;
        self.on_volumes(nodes, |volume| {
            if reboots || volume.check_writable().is_err() {
                self.cluster.note("remounting");
                volume.remount()?;
            }
            Ok(())
        })
    }

    /// Starts the nodes as a service manager does, and counts the starts. A start may fail on an old write error that the kernel has not reported yet.
    fn supervise(&self, nodes: &[u16]) -> Result<usize> {
        let mut starts = 0;
        checks::eventually(self.shared, "no start after a write error", || {
            for &node in nodes.iter().filter(|node| !self.cluster.is_running(**node)) {
                starts += 1;
                self.cluster.restart(node)?;
                self.cluster.with(node, |node| node.may_exit = true);
            }
            nodes
                .iter()
                .try_for_each(|&node| self.cluster.http_get(node, "/health/ready").map(drop))
        })?;
        self.on_nodes(nodes, |node| {
            node.may_exit = false;
            Ok(())
        })?;
        Ok(starts)
    }

    fn recent_files(&self, node: u16) -> Vec<PathBuf> {
        let mut recent = files(&self.cluster.with(node, |node| node.disks()));
        recent.retain(|file| {
            let written = fs::metadata(file).ok().filter(|file| file.len() > 0);
            let age = written.and_then(|file| file.modified().ok()?.elapsed().ok());
            age.is_some_and(|age| age < Duration::from_secs(2))
        });
        recent
    }

    /// Fails the kernel's background writeback of a few recently written files, and none of the broker's own calls.
    fn fail_writeback(&mut self, node: u16) -> Result<()> {
        self.cluster.signal(node, Signal::STOP)?;
        let mut recent = self.recent_files(node);
        // A failure in one kind of file, which the broker notices, would hide a failure in another kind.
        if let Some(example) = recent.choose(&mut self.random).cloned()
            && self.random.random_bool(0.7)
        {
            recent.retain(|file| kind_of(file) == kind_of(&example));
        }
        let count = self.pick(&[2, 6, 40])?;
        let chosen: Vec<_> = recent.sample(&mut self.random, count).cloned().collect();
        self.cluster
            .note(&format!("writeback fails for {chosen:?}"));
        self.on_volumes(&[node], |volume| {
            volume.set_pool_full(true)?;
            volume.write_back(&chosen)?;
            volume.set_pool_full(false)
        })?;
        self.cluster.signal(node, Signal::CONT)
    }

    /// A broker restarts with its metadata and checkpoints, but without the directories of its partitions.
    pub(super) fn erase_records(&mut self) -> Result<Applied> {
        if self.cluster.nodes() == 1 {
            return Ok(false);
        }
        let node = self.any_data_broker()?;
        self.while_one_lags(|this| this.cluster.kill(node))?;
        for dir in self.cluster.log_dirs(node) {
            for (topic, partition) in self.shared.topics.iter().flat_map(|topic| topic.places()) {
                let _ = fs::remove_dir_all(dir.join(format!("{topic}-{partition}")));
            }
        }
        Ok(true)
    }
}
