//! `dohle topics restore` for a copy, for deleted topics and for an emptied topic, usually while a broker is down.
//!
//! Each replica of a restored topic must have the original's batches. Its table and another cluster's mirror must continue. The model's checks follow, as after every
//! procedure.

use std::collections::BTreeMap;
use std::fs;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use dohle_testkit::wait;
use serde_json::{Value, json};

use super::{Applied, Operator};
use crate::broker::Broker;
use crate::ensemble::Nodes as _;
use crate::spoken::{self, committed_in, each, offset_fetch};
use crate::swarm::checks::{eventually, while_progressing};
use crate::swarm::client::{EARLIEST, LATEST};
use crate::swarm::model::{Contents, Violation};
use crate::swarm::now_ms;
use crate::swarm::plan::{Action, Feature};
use crate::swarm::topics::{BULK, COMPACTED, KEPT, TIERED, Topic};
use crate::swarm::workloads::registers::request;

const COPY: &str = "copy";
const GROUP: &str = "restored-offsets";
/// The prefixes of the configs that workloads change at any time.
const CHANGING_CONFIGS: [&str; 3] = ["iceberg.", "quorum.acks", "replication.transport"];

#[derive(Debug, Clone, Copy)]
enum Victim {
    /// Runs the tasks that concern the whole restore.
    FirstBroker,
    PartitionLeader,
    /// Supplies the records of a live topic's first partition.
    SourceLeader,
    Controller,
}

/// A killed broker stays down until the restores are complete.
#[derive(Debug, Clone, Copy)]
enum Outage {
    None,
    /// Begins before the topic is deleted or emptied, so the broker returns with the original's logs.
    Before(Victim),
    During(Victim),
}

/// Successive steps take these in turn, so that a short run covers several.
const OUTAGES: [Outage; 7] = [
    Outage::Before(Victim::PartitionLeader),
    Outage::During(Victim::FirstBroker),
    Outage::During(Victim::PartitionLeader),
    Outage::Before(Victim::FirstBroker),
    Outage::During(Victim::SourceLeader),
    Outage::During(Victim::Controller),
    Outage::None,
];

/// A topic's state before its restore.
struct Original<'a> {
    topic: &'a Topic,
    id: String,
    restored_name: &'static str,
    configs: BTreeMap<String, String>,
    /// The batches of each partition, by their last offset.
    batches: BTreeMap<i32, BTreeMap<i64, Vec<u8>>>,
    /// The offset of `GROUP` in the first partition.
    committed: i64,
}

impl<'a> Operator<'a> {
    /// Restores a topic under another name, while all workloads continue.
    pub(super) fn restore_topic_copy(&mut self) -> Result<Applied> {
        let topics = self.restorable_topics()?;
        let topic = self.pick(&topics)?;
        let time = self.time_without_transactions()?;
        let mut original = self.original(topic)?;
        original.restored_name = COPY;
        let outage = self.begin_outage(topic)?;
        let flags = format!("--as {COPY} --config iceberg.enable=false");
        self.restore_topics(std::slice::from_ref(&original), &flags, outage)?;
        original.committed = -1;
        self.check_restored(&original)?;
        let mut model = self.shared.model().clone();
        model.roll_back(time, |_| true);
        for place in topic.places() {
            let (end, replicas) = self.read_replicas(topic, COPY, place.1)?;
            for contents in replicas {
                model.partition(place).settle(&contents, end);
                model
                    .check(place, &contents, now_ms())
                    .context("in the copy")?;
            }
        }
        self.command(&format!("topics delete {COPY}"))?;
        self.command(&format!("topics purge {COPY} --yes"))?;
        self.delete_group()
    }

    /// Deletes all restorable topics, and restores them at once. Their producers retry meanwhile.
    pub(super) fn restore_deleted_topics(&mut self) -> Result<Applied> {
        // A client library could create a deleted topic automatically.
        if self.shared.has(Feature::InternalTopics) {
            return Ok(false);
        }
        let (mut topics, mut originals) = (self.restorable_topics()?, Vec::new());
        topics.extend(self.shared.topic(KEPT));
        self.shared.stops_consumers.store(true, Ordering::Relaxed);
        for topic in &topics {
            originals.push(self.original(topic)?);
        }
        let mirror = self.start_mirror(&originals)?;
        let outage = self.begin_outage(topics[0])?;
        // The comparison needs all batches of the original.
        self.stop_producers(&mut originals)?;
        for topic in topics {
            self.command(&format!("topics delete {}", topic.name))?;
            topic.stops_producers.store(false, Ordering::Relaxed);
        }
        self.restore_topics(&originals, "", outage)?;
        self.resume_with(&originals, mirror)
    }

    /// Empties a topic under load, and replaces it with one that has both the deleted records and the later ones.
    pub(super) fn restore_emptied_topic(&mut self, name: &str) -> Result<Applied> {
        let topic = self.shared.topic(name).context("no such topic")?;
        self.shared.stops_consumers.store(true, Ordering::Relaxed);
        let mut originals = [self.original(topic)?];
        let mirror = self.start_mirror(&originals)?;
        let outage = self.begin_outage(topic)?;
        self.command(&format!("topics truncate {name} --yes"))?;
        self.wait(Duration::from_secs(1))?;
        // Only an open transaction prevents the replacement.
        if self.shared.has(Feature::Transactions) {
            self.stop_producers(&mut originals)?;
        }
        self.restore_topics(&originals, "--replace --yes", outage)?;
        self.resume_with(&originals, mirror)
    }

    fn restorable_topics(&mut self) -> Result<Vec<&'a Topic>> {
        // One round of the backup may be too short for a large topic, or for one that the backup has omitted.
        let may_lag =
            self.shared.has(Feature::Bulk) || self.cluster.plan.includes(Action::ChangePolicy);
        if may_lag && self.shared.has(Feature::Tiered) {
            self.wait_for_backup()?;
        }
        let names = [TIERED, COMPACTED, BULK].into_iter();
        Ok(names.filter_map(|name| self.shared.topic(name)).collect())
    }

    /// Also commits an offset for `GROUP`.
    fn original(&mut self, topic: &'a Topic) -> Result<Original<'a>> {
        let (cluster, bootstrap) = (self.cluster, self.cluster.bootstrap().join(","));
        let id = eventually(self.shared, "a topic is not listed as restorable", || {
            if topic.name == KEPT || !self.shared.has(Feature::Tiered) {
                return self.client.topic_id(topic.name);
            }
            let list = cluster.client_command(&bootstrap, "topics restore --json", wait::SOON)?;
            let rows = list.text.lines().flat_map(serde_json::from_str::<Value>);
            rows.filter(|row| row["topic"] == topic.name && row["deleted"].is_null())
                .find_map(|row| row["id"].as_str().map(str::to_owned))
                .context(list.text.clone())
        })?;
        let mut original = Original {
            topic,
            id,
            restored_name: topic.name,
            configs: self.configs(topic, topic.name)?,
            batches: BTreeMap::new(),
            committed: 0,
        };
        self.add_batches(&mut original)?;
        original.committed = eventually(self.shared, "offset commit rejected", || {
            self.client.refresh();
            let offset = self.client.offset((topic.name, 0), LATEST, true)?;
            let topics =
                json!([{"name": topic.name, "partitions": [{"committed_offset": offset}]}]);
            let fields = json!({"group_id": GROUP, "topics": topics});
            let coordinator = self.client.coordinator(0, GROUP)?;
            request(&coordinator, "OffsetCommit", 8, &fields).map(|_| offset)
        })?;
        Ok(original)
    }

    fn add_batches(&mut self, original: &mut Original) -> Result<()> {
        for place in original.topic.places() {
            let contents = eventually(self.shared, "records unreadable", || {
                self.client.refresh();
                let leader = self.client.leader(place)?;
                let end = self.client.offset(place, LATEST, true)?;
                self.client.read(&leader, original.topic, place.1, end)
            })?;
            let batches = original.batches.entry(place.1).or_default();
            batches.extend(contents.batches);
        }
        Ok(())
    }

    /// The configs of the topic `name`, which is `topic` or its copy, without those that workloads change.
    fn configs(&mut self, topic: &Topic, name: &str) -> Result<BTreeMap<String, String>> {
        const TOPIC_SOURCE: i8 = 1;
        let resource =
            json!({"resource_type": 2, "resource_name": name, "configuration_keys": null});
        let fields = json!({"resources": [resource]});
        let described = eventually(self.shared, "configs unreadable", || {
            self.client.refresh();
            request(&self.client.any_broker()?, "DescribeConfigs", 4, &fields)
        })?;
        let is_stable = |key: &str| {
            let is_declared = topic.configs.iter().any(|config| config.starts_with(key));
            !CHANGING_CONFIGS.iter().any(|start| key.starts_with(start))
                && (is_declared || !self.shared.has(Feature::Reconciler))
        };
        Ok(each(&described["results"][0]["configs"])
            .filter(|config| config["config_source"] == TOPIC_SOURCE)
            .filter_map(|config| Some((config["name"].as_str()?, &config["value"])))
            .filter(|(key, _)| is_stable(key))
            .map(|(key, value)| (key.to_owned(), value.to_string()))
            .collect())
    }

    /// Stops the writes to these topics, and adds their last batches.
    fn stop_producers(&mut self, originals: &mut [Original]) -> Result<()> {
        for Original { topic, .. } in &*originals {
            topic.stops_producers.store(true, Ordering::Relaxed);
        }
        self.time_without_transactions()?;
        let mut originals = originals.iter_mut();
        originals.try_for_each(|original| self.add_batches(original))
    }

    fn begin_outage(&mut self, topic: &Topic) -> Result<Outage> {
        self.topic_restores += 1;
        let turn = self.cluster.plan.seed as usize % OUTAGES.len() + self.topic_restores;
        let outage = match self.cluster.nodes() {
            1 => Outage::None,
            _ => OUTAGES[turn % OUTAGES.len()],
        };
        self.cluster.note(&format!("outage: {outage:?}"));
        if let Outage::Before(victim) = outage {
            self.while_one_lags(|this| this.kill_victim(victim, topic.name))?;
            // Also waits for the new leaders.
            self.time_without_transactions()?;
        }
        Ok(outage)
    }

    /// The leader of a new topic is killed as soon as that topic exists.
    fn kill_victim(&mut self, victim: Victim, topic: &'static str) -> Result<()> {
        let node = match victim {
            Victim::FirstBroker => 1,
            Victim::Controller => self.cluster.leader()?,
            Victim::PartitionLeader | Victim::SourceLeader => {
                wait::until("the topic has a leader", wait::SOON, || {
                    self.client.refresh();
                    let metadata = self.client.metadata().ok();
                    Ok(metadata.and_then(|metadata| metadata.partition((topic, 0)).ok()?.leader))
                })?
            }
        };
        self.cluster.kill(node)
    }

    fn started_restores(&self) -> usize {
        let logs = (1..=self.cluster.nodes()).map(|id| self.cluster.with(id, |node| node.log()));
        logs.flat_map(fs::read_to_string)
            .map(|log| log.matches("started a topic restore").count())
            .sum()
    }

    /// Runs the restores at the same time, and then ends the outage.
    fn restore_topics(
        &mut self,
        originals: &[Original],
        flags: &str,
        outage: Outage,
    ) -> Result<()> {
        let (cluster, bootstrap) = (self.cluster, &self.cluster.bootstrap().join(","));
        let mut lines = Vec::new();
        for Original { topic, id, .. } in originals {
            let line = format!("topics restore {} --id={id} {flags}", topic.name);
            // The preview fails until the consumers have left their groups.
            self.command(&format!("{line} --dry-run"))?;
            lines.push(line);
        }
        let started = self.started_restores() + lines.len();
        thread::scope(|scope| {
            let mut commands = Vec::new();
            for line in &lines {
                let run = move || cluster.client_command(bootstrap, line, 2 * wait::SOON);
                commands.push(scope.spawn(run));
            }
            if let Outage::During(victim) = outage {
                wait::soon("the restores have started", || {
                    Ok(self.started_restores() >= started
                        || commands.iter().any(|command| command.is_finished()))
                })?;
                self.sleep_up_to(50);
                let topic = match victim {
                    Victim::SourceLeader => originals[0].topic.name,
                    _ => originals[0].restored_name,
                };
                self.kill_victim(victim, topic)?;
            }
            commands.into_iter().try_for_each(|command| {
                let output = command.join().map_err(|_| anyhow!("a thread panicked"))?;
                output?.required().map(drop)
            })
        })?;
        // This also checks the replication factor.
        self.recover()
    }

    /// Returns the last stable offset, and each replica's contents up to it.
    fn read_replicas(
        &mut self,
        topic: &Topic,
        name: &'static str,
        partition: i32,
    ) -> Result<(i64, Vec<Contents>)> {
        let (client, place) = (&mut self.client, (name, partition));
        eventually(self.shared, "records unreadable", || {
            client.refresh();
            let end = client.offset(place, LATEST, true)?;
            let (metadata, mut replicas) = (client.metadata()?.clone(), Vec::new());
            for &node in &metadata.partition(place)?.replicas {
                replicas.push(client.read_copy(&metadata.address(node)?, topic, place, end)?);
            }
            Ok((end, replicas))
        })
    }

    /// Compares batches, so it includes timestamps, markers and the aborted records that a `read_uncommitted` consumer receives.
    fn check_restored(&mut self, original: &Original) -> Result<()> {
        let (topic, name) = (original.topic, original.restored_name);
        let differs =
            |detail| Violation::new("restored topic differs", format!("{name}: {detail}"));
        for (&partition, batches) in &original.batches {
            let (end, replicas) = self.read_replicas(topic, name, partition)?;
            let last = batches.keys().last();
            ensure!(
                last < Some(&end),
                differs(format!(
                    "partition {partition} ends at {end}, before {last:?}"
                ))
            );
            // Each broker compacts at its own pace, so only the model can check a compacted replica.
            for replica in replicas.iter().filter(|_| !topic.is_compacted) {
                let changed = batches
                    .iter()
                    .find(|(offset, batch)| replica.batches.get(offset) != Some(batch));
                let offset = changed.map(|(offset, _)| *offset);
                if let Some(offset) = offset.or(replica.first_difference(&replicas[0])) {
                    return Err(differs(format!("offset {offset} of partition {partition}")).into());
                }
            }
        }
        let (configs, expected) = (self.configs(topic, name)?, &original.configs);
        ensure!(
            configs == *expected,
            differs(format!("{configs:?} instead of {expected:?}"))
        );
        let committed = eventually(self.shared, "offsets unreadable", || {
            self.client.refresh();
            let coordinator = self.client.coordinator(0, GROUP)?;
            request(&coordinator, "OffsetFetch", 7, &offset_fetch(GROUP, name))
        })?;
        ensure!(
            committed_in(&committed) == original.committed,
            differs(format!(
                "{committed} instead of offset {}",
                original.committed
            ))
        );
        Ok(())
    }

    /// Checks topics that have taken their originals' names, and lets all clients use them.
    fn resume_with(&mut self, originals: &[Original], mirror: Option<Broker>) -> Result<Applied> {
        let shared = self.shared;
        self.snapshot = None;
        for original in originals {
            self.check_restored(original)?;
            let topic = original.topic;
            // The records that earlier steps have deleted are also restored.
            for place in topic.places() {
                shared.model().partition(place).confirmed_start = 0;
            }
            topic.stops_producers.store(false, Ordering::Relaxed);
        }
        shared.damage_count.fetch_add(1, Ordering::Relaxed);
        shared.stops_consumers.store(false, Ordering::Relaxed);
        if let Some(mirror) = mirror {
            self.wait_for_workloads("a workload does not resume")?;
            self.wait_for_mirror(&mirror, originals)?;
        }
        self.delete_group()
    }

    /// Starts a broker that mirrors these topics. With ACLs, it would need a user.
    fn start_mirror(&mut self, originals: &[Original]) -> Result<Option<Broker>> {
        if self.shared.has(Feature::Acls) {
            return Ok(None);
        }
        let names: Vec<_> = originals
            .iter()
            .map(|original| original.topic.name)
            .collect();
        let (mirror, source) = (Broker::start(&[])?, self.cluster.bootstrap().join(","));
        mirror.command(&[
            "link",
            "create",
            "swarm",
            "--from",
            &source,
            "--topics",
            &names.join("|"),
            "--without-access",
        ])?;
        self.wait_for_mirror(&mirror, originals)?;
        Ok(Some(mirror))
    }

    /// Waits until `mirror` has reached the current end of each topic's first partition.
    fn wait_for_mirror(&mut self, mirror: &Broker, originals: &[Original]) -> Result<()> {
        for Original { topic, .. } in originals {
            let end = eventually(self.shared, "records unreadable", || {
                self.client.refresh();
                self.client.offset((topic.name, 0), LATEST, true)
            })?;
            let progress = || spoken::end(&mirror.address, topic.name).ok();
            while_progressing(self.shared, "a mirror does not continue", progress, || {
                let status = mirror.command(&["link", "status"])?;
                let findings = mirror
                    .client_command(&["explain"])
                    .unwrap_or_else(|error| error.to_string());
                // A mirror that has followed the truncation must be copied again.
                let has_stopped =
                    findings.contains(&format!("has stopped mirroring topic {}", topic.name));
                if has_stopped
                    && spoken::start(&mirror.address, topic.name)?
                        > self.client.offset((topic.name, 0), EARLIEST, true)?
                {
                    mirror.client_command(&["topics", "delete", topic.name])?;
                }
                ensure!(spoken::end(&mirror.address, topic.name)? >= end, status);
                Ok(())
            })?;
        }
        Ok(())
    }

    fn delete_group(&mut self) -> Result<Applied> {
        let fields = json!({"groups_names": [GROUP]});
        // The next step overwrites the offsets of a remaining group.
        let coordinator = self.client.coordinator(0, GROUP);
        let _ = coordinator.and_then(|address| request(&address, "DeleteGroups", 2, &fields));
        Ok(true)
    }
}
