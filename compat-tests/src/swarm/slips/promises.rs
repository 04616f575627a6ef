//! Checks the procedures during which clients may be unable to write: securing a cluster, restores and migrations. It also finds the lasting
//! effects of a change of options or a restore that is unfinished.
//!
//! The operator may repeat steps only while the cluster does not serve its clients. A cluster that serves must have the records as it is.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::wait;

use super::procedures::{Act, ClientChange, Promise, SOURCE};
use super::scenario::Slip;
use super::trial::{Trial, lines};
use super::verdict::{Effect, Survey};
use crate::ensemble::Nodes as _;
use crate::swarm::checks::{self, eventually};
use crate::swarm::client::{Client, EARLIEST, LATEST};
use crate::swarm::model::{Place, Violation};
use crate::swarm::topics::{MIRRORED, PLAIN, Topic};

/// How long clients may fail before the operator repeats steps.
const OUTAGE: Duration = Duration::from_secs(10);
/// How long restarted producers write before the next step.
const WARM_UP: Duration = Duration::from_secs(3);

/// The options that a node has only in the middle of a change, and the word that names each.
const TRANSITIONAL_OPTIONS: [(&str, &str); 3] = [
    ("ensemble.tls.mode", "ensemble.tls.mode"),
    ("ensemble.secret.mode", "ensemble.secret"),
    ("ensemble.secret.alternate", "ensemble.secret"),
];
/// The gauges that are 1 until the last steps of a restore, and the word that names each.
const RESTORE_GAUGES: [(&str, &str); 2] = [
    ("dohle_retention_hold", "retention resume"),
    ("dohle_remote_read_only", "take-over"),
];

impl Trial<'_> {
    pub(super) fn change_clients(&self, change: ClientChange, machine: u16) {
        let shared = self.shared;
        let paused = shared.pause();
        let is_migration = self.scenario.procedure.has_source();
        for topic in shared
            .topics
            .iter()
            .filter(|topic| !is_migration || topic.name == MIRRORED)
        {
            topic
                .stops_producers
                .store(change == ClientChange::Stop, Ordering::Relaxed);
        }
        match change {
            ClientChange::Stop => return,
            ClientChange::Start => shared
                .is_promoted
                .store(machine != SOURCE, Ordering::Relaxed),
            ClientChange::LogIn => self
                .cluster
                .applications_log_in
                .store(true, Ordering::Relaxed),
        }
        shared.generation.fetch_add(1, Ordering::Relaxed);
        drop(paused);
        std::thread::sleep(WARM_UP);
    }

    /// Whether `attempt` succeeds within `OUTAGE`. In the control, it must.
    fn recovers(&self, mut attempt: impl FnMut() -> Result<()>) -> Result<bool> {
        if self.scenario.is_control() {
            return eventually(self.shared, "the correct procedure fails", attempt).map(|()| true);
        }
        let outcome = wait::until("clients are served", OUTAGE, || match attempt() {
            Err(error) if error.is::<Violation>() => Err(error),
            Err(_) => {
                std::thread::sleep(Duration::from_millis(300));
                Ok(None)
            }
            Ok(()) => Ok(Some(())),
        });
        match outcome {
            Err(error) if error.is::<Violation>() => Err(error),
            outcome => Ok(outcome.is_ok()),
        }
    }

    fn accepts_writes(&self, name: &str) -> Result<bool> {
        let topic = self.shared.topic(name).context("no such topic")?;
        self.recovers(|| self.write_to(&mut self.cluster.application_client(), topic))
    }

    pub(super) fn check_logins(&mut self) -> Result<()> {
        let cluster = self.cluster;
        let has_writes = self.accepts_writes(PLAIN)?;
        let log_in_as_admin = || cluster.client_of(Some("admin")).metadata().map(drop);
        // Until the open listener is removed, every client is an administrator.
        let is_secured = cluster.checks_log_in.load(Ordering::Relaxed);
        if !has_writes || is_secured && !self.recovers(log_in_as_admin)? {
            self.check_quorum().context("during the lockout")?;
            checks::safety(self.shared, &mut cluster.client()).context("during the lockout")?;
            self.messages
                .push("clients are locked out, so the operator resumes at the slip".to_owned());
            self.check_naming()?;
            let reset = self.scenario.procedure.reset.iter().copied();
            for step in reset.chain(self.scenario.remaining_steps()) {
                self.require(step).context("after the lockout")?;
            }
            eventually(self.shared, "no administrator can log in", log_in_as_admin)?;
        }
        self.check_availability()
    }

    /// Repeats the whole procedure. A step that the first attempt has completed may fail, but the operator does not pass a failed check.
    fn start_over(&mut self) -> Result<()> {
        self.messages.push("the operator starts over".to_owned());
        let procedure = self.scenario.procedure;
        for &step in procedure.reset.iter().chain(procedure.steps) {
            if let Act::Await(_) = step.act {
                self.require(step)?;
            } else if let Err(error) = self.perform(step) {
                self.cluster
                    .note(&format!("the operator continues: {error:#}"));
            }
        }
        Ok(())
    }

    /// Fails unless every partition has a leader and enough in-sync replicas, and the plain topic is not emptied.
    fn ensure_served(&self) -> Result<()> {
        let (metadata, mut client) = (self.survey()?.metadata, self.cluster.client());
        let replicas = usize::from(self.scenario.procedure.nodes.min(2));
        for place in self.shared.topics.iter().flat_map(Topic::places) {
            let state = metadata.partition(place)?;
            ensure!(state.in_sync.len() >= replicas, "{place:?}: {state:?}");
            let (start, end) = (
                client.offset(place, EARLIEST, false)?,
                client.offset(place, LATEST, false)?,
            );
            ensure!(
                place.0 != PLAIN || start == 0 || start < end,
                "{place:?} is emptied"
            );
        }
        Ok(())
    }

    fn settle_model(&self) -> Result<()> {
        let model = self.shared.model().clone();
        *self.shared.model() = checks::settled(self.shared, model, &mut self.cluster.client())?;
        Ok(())
    }

    pub(super) fn check_restore(&mut self) -> Result<()> {
        // A procedure without a backup may lose nothing.
        let backup_time = self.backup_time.unwrap_or_else(Instant::now);
        self.shared.model().roll_back(backup_time, |_| true);
        // The records matter more than the diagnosis, so a missing name is reported last.
        let naming = self.check_naming();
        self.correct()?;
        let mut is_restored = self.recovers(|| self.ensure_served())?;
        if is_restored {
            self.settle_model()?;
            // A mirror topic is served, but read-only.
            is_restored = self.accepts_writes(PLAIN)?;
        }
        if !is_restored {
            self.start_over()?;
            eventually(self.shared, "the restore fails", || self.ensure_served())?;
            self.settle_model()?;
        }
        self.check_promises()
            .context("after the restore")
            .and(naming)
    }

    /// The ids of the records that a partition of the mirror topic has in the client's cluster.
    fn record_ids(
        &self,
        client: &mut Client,
        topic: &Topic,
        place: Place,
    ) -> Result<BTreeSet<u64>> {
        eventually(self.shared, "records unreadable", || {
            client.refresh();
            let (leader, end) = (client.leader(place)?, client.offset(place, LATEST, false)?);
            Ok(client
                .read(&leader, topic, place.1, end)?
                .records
                .into_values()
                .collect())
        })
    }

    /// Removes from the model the acknowledged records that only the source has, and returns their number.
    fn forget_records_left_behind(&self) -> Result<usize> {
        let topic = self.shared.topic(MIRRORED).context("no such topic")?;
        let (mut source, mut count) = (Client::new(vec![self.cluster.address(SOURCE)]), 0);
        for place in topic.places() {
            let original = self.record_ids(&mut source, topic, place)?;
            let copy = self.record_ids(&mut self.cluster.client(), topic, place)?;
            let mut model = self.shared.model();
            let left_behind = original.difference(&copy);
            let writes = left_behind.filter_map(|id| model.partition(place).writes.remove(id));
            count += writes.filter(|write| write.acknowledged.is_some()).count();
        }
        Ok(count)
    }

    pub(super) fn check_migration(&mut self) -> Result<()> {
        self.check_naming()?;
        self.correct()?;
        self.change_clients(ClientChange::Stop, 1);
        let mut left_behind = 0;
        match self.accepts_writes(MIRRORED)? {
            true => left_behind = self.forget_records_left_behind()?,
            false => self.start_over()?,
        }
        self.change_clients(ClientChange::Start, 1);
        self.check_promises().context("after the migration")?;
        self.check_names(|trial| {
            let description = format!("only the source has {left_behind} records");
            let effect = Effect::new(description, &["are missing on this cluster"]);
            // Only the commands can report the records once the link is deleted.
            let has_link = trial.command(1, "dohle link status old").is_ok();
            let effect = if has_link {
                effect
            } else {
                effect.or_printed()
            };
            Vec::from_iter((left_behind > 0).then_some(effect))
        })
    }

    /// The number of the mirror topic's acknowledged records that the source lacks.
    fn records_not_copied_back(&self) -> Result<usize> {
        let topic = self.shared.topic(MIRRORED).context("no such topic")?;
        let (mut source, mut count) = (Client::new(vec![self.cluster.address(SOURCE)]), 0);
        for place in topic.places() {
            let copied = self.record_ids(&mut source, topic, place)?;
            let mut model = self.shared.model();
            let writes = model.partition(place).writes.iter();
            count += writes
                .filter(|(id, write)| write.acknowledged.is_some() && !copied.contains(id))
                .count();
        }
        Ok(count)
    }

    pub(super) fn check_failback(&mut self) -> Result<()> {
        let has_returned = !self.shared.is_promoted.load(Ordering::Relaxed);
        self.change_clients(ClientChange::Stop, 1);
        self.check_naming()?;
        self.correct()?;
        self.check_names(|trial| {
            let missing = trial.records_not_copied_back();
            let description = format!("the source lacks records: {missing:?}");
            let is_lacking = has_returned && !matches!(missing, Ok(0));
            Vec::from_iter(is_lacking.then(|| Effect::new(description, &["link old"])))
        })?;
        self.forget_records_left_behind()?;
        self.change_clients(ClientChange::Start, 1);
        self.check_promises().context("after the failback")
    }

    /// The effects of rolling restarts that the operator has left out, or has not performed on all nodes.
    pub(super) fn unfinished_changes(&self, serving: &[u16]) -> Vec<Effect> {
        let files = || serving.iter().map(|node| &self.launched[node]);
        let has = |name: &str, part: &str| {
            files().any(|file| file.get(name).is_some_and(|value| value.contains(part)))
        };
        let mut effects = Vec::new();
        for (name, word) in TRANSITIONAL_OPTIONS
            .into_iter()
            .filter(|option| has(option.0, ""))
        {
            effects.push(Effect::new(format!("a node still has {name}"), &[word]));
        }
        let rolled = self
            .scenario
            .procedure
            .steps
            .iter()
            .flat_map(|step| match step.act {
                Act::Roll(options) => lines(options),
                _ => lines(""),
            });
        // Addresses always differ, so only the part of a list's entry before its address counts.
        let differs = |name: &&str| {
            let values = files().map(|file| {
                let entries = file.get(*name)?.split(',');
                Some(Vec::from_iter(
                    entries.filter_map(|entry| entry.split("://").next()),
                ))
            });
            !name.starts_with("ensemble.") && BTreeSet::from_iter(values).len() > 1
        };
        let names = Vec::from_iter(BTreeSet::from_iter(
            rolled.map(|line| line.0).filter(differs),
        ));
        if !names.is_empty() {
            effects
                .push(Effect::new(format!("the nodes differ in {names:?}"), &names).or_printed());
        }
        if has("advertised.listeners", &self.cluster.address(SOURCE)) {
            effects.push(Effect::new(
                "a node advertises the source's address".to_owned(),
                &["advertise"],
            ));
        }
        effects
    }

    /// Whether all nodes have lost their disks, and were started without the restore.
    fn is_new_cluster(&self) -> bool {
        let Slip::Skip(index) = self.scenario.slip else {
            return false;
        };
        let step = self.scenario.procedure.steps[index];
        matches!(step.act, Act::Run(line) if line.starts_with("dohle restore") && !line.contains("--dry-run") && step.machine != SOURCE)
    }

    pub(super) fn unfinished_restore(&self, serving: &[u16], survey: &Survey) -> Vec<Effect> {
        let mut effects = Vec::new();
        if self.scenario.procedure.promise != Promise::Restore {
            return effects;
        }
        for (gauge, word) in RESTORE_GAUGES {
            if serving
                .iter()
                .any(|node| self.gauge(*node, gauge) == Some(1.0))
            {
                effects.push(Effect::new(format!("{gauge} is 1"), &[word]));
            }
        }
        match survey.metadata.partition((PLAIN, 0)) {
            Ok(state) if state.leader.is_none() => {
                effects.push(Effect::new(
                    "a partition has no leader".to_owned(),
                    &["no leader"],
                ));
            }
            // After a failed step, the operator knows that the topic is not restored.
            Err(_) if !self.has_failed && !self.is_new_cluster() => {
                let effect = Effect::new(
                    "the topic is missing".to_owned(),
                    &["has an empty disk", "stray", "dohle restore"],
                );
                effects.push(effect.or_printed());
            }
            _ => {}
        }
        effects
    }
}
