//! Checks that `dohle explain` reports a fault that lasts. `checks::liveness` checks that it is silent otherwise.

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::wait;

use super::Operator;
use crate::ensemble::Nodes as _;
use crate::swarm::checks::{eventually, problems};
use crate::swarm::plan::{Action, Feature};
use crate::swarm::topics::PLAIN;
use crate::swarm::volume::Volume;

pub const UNREACHABLE: &[&str] = &["is down", "not responding", "lost the quorum"];

impl Operator<'_> {
    /// Waits for a finding whose cause contains one of `words`.
    pub(super) fn expect_finding(&mut self, words: &[&str]) -> Result<()> {
        eventually(self.shared, "dohle explain misses a fault", || {
            self.client.refresh();
            let output = self.cluster.client_command(
                &self.client.any_broker()?,
                "explain --json",
                wait::SOON,
            )?;
            let mut causes = problems(self.shared, &output.text).into_iter();
            ensure!(
                causes.any(|cause| words.iter().any(|word| cause.contains(word))),
                "no finding contains any of {words:?}: {}",
                output.text
            );
            Ok(())
        })
    }

    /// Keeps the fault that `action` has just begun until it is reported. It must be the only fault.
    ///
    /// Crashes and network faults end within their steps, so `recover` and `network_fault` wait for those reports.
    pub(super) fn expect_report_of(&mut self, action: Action) -> Result<()> {
        match action {
            Action::Kill | Action::Pause | Action::Isolate | Action::EraseRecords
                if self.cluster.nodes() > 1 =>
            {
                self.expect_finding(UNREACHABLE)
            }
            Action::WriteError if self.cluster.nodes() > 1 => self.fail_writes_until_reported(),
            Action::FullDisk => self.expect_finding(&["free space"]),
            Action::FailedDisk => self.expect_finding(&["cannot use"]),
            Action::StoreOutage => self.expect_finding(&["backup", "store", "upload", "tier"]),
            _ => Ok(()),
        }
    }

    /// The write errors of a step are too short to be reported, so this adds one that lasts. The node is stopped afterwards.
    fn fail_writes_until_reported(&mut self) -> Result<()> {
        self.recover()?;
        let (cluster, client) = (self.cluster, &mut self.client);
        let node = eventually(self.shared, "metadata unreadable", || {
            client.refresh();
            client
                .metadata()?
                .partition((PLAIN, 0))?
                .leader
                .context("no leader")
        })?;
        let on_volume = |act: fn(&Volume) -> Result<()>| {
            cluster.with(node, |node| {
                act(node.volume.as_ref().context("the node has no volume")?)
            })
        };
        on_volume(Volume::provision)?;
        cluster.with(node, |node| node.may_exit = true);
        cluster.note(&format!("writes keep failing on node {node}"));
        on_volume(|volume| volume.set_pool_full(true))?;
        self.expect_finding(&[UNREACHABLE, &["cannot use", "free space"]].concat())?;
        on_volume(|volume| volume.set_pool_full(false))?;
        cluster.kill(node)?;
        on_volume(Volume::remount)
    }

    /// Ends the run with a fault that no client notices, because the cluster is idle.
    pub(super) fn check_diagnosis(&mut self) -> Result<()> {
        if !self.shared.has(Feature::Tiered) {
            self.fill_disk()?;
            return self.expect_report_of(Action::FullDisk);
        }
        self.cluster.store.begin_outage()?;
        // Only the backup has to upload this change.
        self.command(&format!(
            "configs set topic/{PLAIN} max.message.bytes=2000000"
        ))?;
        self.expect_finding(&["backup"])
    }
}
