//! Events that coincide with other work: faults during a restore, a move or a repair, and changes of `cleanup.policy`.

use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use dohle_testkit::wait;
use rand::RngExt as _;
use serde_json::json;

use super::{Applied, Operator};
use crate::binary;
use crate::ensemble::Nodes as _;
use crate::object_stores::proxy::Mode;
use crate::swarm::checks::eventually;
use crate::swarm::cluster::REHEARSAL;
use crate::swarm::node;
use crate::swarm::plan::{Action, Feature};
use crate::swarm::workloads::registers::request;

impl Operator<'_> {
    fn is_interrupted(&mut self) -> bool {
        self.shared.has(Feature::Interruptions) && self.random.random_bool(0.7)
    }

    /// With `interruptions`, usually kills and restarts `node` or another broker.
    pub(super) fn interrupt(&mut self, node: u16) -> Result<()> {
        if !self.is_interrupted() {
            return Ok(());
        }
        let (other, delay_ms) = (self.any_data_broker()?, self.random.random_range(0..300));
        let victim = self.pick(&[node, other])?;
        thread::sleep(Duration::from_millis(delay_ms));
        self.cluster.kill(victim)?;
        self.cluster.restart(victim)
    }

    /// Moves each replica of a broker to its other log directory. Every accepted move must finish without another request.
    pub(super) fn swap_log_dirs(&mut self, node: u16) -> Result<()> {
        let (address, dirs) = (self.cluster.address(node), self.cluster.log_dirs(node));
        let sources = eventually(self.shared, "a move is rejected", || {
            let (mut moves, mut sources) = (Vec::new(), Vec::new());
            let mut partitions = self.client.metadata_at(&address)?.partitions;
            for (from, to) in dirs.iter().zip(dirs.iter().rev()) {
                let path = |(topic, index): &(String, i32)| from.join(format!("{topic}-{index}"));
                let mut topics = Vec::new();
                for (name, _) in partitions.extract_if(.., |name, _| path(name).exists()) {
                    topics.push(json!({"name": name.0, "partitions": [name.1]}));
                    sources.push(path(&name));
                }
                moves.push(json!({"path": to, "topics": topics}));
            }
            request(&address, "AlterReplicaLogDirs", 1, &json!({"dirs": moves}))?;
            Ok(sources)
        })?;
        self.cluster
            .note(&format!("moving {} replicas of node {node}", sources.len()));
        self.interrupt(node)?;
        eventually(self.shared, "a move does not finish", || {
            let remaining: Vec<_> = sources.iter().filter(|dir| dir.exists()).collect();
            ensure!(remaining.is_empty(), "{remaining:?}");
            Ok(())
        })
    }

    /// Runs a `dohle restore` command. With `interruptions`, the command is usually killed once, and must resume.
    pub(super) fn run_restore(&mut self, slot: u16, line: &str) -> Result<()> {
        let (cluster, is_interrupted) = (self.cluster, self.is_interrupted());
        if is_interrupted {
            let within = Duration::from_millis(self.random.random_range(50..2000));
            cluster.note(&format!("node {slot}: dohle {line}, for {within:?}"));
            let dir = cluster.with(slot, |node| node.dir.clone());
            if node::run(
                &binary::dohle()?,
                &dir,
                &format!("{line} --config dohle.toml"),
                within,
            )?
            .succeeded
            {
                return Ok(());
            }
        }
        let is_beside_writers =
            slot == REHEARSAL && !self.shared.is_draining.load(Ordering::Relaxed);
        let output = thread::scope(|scope| {
            let restore = scope.spawn(|| cluster.node_command(slot, line));
            if is_beside_writers {
                self.stall_rehearsal(|| restore.is_finished())?;
                self.interrupt(1)?;
            }
            restore
                .join()
                .map_err(|_| anyhow!("the restore's thread panicked"))?
        })?;
        // The first command may have been killed between its last step and its exit. The comparison shows whether the restore is complete.
        if is_interrupted && output.text.contains("is not empty") {
            return Ok(());
        }
        output.required().map(drop)
    }

    /// Delays the restore's downloads of records for several rounds of the cleaner, of retention and of the backup, as a large restore would take.
    fn stall_rehearsal(&mut self, is_finished: impl Fn() -> bool) -> Result<()> {
        let Some(link) = self.cluster.store.rehearsal_link() else {
            return Ok(());
        };
        let duration = Duration::from_secs(self.random.random_range(5..20));
        let before = link.counts().record_downloads;
        link.set_mode(Mode::HangRecordDownloads);
        self.shared.has_bulk_burst.store(true, Ordering::Relaxed);
        let stalled = wait::until("the restore downloads records", 2 * wait::SOON, || {
            Ok((is_finished() || link.counts().record_downloads > before).then_some(()))
        })
        .and_then(|()| self.wait(duration));
        self.shared.has_bulk_burst.store(false, Ordering::Relaxed);
        link.set_mode(Mode::Forward);
        stalled
    }

    pub(super) fn change_policy(&mut self) -> Result<Applied> {
        let policy = self.pick(&["delete", "delete", "compact,delete", "compact"])?;
        self.set_policy(policy)
    }

    /// The backup and the final compaction include only topics that are compacted at that time.
    pub(super) fn resume_compaction(&mut self) -> Result<()> {
        if self.cluster.plan.includes(Action::ChangePolicy) {
            self.set_policy("compact").context("resuming compaction")?;
        }
        Ok(())
    }

    /// Omits topics with a table, because the policy determines whether a new table has a row per key or per record.
    fn set_policy(&mut self, policy: &str) -> Result<Applied> {
        let mut is_changed = false;
        for topic in &self.shared.topics {
            if topic.is_compacted && !topic.has_table {
                self.command(&format!(
                    "configs set topic/{} cleanup.policy={policy} --yes",
                    topic.name
                ))?;
                is_changed = true;
            }
        }
        Ok(is_changed)
    }
}
