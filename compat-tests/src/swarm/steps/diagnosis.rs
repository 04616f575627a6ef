//! Checks that `dohle explain` reports a fault that lasts. `checks::liveness` checks that it is silent otherwise.

use anyhow::{Result, ensure};

use super::Operator;
use crate::ensemble::Nodes as _;
use crate::swarm::checks::{eventually, problems};
use crate::swarm::plan::{Action, Feature};
use crate::swarm::topics::PLAIN;
use crate::wait;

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
    pub(super) fn expect_report_of(&mut self, action: Action) -> Result<()> {
        match action {
            Action::Kill | Action::Pause | Action::Isolate if self.cluster.nodes() > 1 => {
                self.expect_finding(&["is down", "not responding", "lost the quorum"])
            }
            Action::FullDisk => self.expect_finding(&["free space"]),
            Action::FailedDisk => self.expect_finding(&["cannot use"]),
            Action::StoreOutage => self.expect_finding(&["backup", "store", "upload", "tier"]),
            _ => Ok(()),
        }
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
