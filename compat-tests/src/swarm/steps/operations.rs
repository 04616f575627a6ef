//! The everyday procedures of an operator.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::wait;
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use rustix::process::Signal;
use serde_json::json;

use super::{Applied, Operator};
use crate::binary;
use crate::ensemble::Nodes as _;
use crate::swarm::checks::{self, eventually};
use crate::swarm::client::{LATEST, TIMEOUT};
use crate::swarm::cluster::{LINK_SOURCE, MAX_NODES};
use crate::swarm::model::{Place, Violation};
use crate::swarm::node;
use crate::swarm::plan::Feature;
use crate::swarm::topics::{MIRRORED, PLAIN};
use crate::swarm::workloads::registers::request;
use crate::swarm::workloads::tables;

const CONFIG_CHANGES: [&str; 7] = [
    "segment.ms=400",
    "segment.ms=2500",
    "compression.type=zstd",
    "compression.type=producer",
    "index.interval.bytes=64",
    "segment.index.bytes=128",
    "preallocate=true segment.bytes=1048576",
];
/// These are valid only with tiered storage, and not for a compacted topic.
const TIER_CHANGES: [&str; 2] = [
    "remote.storage.enable=true local.retention.ms=500",
    "remote.storage.enable=true local.retention.ms=4000",
];

impl Operator<'_> {
    /// Grows a single node to three, or adds a broker that does not vote.
    pub(super) fn grow(&mut self) -> Result<Applied> {
        let (cluster, count) = (self.cluster, self.cluster.nodes());
        if count == MAX_NODES {
            return Ok(false);
        }
        self.snapshot = None;
        cluster.add(count + 1)?;
        if count > 1 {
            return cluster.restart_all().map(|()| true);
        }
        cluster.add(3)?;
        cluster.voters.store(3, Ordering::Relaxed);
        cluster.restart_all()?;
        cluster.stop(1, Signal::TERM)?;
        cluster.restart(1)?;
        cluster.wait_until_whole()?;
        for place in self.shared.topics.iter().flat_map(|topic| topic.places()) {
            eventually(self.shared, "reassignment rejected", || {
                self.assign(place, &[1, 2, 3])
            })?;
        }
        Ok(true)
    }

    pub(super) fn assign(
        &mut self,
        (topic, partition): (&str, i32),
        replicas: &[u16],
    ) -> Result<()> {
        let topics = json!([{"name": topic, "partitions": [{"partition_index": partition, "replicas": replicas}]}]);
        self.client.refresh();
        request(
            &self.client.any_broker()?,
            "AlterPartitionReassignments",
            0,
            &json!({"topics": topics}),
        )
        .map(drop)
    }

    pub(super) fn drain(&mut self) -> Result<Applied> {
        while self.cluster.data_brokers().len() <= 3 {
            self.grow()?;
            self.recover()?;
        }
        let node = self.any_data_broker()?;
        self.cluster
            .node_command(1, &format!("drain {node}"))?
            .required()?;
        self.cluster
            .node_command(1, &format!("drain {node} --cancel"))?
            .required()?;
        Ok(true)
    }

    /// Moves all topics to the same brokers, and requests a rebalance. The balancer's moves continue during the next step.
    pub(super) fn rebalance(&mut self) -> Result<Applied> {
        while self.cluster.data_brokers().len() <= 3 {
            self.grow()?;
            self.recover()?;
        }
        for place in self.shared.topics.iter().flat_map(|topic| topic.places()) {
            eventually(self.shared, "reassignment rejected", || {
                self.assign(place, &[1, 2, 3])
            })?;
        }
        self.cluster.node_command(1, "balance --now")?.required()?;
        Ok(true)
    }

    /// Starts to move a topic to random brokers, and elects the preferred leaders. The moves continue during the next step.
    pub(super) fn reassign(&mut self) -> Result<Applied> {
        let brokers = self.cluster.data_brokers();
        let topic = self
            .shared
            .topics
            .choose(&mut self.random)
            .context("no topics")?;
        let mut is_accepted = false;
        for place in topic.places().filter(|_| brokers.len() > 1) {
            let replicas: Vec<u16> = brokers.sample(&mut self.random, 3).copied().collect();
            is_accepted |= self.assign(place, &replicas).is_ok();
        }
        let _ = self.elect_leaders(0);
        Ok(is_accepted)
    }

    /// `election_type` is 0 for a preferred election, and 1 for an unclean one.
    pub(super) fn elect_leaders(&mut self, election_type: i8) -> Result<()> {
        let fields =
            json!({"election_type": election_type, "topic_partitions": null, "timeout_ms": 3000});
        request(&self.client.any_broker()?, "ElectLeaders", 2, &fields).map(drop)
    }

    /// Moves all replicas of a broker between its log directories, back and forth, under load.
    pub(super) fn move_log_dirs(&mut self) -> Result<Applied> {
        let node = self.any_data_broker()?;
        let Ok(metadata) = self.client.metadata() else {
            return Ok(false);
        };
        let mut topics = BTreeMap::<_, Vec<_>>::new();
        for ((topic, partition), _) in metadata
            .partitions
            .iter()
            .filter(|(_, state)| state.replicas.contains(&node))
        {
            topics.entry(topic.clone()).or_default().push(*partition);
        }
        let topics: Vec<_> = topics
            .iter()
            .map(|(name, partitions)| json!({"name": name, "partitions": partitions}))
            .collect();
        let (deadline, mut is_accepted) = (Instant::now() + Duration::from_secs(4), false);
        self.shared.is_busy.store(true, Ordering::Relaxed);
        for dir in self
            .cluster
            .log_dirs(node)
            .iter()
            .cycle()
            .take_while(|_| Instant::now() < deadline)
        {
            let fields = json!({"dirs": [{"path": dir, "topics": topics}]});
            is_accepted |= request(
                &self.cluster.address(node),
                "AlterReplicaLogDirs",
                1,
                &fields,
            )
            .is_ok();
            let pause = self.random.random_range(100..700);
            self.wait(Duration::from_millis(pause))?;
        }
        self.shared.is_busy.store(false, Ordering::Relaxed);
        if self.faults.is_empty() {
            self.swap_log_dirs(node)?;
        }
        Ok(is_accepted)
    }

    /// Replaces all disks of a node, or only its last one.
    pub(super) fn replace_disk(&mut self) -> Result<Applied> {
        if self.cluster.nodes() == 1 {
            return Ok(false);
        }
        let node = self.random.random_range(1..=self.cluster.nodes());
        self.while_one_lags(|this| this.cluster.kill(node))?;
        match (self.random.random(), self.cluster.log_dirs(node).last()) {
            (true, Some(last)) => std::fs::remove_dir_all(last)?,
            _ => self.cluster.with(node, |node| node.wipe())?,
        }
        Ok(true)
    }

    pub(super) fn rolling_restart(&mut self) -> Result<Applied> {
        let is_current = !self.shared.has_previous_release.load(Ordering::Relaxed);
        match self.previous_release {
            Some(previous) if is_current => {
                self.shared
                    .has_previous_release
                    .store(true, Ordering::Relaxed);
                self.restart_each_with(previous)?;
            }
            None => self.restart_each_with(&binary::dohle()?)?,
            Some(_) => self.upgrade()?,
        }
        Ok(true)
    }

    pub(super) fn upgrade(&mut self) -> Result<()> {
        if self.shared.has_previous_release.load(Ordering::Relaxed) {
            self.recover()?;
            self.restart_each_with(&binary::dohle()?)?;
            self.shared
                .has_previous_release
                .store(false, Ordering::Relaxed);
        }
        Ok(())
    }

    fn restart_each_with(&mut self, binary: &Path) -> Result<()> {
        self.cluster.access_revision.fetch_add(1, Ordering::Relaxed);
        for node in 1..=self.cluster.nodes() {
            self.cluster.stop(node, Signal::TERM)?;
            self.cluster
                .with(node, |node| node.binary = binary.to_owned());
            self.recover()?;
            self.wait(Duration::from_millis(700))?;
        }
        Ok(())
    }

    pub(super) fn change_config(&mut self) -> Result<Applied> {
        let topic = self.any_writable_topic()?;
        let is_tierable =
            self.shared.has(Feature::Tiered) && !topic.is_compacted && self.random.random();
        let change = self.pick(if is_tierable {
            &TIER_CHANGES
        } else {
            &CONFIG_CHANGES
        })?;
        self.command(&format!("configs set topic/{} {change}", topic.name))?;
        Ok(true)
    }

    pub(super) fn delete_records(&mut self) -> Result<Applied> {
        let topic = self.any_writable_topic()?;
        let place = (topic.name, self.random.random_range(0..topic.partitions));
        let Some(end) = self
            .client
            .offset(place, LATEST, false)
            .ok()
            .filter(|_| !topic.is_compacted)
        else {
            return Ok(false);
        };
        let offset = self.random.random_range(0..=end);
        self.delete_before(place, offset)
    }

    /// Returns whether the leader has confirmed the deletion.
    pub(super) fn delete_before(&mut self, place: Place, offset: i64) -> Result<bool> {
        let mut model = self.shared.model();
        model.partition(place).deleted_below = offset.max(model.partition(place).deleted_below);
        drop(model);
        let topics = json!([{"name": place.0, "partitions": [{"partition_index": place.1, "offset": offset}]}]);
        let is_confirmed = request(
            &self.client.leader(place)?,
            "DeleteRecords",
            2,
            &json!({"topics": topics, "timeout_ms": 3000}),
        )
        .is_ok();
        if is_confirmed {
            let mut model = self.shared.model();
            let start = &mut model.partition(place).confirmed_start;
            *start = offset.max(*start);
        }
        Ok(is_confirmed)
    }

    /// Deletes a topic, and creates an empty one with the same name.
    pub(super) fn recreate_topic(&mut self) -> Result<Applied> {
        // A client library could create the deleted topic automatically.
        if self.shared.has(Feature::InternalTopics) {
            return Ok(false);
        }
        // Exclude the plain topic, because the committed offsets refer to it.
        let topics: Vec<_> = self
            .shared
            .topics
            .iter()
            .filter(|topic| ![PLAIN, MIRRORED].contains(&topic.name))
            .collect();
        let Ok(topic) = self.pick(&topics) else {
            return Ok(false);
        };
        let _paused = self.shared.pause();
        self.snapshot = None;
        self.command(&format!("topics delete {}", topic.name))?;
        self.create_topic(topic)?;
        for place in topic.places() {
            let mut model = self.shared.model();
            let partition = model.partition(place);
            (partition.writes, partition.skipped, partition.deleted_below) = Default::default();
            partition.confirmed_start = 0;
        }
        self.shared.generation.fetch_add(1, Ordering::Relaxed);
        checks::wait_until_in_sync(self.shared, &mut self.client)?;
        if topic.has_table {
            tables::replace(self.shared, &mut self.client, topic, &mut self.random)?;
        }
        Ok(true)
    }

    /// Promotes the mirror topic, and moves its producer to the cluster.
    pub(super) fn promote(&mut self) -> Result<Applied> {
        if !self.shared.has(Feature::Mirrored) || self.shared.is_promoted.load(Ordering::Relaxed) {
            return Ok(false);
        }
        let _paused = self.shared.pause();
        self.cluster
            .node_command(1, "link promote source")?
            .required()?;
        self.cluster
            .node_command(1, "link delete source")?
            .required()?;
        self.cluster.remove(LINK_SOURCE);
        self.shared.is_promoted.store(true, Ordering::Relaxed);
        self.shared.generation.fetch_add(1, Ordering::Relaxed);
        Ok(true)
    }

    /// A share group must receive records, and only committed ones.
    pub(super) fn share_group(&mut self) -> Result<Applied> {
        const RECORDS: usize = 10;
        self.command("configs set group/workers share.auto.offset.reset=earliest share.isolation.level=read_committed")?;
        let tool = self.cluster.dir.join("kafka-console-share-consumer");
        if !tool.exists() {
            std::os::unix::fs::symlink(binary::dohle()?, &tool)?;
        }
        let line = format!(
            "--bootstrap-server {} --group workers --topic {PLAIN} --max-messages {RECORDS}",
            self.cluster.address(1)
        );
        let output = node::run(&tool, &self.cluster.dir, &line, wait::SOON)?.required()?;
        let ids: Vec<u64> = output
            .lines()
            .filter_map(|line| line.split_once(' ')?.0.parse().ok())
            .collect();
        ensure!(
            ids.len() >= RECORDS,
            Violation::new("share group starved", output)
        );
        for id in ids {
            self.shared.model().check_delivered(PLAIN, id)?;
        }
        Ok(true)
    }

    /// Runs every complete command that `dohle explain` advises. All faults are temporary, so no advice may lose a record.
    pub(super) fn follow_advice(&mut self) -> Result<Applied> {
        let Ok(broker) = self.client.any_broker() else {
            return Ok(false);
        };
        let output = self
            .cluster
            .client_command(&broker, "explain --json", 3 * TIMEOUT)?;
        for finding in checks::findings(&output.text) {
            let next = finding["next"].as_str().unwrap_or_default();
            for line in next
                .split('`')
                .filter_map(|quoted| quoted.strip_prefix("dohle "))
            {
                let has_placeholder = line
                    .split([' ', '='])
                    .any(|word| word.len() > 1 && word.chars().all(char::is_uppercase));
                if line.starts_with("log skip") {
                    self.cluster.node_command(1, &format!("{line} --yes"))?;
                } else if !has_placeholder && !line.contains("retention") {
                    self.cluster.client_command(&broker, line, TIMEOUT)?;
                }
            }
        }
        Ok(output.succeeded)
    }
}
