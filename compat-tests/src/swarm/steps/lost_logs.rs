//! Replicas of the plain topic lose their logs while their brokers are down. No acknowledged record may be lost, and the partitions must recover.
//!
//! Three replicas have roles. The *victim* loses its log. The *laggard* falls behind before that, so the *holder* may have the only copy of a record.
//! The holder goes down too only if the manual covers that: the victim's checkpoint shows the loss, or its log is empty and there is a quorum set.

mod directories;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use rustix::process::Signal;

use self::directories::Directory;
use super::crashes::Crash;
use super::{Applied, Operator};
use crate::ensemble::Nodes as _;
use crate::swarm::checks::{self, eventually};
use crate::swarm::client::{EARLIEST, LATEST};
use crate::swarm::model::{Place, Violation};
use crate::swarm::plan::Feature;
use crate::swarm::topics::PLAIN;
use crate::swarm::workloads::Producer;

/// `replica.lag.time.max.ms`, and time for the ISR change to reach the brokers.
const MAX_LAG: Duration = Duration::from_secs(8);
/// Longer than the default `replica.high.watermark.checkpoint.interval.ms`.
const CHECKPOINT_WAIT: Duration = Duration::from_secs(8);
/// The operator requests an unclean election if a partition is unavailable for this long.
const PATIENCE: Duration = Duration::from_secs(10);
const MAX_RESTARTS: usize = 3;
const UNCLEAN: i8 = 1;

#[derive(Debug, Clone, Copy)]
pub(super) struct Roles {
    victim: u16,
    holder: u16,
    laggard: u16,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Loss {
    Directory,
    DirectoryAndCheckpoint,
    OldCopy,
}

impl Operator<'_> {
    /// Assigns the roles to the replicas of the first partition, and gives every partition records. Most logs then start above offset 0.
    pub(super) fn with_roles(
        &mut self,
        fault: fn(&mut Self, Roles) -> Result<Applied>,
    ) -> Result<Applied> {
        let mut replicas = eventually(self.shared, "metadata unreadable", || {
            self.client.refresh();
            let state = self.client.metadata()?.partition((PLAIN, 0))?;
            Ok(state.replicas.clone())
        })?;
        replicas.retain(|node| Some(*node) != self.cluster.observer_broker());
        replicas.sort_unstable();
        replicas.shuffle(&mut self.random);
        let [victim, holder, laggard] = replicas[..] else {
            return Ok(false);
        };
        let roles = Roles {
            victim,
            holder,
            laggard,
        };
        self.cluster.note(&format!("{roles:?}"));
        for place in self.plain_places() {
            self.write_eventually(place)?;
            if self.random.random_bool(0.7) {
                let end = self.offset(place, LATEST)?;
                let offset = self.random.random_range(end / 4..=end / 2);
                eventually(self.shared, "DeleteRecords fails", || {
                    self.client.refresh();
                    self.delete_before(place, offset)
                })?;
            }
            self.write_eventually(place)?;
        }
        fault(self, roles)
    }

    fn plain_places(&self) -> Vec<Place> {
        let plain = self.shared.topic(PLAIN).into_iter();
        plain.flat_map(|topic| topic.places()).collect()
    }

    fn offset(&mut self, place: Place, timestamp: i64) -> Result<i64> {
        eventually(self.shared, "offsets unreadable", || {
            self.client.refresh();
            self.client.offset(place, timestamp, false)
        })
    }

    fn write(&mut self, producer: &mut Producer, place: Place) -> Result<()> {
        let batch = producer.batch(self.shared, place, None, &mut self.random)?;
        producer.send(self.shared, &mut self.client, &batch)
    }

    fn write_eventually(&mut self, place: Place) -> Result<()> {
        eventually(self.shared, "writes do not resume", || {
            self.client.refresh();
            let mut producer = Producer::init(self.shared, &mut self.client, None)?;
            self.write(&mut producer, place)
        })
    }

    /// Waits until the checkpoints of these directories would reveal a loss, or until they should have been written.
    fn wait_for_checkpoints(&self, directories: &[Directory]) -> Result<()> {
        let started = Instant::now();
        while started.elapsed() < CHECKPOINT_WAIT
            && !directories.iter().all(Directory::is_loss_detectable)
        {
            self.wait(Duration::from_millis(200))?;
        }
        Ok(())
    }

    fn any_crash(&mut self) -> Crash {
        match self.random.random_bool(0.5) && self.shared.has(Feature::RealDisks) {
            true => Crash::Power,
            false => Crash::Process,
        }
    }

    pub(super) fn lose_log(&mut self, roles: Roles) -> Result<Applied> {
        let Roles { victim, holder, .. } = roles;
        let loss = self.pick(&[Loss::Directory, Loss::DirectoryAndCheckpoint, Loss::OldCopy])?;
        let holder_fails = self.random.random_bool(0.8)
            && !self.shared.has(Feature::CachedAcks)
            && (loss != Loss::DirectoryAndCheckpoint || self.shared.has(Feature::QuorumAcks));
        self.cluster
            .note(&format!("{loss:?}; the holder fails: {holder_fails}"));
        let mut directories = self.directories_of(victim);
        if loss == Loss::OldCopy {
            self.copy_directories(victim, &mut directories)?;
        }
        match loss {
            _ if !holder_fails => {
                self.wait(Duration::from_secs(2))?;
                self.while_one_lags(|this| this.cluster.kill(victim))?;
            }
            Loss::DirectoryAndCheckpoint => {
                let covered = self.fail_with_quorum_sets(roles)?;
                directories.retain(|directory| covered.contains(&directory.place));
            }
            Loss::Directory | Loss::OldCopy => {
                self.cluster.stop(roles.laggard, Signal::TERM)?;
                for place in self.plain_places() {
                    self.write_eventually(place)?;
                }
                self.wait_for_checkpoints(&directories)?;
                let crash = self.any_crash();
                self.strike(&[holder, victim], crash)?;
                directories.retain(Directory::is_loss_detectable);
            }
        }
        self.lose_directories(victim, &directories, loss)?;
        self.cluster.restart(roles.laggard)?;
        self.restart_repeatedly(victim)?;
        if holder_fails {
            // The other two now have time to elect a leader and to accept writes, which they must not do without the holder's records.
            self.wait(Duration::from_secs(10))?;
        }
        Ok(!directories.is_empty())
    }

    /// Writes while the laggard is paused, and kills all three brokers. Returns the partitions that certainly still have a quorum set.
    fn fail_with_quorum_sets(&mut self, roles: Roles) -> Result<Vec<Place>> {
        let (shared, cluster) = (self.shared, self.cluster);
        // The workloads would switch the option off.
        let _paused = shared.pause();
        self.command(&format!("configs set topic/{PLAIN} quorum.acks=true"))?;
        self.wait(Duration::from_secs(2))?;
        let (mut producer, metadata) = eventually(shared, "no producer id", || {
            self.client.refresh();
            let producer = Producer::init(shared, &mut self.client, None)?;
            Ok((producer, self.client.metadata()?.clone()))
        })?;
        let mut covered = self.plain_places();
        covered.retain(|place| {
            let state = metadata.partition(*place);
            state.is_ok_and(|state| state.leader != Some(roles.laggard))
        });
        cluster.signal(roles.laggard, Signal::STOP)?;
        // Only a quorum set commits a record without an in-sync replica.
        covered.retain(|place| self.write(&mut producer, *place).is_ok());
        cluster.signal(roles.holder, Signal::STOP)?;
        let last = self.client.metadata_at(&cluster.address(roles.victim));
        let crash = self.any_crash();
        self.strike(&[roles.victim, roles.holder, roles.laggard], crash)?;
        let last = last.unwrap_or_default();
        covered.retain(|place| {
            let state = last.partition(*place);
            state.is_ok_and(|state| state.in_sync.contains(&roles.laggard))
        });
        Ok(covered)
    }

    /// Starts a node, and takes it down again a few times: in its startup, when it reports its loss, or once it is ready.
    fn restart_repeatedly(&mut self, node: u16) -> Result<()> {
        for _ in 0..self.random.random_range(0..=MAX_RESTARTS) {
            match self.random.random_range(0..4) {
                0 => self.cluster.restart(node)?,
                1 => {
                    self.cluster.restart(node)?;
                    self.cluster.wait_until_ready(node)?;
                }
                _ => self.start_until_logged(&[node], "missing committed records")?,
            }
            self.sleep_up_to(500);
            if self.random.random_bool(0.25) {
                self.cluster.with(node, |node| node.may_exit = true);
                self.cluster.stop(node, Signal::TERM)?;
            } else {
                let crash = self.any_crash();
                self.strike(&[node], crash)?;
            }
        }
        self.cluster.restart(node)
    }

    /// Only the holder keeps its logs. It has every record, so an unclean election must lose none.
    pub(super) fn lose_two_logs(&mut self, roles: Roles) -> Result<Applied> {
        let (shared, cluster) = (self.shared, self.cluster);
        if shared.has(Feature::CachedAcks) {
            return Ok(false);
        }
        let _paused = shared.pause();
        checks::wait_for_transactions(shared, &mut self.client)?;
        let written = Instant::now();
        let mut victims =
            [roles.victim, roles.laggard].map(|node| (node, self.directories_of(node)));
        for (_, directories) in &victims {
            self.wait_for_checkpoints(directories)?;
        }
        checks::wait_until_in_sync(shared, &mut self.client)?;
        for node in cluster.data_brokers() {
            self.wait_until_flushed(node, written)?;
        }
        let crash = self.any_crash();
        self.strike(&[roles.victim, roles.laggard, roles.holder], crash)?;
        for (node, directories) in &mut victims {
            directories.retain(Directory::is_loss_detectable);
            self.lose_directories(*node, directories, Loss::Directory)?;
        }
        cluster.restart_all()?;
        cluster.wait_until_whole()?;
        let (started, mut has_elected) = (Instant::now(), false);
        eventually(shared, "unavailable after an unclean election", || {
            self.client.refresh();
            if started.elapsed() > PATIENCE && !has_elected {
                cluster.note("unclean election for all partitions");
                self.elect_leaders(UNCLEAN)?;
                has_elected = true;
            }
            let mut places = self.plain_places().into_iter();
            places.try_for_each(|place| self.client.offset(place, LATEST, false).map(drop))
        })?;
        Ok(true)
    }

    /// The victim returns at once with an empty disk or without its directories, and copies the records slowly. It may report that it is in
    /// sync only when it has them.
    pub(super) fn return_empty(&mut self, Roles { victim, .. }: Roles) -> Result<Applied> {
        let (shared, cluster) = (self.shared, self.cluster);
        let mut directories = self.directories_of(victim);
        let mut owed = BTreeMap::new();
        for Directory { place, .. } in &directories {
            owed.insert(*place, self.offset(*place, LATEST)?);
        }
        self.command(&format!(
            "configs set topic/{PLAIN} follower.replication.throttled.replicas=*"
        ))?;
        self.command("configs set broker follower.replication.throttled.rate=100")?;
        self.wait(MAX_LAG)?;
        // Under load, a stopping broker fetches again after it has left the ISR.
        shared.is_busy.store(true, Ordering::Relaxed);
        self.wait(Duration::from_millis(300))?;
        if self.random.random_bool(0.7) {
            cluster.stop(victim, Signal::TERM)?;
            cluster.note(&format!("node {victim} gets empty disks"));
            cluster.with(victim, |node| node.wipe())?;
        } else {
            cluster.kill(victim)?;
            directories.retain(Directory::is_loss_detectable);
            owed.retain(|place, _| directories.iter().any(|lost| lost.place == *place));
            self.lose_directories(victim, &directories, Loss::Directory)?;
        }
        shared.is_busy.store(false, Ordering::Relaxed);
        cluster.restart(victim)?;
        let started = Instant::now();
        while started.elapsed() < MAX_LAG {
            self.check_health(victim, &owed)?;
            self.wait(Duration::from_millis(20))?;
        }
        self.command("configs reset broker follower.replication.throttled.rate")?;
        Ok(true)
    }

    /// If all brokers report that they are in sync, `node` must have the records below the `owed` offsets.
    fn check_health(&mut self, node: u16, owed: &BTreeMap<Place, i64>) -> Result<()> {
        let cluster = self.cluster;
        let is_in_sync = |node| cluster.http_get(node, "/health/in-sync").is_ok();
        if !(1..=cluster.nodes()).all(is_in_sync) {
            return Ok(());
        }
        for (&place, &owed) in owed {
            let start = self.offset(place, EARLIEST)?;
            // A follower's high watermark does not exceed its log end.
            if let Ok(fetched) = self.client.fetch(&cluster.address(node), place, start, "") {
                let end = fetched.high_watermark;
                let stored = self.stored_end(node, place);
                ensure!(
                    end.max(stored) >= owed,
                    Violation::new(
                        "in sync without the records",
                        format!(
                            "broker {node} has {place:?} up to offset {end}, but {owed} was committed more than {MAX_LAG:?} ago"
                        )
                    )
                );
            }
        }
        Ok(())
    }

    /// Writes must resume once the first partition is reassigned to its leader alone.
    pub(super) fn lose_followers(&mut self, roles: Roles) -> Result<Applied> {
        let (place, replicas) = ((PLAIN, 0), [roles.victim, roles.holder, roles.laggard]);
        let leader = self.leader_of(place)?;
        let followers: Vec<u16> = replicas
            .into_iter()
            .filter(|node| *node != leader)
            .collect();
        if followers.len() != 2 || self.cluster.voters.load(Ordering::Relaxed) < 5 {
            return Ok(false);
        }
        let crash = self.any_crash();
        self.strike(&followers, crash)?;
        self.wait(Duration::from_secs(4))?;
        // The leadership may have moved just before the crash.
        if self.leader_of(place).ok() != Some(leader) {
            return Ok(false);
        }
        eventually(self.shared, "reassignment rejected", || {
            self.assign(place, &[leader])
        })?;
        self.write_eventually(place)?;
        eventually(self.shared, "reassignment rejected", || {
            self.assign(place, &[&[leader], &followers[..]].concat())
        })?;
        Ok(true)
    }

    fn leader_of(&mut self, place: Place) -> Result<u16> {
        eventually(self.shared, "a partition has no leader", || {
            self.client.refresh();
            let leader = self.client.metadata()?.partition(place)?.leader;
            leader.with_context(|| format!("{place:?}"))
        })
    }
}
