//! Produces to and consumes from topics with three replicas during the faults (see `history`), and injects disk faults.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rdkafka::admin::{AdminClient, AdminOptions};
use rdkafka::client::DefaultClientContext;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use serde::Serialize;

use crate::ensemble::Nodes;
use crate::history::judge::Verdict;
use crate::history::{Found, Topic, create_topic};
use crate::requests::set_broker_config;
use crate::wait;

pub const REPLICAS: i32 = 3;
/// The prefix of the topic names.
const PREFIX: &str = "history-";
const PATIENCE: Duration = Duration::from_secs(30);

/// The topics of the workload. Some are compacted or have small segments.
pub fn topics() -> Vec<Topic> {
    let plain = |name: &str, partitions, weight, burst, filler| Topic {
        configs: &[("min.insync.replicas", "2")],
        ..Topic::plain(
            &format!("{PREFIX}{name}"),
            partitions,
            weight,
            burst,
            filler,
        )
    };
    vec![
        plain("busy", 1, 4, 60, 300),
        plain("pieces", 12, 6, 3, 60),
        Topic {
            configs: &[("min.insync.replicas", "2"), ("segment.bytes", "1048576")],
            ..plain("rolled", 3, 4, 30, 6000)
        },
        Topic {
            configs: &[
                ("min.insync.replicas", "2"),
                ("segment.bytes", "1048576"),
                ("cleanup.policy", "compact"),
                ("min.cleanable.dirty.ratio", "0.01"),
                ("file.delete.delay.ms", "200"),
            ],
            compacted: true,
            ..plain("compacted", 2, 4, 30, 5000)
        },
    ]
}

pub fn bootstrap(cluster: &dyn Nodes) -> String {
    let all: Vec<_> = (1..=cluster.nodes())
        .map(|node| cluster.address(node))
        .collect();
    all.join(",")
}

fn config(cluster: &dyn Nodes) -> ClientConfig {
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", bootstrap(cluster))
        .set("log_level", "2");
    config
}

pub fn create(cluster: &dyn Nodes, topics: &[Topic]) -> Result<()> {
    let admin: AdminClient<DefaultClientContext> = config(cluster).create()?;
    let options = AdminOptions::new().operation_timeout(Some(PATIENCE));
    for topic in topics {
        create_topic(
            &admin,
            &topic.name,
            topic.partitions,
            REPLICAS,
            topic.configs,
            &options,
        )?;
    }
    Ok(())
}

/// Waits until every replica of every partition is in sync.
pub fn wait_until_in_sync(cluster: &dyn Nodes, topics: &[Topic]) -> Result<()> {
    let consumer: BaseConsumer = config(cluster).create()?;
    let mut missing = Vec::new();
    let in_sync = wait::until("all replicas are in sync", wait::SOON, || {
        missing.clear();
        for topic in topics {
            let Ok(metadata) = consumer.fetch_metadata(Some(&topic.name), PATIENCE) else {
                return Ok(None);
            };
            let partitions = metadata
                .topics()
                .iter()
                .flat_map(|topic| topic.partitions());
            let partial =
                partitions.filter(|p| p.leader() < 0 || p.isr().len() < p.replicas().len());
            missing.extend(partial.map(|p| {
                format!(
                    "{}-{}: leader {}, in sync {:?}",
                    topic.name,
                    p.id(),
                    p.leader(),
                    p.isr()
                )
            }));
        }
        Ok(missing.is_empty().then_some(()))
    });
    in_sync.with_context(|| format!("{missing:?}\n{}", cluster.state()))
}

/// Deletes a stopped node's replicas of the workload's topics.
pub fn wipe(cluster: &dyn Nodes, node: u16) -> Result<()> {
    for entry in fs::read_dir(cluster.data_dir(node))? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(PREFIX) {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

/// Sets the free space that a node requires in order to accept records.
pub fn set_room(cluster: &dyn Nodes, node: u16, bytes: &str) -> Result<()> {
    const OPTION: &str = "log.dirs.min.free.bytes";
    let response = set_broker_config(&cluster.address(node), node, OPTION, bytes, PATIENCE)?;
    ensure!(response == 0, "{OPTION}: error {response}");
    Ok(())
}

/// Compares the replicas of each partition byte for byte. Compacted topics are skipped, because each node compacts at its own pace.
fn differing(cluster: &dyn Nodes, topics: &[Topic]) -> Result<Vec<String>> {
    cluster.wait_for_segment_files()?;
    let mut found = Vec::new();
    for topic in topics.iter().filter(|topic| !topic.compacted) {
        for partition in 0..topic.partitions {
            let name = format!("{}-{partition}", topic.name);
            let dirs = (1..=cluster.nodes()).map(|node| cluster.data_dir(node).join(&name));
            let replicas: Vec<PathBuf> = dirs.filter(|dir| dir.exists()).collect();
            ensure!(
                replicas.len() == REPLICAS as usize,
                "{name} is on {replicas:?}"
            );
            let first = records(&replicas[0])?;
            for other in &replicas[1..] {
                if records(other)? != first {
                    found.push(format!("{} and {}", replicas[0].display(), other.display()));
                }
            }
        }
    }
    Ok(found)
}

/// The contents of all segments.
fn records(dir: &Path) -> Result<Vec<u8>> {
    let mut segments = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "log") {
            segments.push(path);
        }
    }
    segments.sort_unstable();
    let all = segments.into_iter().map(fs::read);
    Ok(all.collect::<Result<Vec<_>, _>>()?.concat())
}

/// The result of checking the records.
#[derive(Debug, Default, Serialize)]
pub struct Records {
    #[serde(flatten)]
    pub verdict: Verdict,
    /// Records whose delivery report was an error.
    pub unknown: u64,
    pub reread: u64,
    pub offset_commits: u64,
    /// Replicas whose contents differ.
    pub differing: Vec<String>,
    pub complaints: Vec<String>,
}

impl Records {
    pub fn new(cluster: &dyn Nodes, topics: &[Topic], found: Found) -> Result<Self> {
        let mut complaints = found.complaints;
        complaints.truncate(20);
        Ok(Self {
            verdict: found.verdict,
            unknown: found.unknown,
            reread: found.reread,
            offset_commits: found.offset_commits,
            differing: differing(cluster, topics)?,
            complaints,
        })
    }

    pub fn check(&self) -> Result<()> {
        let good = self.verdict.is_good() && self.unknown == 0;
        ensure!(
            good && self.complaints.is_empty() && self.differing.is_empty(),
            "{self:#?}"
        );
        ensure!(self.verdict.acked > 0, "nothing was written");
        Ok(())
    }
}
