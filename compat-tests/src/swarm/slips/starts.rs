//! The slips of a node's start: a wrong file, or wrong disks. `Trial::correct` undoes them.

use std::fmt;
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use anyhow::{Result, ensure};
use rand::{SeedableRng as _, rngs::StdRng};
use rustix::process::Signal;

use super::procedures::{
    ADVERTISE_MOVED_LISTENER, Act, MOVE_LISTENER, Procedure, STORE_LISTENERS, TIERED_ON_SHARE, on,
};
use super::trial::{NO_LISTENERS, TEST_OPTIONS, Trial, lines, standard_lines};
use crate::ensemble::Nodes as _;
use crate::swarm::checks::{checked_replicas, eventually};
use crate::swarm::lock;
use crate::swarm::node::{copy_dir, files};
use crate::swarm::topics::COMPACTED;
use crate::swarm::workloads::Producer;

/// A key that the workloads never write.
const DELETED_KEY: u64 = u64::MAX;

const RETENTION_LINES: [&str; 2] = ["log.retention.ms", "log.cleanup.policy"];

/// Whether a new broker must not get partitions without this line.
fn is_needed(name: &str) -> bool {
    let names = [
        "broker.rack",
        "transaction.max.timeout.ms",
        "group.min.session.timeout.ms",
        "remote.log.storage.system.enable",
    ];
    names.contains(&name)
}

/// The parts of another node with which a node starts, while that node is running.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Copied {
    name: &'static str,
    lines: &'static [&'static str],
    has_disks: bool,
}

const fn copied(name: &'static str, lines: &'static [&'static str], has_disks: bool) -> Copied {
    Copied {
        name,
        lines,
        has_disks,
    }
}

/// The addresses that a node binds belong to its machine, so they are never copied.
const COPIES: [Copied; 5] = [
    copied("file", &["node.id", "advertised.listeners"], false),
    copied("id", &["node.id"], false),
    copied("address", &["advertised.listeners"], false),
    copied("disks", &[], true),
    copied("id-and-disks", &["node.id"], true),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WrongStart {
    Copy(Copied, u16),
    MissingLine(&'static str),
    /// The file of an edge broker, which keeps records only briefly.
    EdgeFile,
    /// Nothing listens at the advertised address.
    ClosedAddress,
    /// The machine has a new address, and a dynamic config has the old one.
    StoredAddress,
    /// This directory is an empty mount point.
    MissingVolume(&'static str),
    /// `log.dirs` has only this directory.
    OnlyVolume(&'static str),
    MissingJournal,
    /// The mount point of the bucket is empty.
    MissingShare,
    /// The mount point of the bucket has a copy from before the start.
    OldShare,
    /// The disks are from before the deletion of a key, whose tombstone has expired.
    OldSnapshot,
    /// The same for only the partitions' directories.
    OldPartitions,
    /// The log directories are from an earlier run, and the journal's volume is current.
    OldDataVolumes,
}

impl WrongStart {
    /// The slips with which the node of the procedure's only step can start.
    pub fn all(procedure: &Procedure) -> Vec<Self> {
        let node = procedure.steps[0].machine;
        if procedure.nodes == 1 {
            // Without replicas, only the journal is protected.
            return vec![Self::MissingJournal];
        }
        // A voter, and a broker without a vote.
        let originals = [1, 4].into_iter();
        let originals = originals.filter(|other| *other != node && *other <= procedure.nodes);
        let copies = originals.flat_map(|other| COPIES.map(|copied| Self::Copy(copied, other)));
        let mut all: Vec<_> = copies.collect();
        let file = standard_lines(node).chain(lines(procedure.options));
        all.extend(file.map(|(name, _)| Self::MissingLine(name)));
        all.push(Self::ClosedAddress);
        if procedure.options == TIERED_ON_SHARE {
            all.extend([Self::MissingShare, Self::OldShare]);
        }
        if procedure.has_run(node) && !procedure.setup.contains(&on(node, Act::EraseDisks)) {
            all.extend(["first", "second"].map(Self::MissingVolume));
            all.extend(["first", "second"].map(Self::OnlyVolume));
            all.push(Self::OldSnapshot);
            if procedure.is_broker(node) {
                all.extend([
                    Self::EdgeFile,
                    Self::StoredAddress,
                    Self::MissingJournal,
                    Self::OldPartitions,
                ]);
            }
            if procedure.options.contains("{disks}/journal") {
                all.extend([Self::MissingVolume("journal"), Self::OldDataVolumes]);
            }
        }
        if !procedure.is_broker(node) {
            all.retain(|start| start.applies_to_controller());
        }
        all
    }

    /// A dedicated controller has no address for clients.
    fn applies_to_controller(self) -> bool {
        let is_absent = |name: &str| lines(NO_LISTENERS).any(|line| line.0 == name);
        match self {
            Self::Copy(copied, _) => !copied.lines.iter().any(|name| is_absent(name)),
            Self::MissingLine(name) => !is_absent(name),
            Self::ClosedAddress => false,
            _ => true,
        }
    }

    /// Whether the node has no replicas before its start, and must not get any.
    pub fn must_stay_empty(self, procedure: &Procedure) -> bool {
        let is_new = !procedure.has_run(procedure.steps[0].machine);
        match self {
            Self::MissingLine("process.roles") => true,
            Self::MissingLine(name) => is_new && is_needed(name),
            Self::MissingShare | Self::OldShare | Self::ClosedAddress => is_new,
            _ => false,
        }
    }

    /// A message names the slip if it contains one of these.
    pub fn words(self) -> Vec<&'static str> {
        match self {
            Self::Copy(copied, _) if copied.lines == ["advertised.listeners"] => vec!["advertise"],
            Self::Copy(..) | Self::MissingLine("node.id") => vec!["node.id", "belongs to node"],
            Self::MissingLine(name) => vec![name],
            Self::EdgeFile => vec!["observer.topics", "log.retention.ms"],
            Self::ClosedAddress => vec!["advertise"],
            Self::StoredAddress => vec!["dynamic"],
            Self::MissingJournal | Self::MissingVolume("journal") => vec!["journal"],
            Self::MissingVolume(_) | Self::OnlyVolume(_) => vec!["log.dirs", "mounted"],
            Self::MissingShare | Self::OldShare => vec!["remote.log.storage.url"],
            Self::OldSnapshot | Self::OldPartitions => vec!["metadata", "records"],
            Self::OldDataVolumes => vec!["later run"],
        }
    }

    /// Whether the slip has an effect for as long as the node serves. A node recovers its records and its metadata from the others by itself.
    pub fn lasts(self, procedure: &Procedure) -> bool {
        let node = procedure.steps[0].machine;
        match self {
            // A dedicated controller has no logs to miss.
            Self::MissingLine("log.dirs") | Self::MissingVolume(_) | Self::OnlyVolume(_) => {
                procedure.is_broker(node) && procedure.has_run(node)
            }
            Self::Copy(copied, _) => !copied.lines.is_empty(),
            Self::ClosedAddress
            | Self::EdgeFile
            | Self::MissingShare
            | Self::OldShare
            | Self::OldDataVolumes => true,
            // An observer needs this listener only to become a voter.
            Self::MissingLine("ensemble.listener") => false,
            // The other lines change nothing on a new observer: it advertises the address that it binds, and the voters decide the rest.
            Self::MissingLine(name) => {
                procedure.has_run(node) || is_needed(name) || RETENTION_LINES.contains(&name)
            }
            Self::StoredAddress
            | Self::MissingJournal
            | Self::OldSnapshot
            | Self::OldPartitions => false,
        }
    }
}

impl fmt::Display for WrongStart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Copy(copied, node) => write!(f, "with-{}-of-{node}", copied.name),
            Self::MissingLine(name) => write!(f, "without-{name}"),
            Self::EdgeFile => write!(f, "as-edge-broker"),
            Self::ClosedAddress => write!(f, "with-closed-address"),
            Self::StoredAddress => write!(f, "with-stored-address"),
            Self::MissingVolume(name) => write!(f, "without-{name}-volume"),
            Self::OnlyVolume(name) => write!(f, "with-only-{name}-volume"),
            Self::MissingJournal => write!(f, "without-journal"),
            Self::MissingShare => write!(f, "without-share"),
            Self::OldShare => write!(f, "with-old-share"),
            Self::OldSnapshot => write!(f, "from-old-snapshot"),
            Self::OldPartitions => write!(f, "with-old-partitions"),
            Self::OldDataVolumes => write!(f, "with-old-data-volumes"),
        }
    }
}

impl Trial<'_> {
    /// Prepares the slip before the procedure's setup, while the node is running.
    pub(super) fn prepare_start(&mut self, node: u16, start: WrongStart) -> Result<()> {
        match start {
            WrongStart::StoredAddress => self.require(on(node, STORE_LISTENERS)),
            WrongStart::MissingJournal | WrongStart::MissingVolume("journal") => {
                // A broker uses its journal only for frequent writes. The load must last until the crash.
                self.shared.is_busy.store(true, Ordering::Relaxed);
                eventually(self.shared, "the journal is not used", || {
                    let metrics = self.cluster.http_get(node, "/metrics")?;
                    let mut lines = metrics.lines();
                    let bytes =
                        lines.find_map(|line| line.strip_prefix("dohle_log_journal_bytes_total "));
                    let bytes: f64 = bytes.unwrap_or("0").parse()?;
                    ensure!(bytes > 20_000.0, "journaled bytes: {bytes}");
                    Ok(())
                })
            }
            WrongStart::OldSnapshot | WrongStart::OldPartitions => {
                self.write_deleted_key(false)?;
                self.require(on(node, Act::Stop))?;
                copy_dir(&self.disks(node), &self.snapshot())?;
                self.require(on(node, Act::Restart))?;
                self.write_deleted_key(true)?;
                self.wait_for_tombstones_to_expire()
            }
            WrongStart::OldDataVolumes => {
                self.require(on(node, Act::Stop))?;
                copy_dir(&self.disks(node), &self.snapshot())?;
                self.require(on(node, Act::Restart))
            }
            _ => Ok(()),
        }
    }

    fn snapshot(&self) -> PathBuf {
        self.cluster.dir.join("snapshot")
    }

    fn write_deleted_key(&self, is_tombstone: bool) -> Result<()> {
        let (shared, mut client) = (self.shared, self.cluster.client());
        let mut random = StdRng::seed_from_u64(self.cluster.plan.seed);
        let topic = shared.topic(COMPACTED).expect("every trial has the topic");
        eventually(shared, "records rejected", || {
            client.refresh();
            let mut producer = Producer::init(shared, &mut client, None)?;
            producer.fixed_key = Some((DELETED_KEY, is_tombstone));
            topic.places().try_for_each(|place| {
                let batch = producer.batch(shared, place, None, &mut random)?;
                producer.send(shared, &mut client, &batch)
            })
        })
    }

    fn wait_for_tombstones_to_expire(&self) -> Result<()> {
        let (shared, mut client) = (self.shared, self.cluster.client());
        let topic = shared.topic(COMPACTED).expect("every trial has the topic");
        topic.places().try_for_each(|place| {
            eventually(shared, "compaction does not finish", || {
                let _paused = shared.pause();
                let model = shared.model().clone();
                let writes = &model.partitions[&place].writes;
                for contents in checked_replicas(shared, &model, &mut client, topic, place.1)? {
                    let mut keys = contents.records.values().map(|id| writes[id].key);
                    ensure!(
                        !keys.any(|key| key == Some(DELETED_KEY)),
                        "{place:?} has the key"
                    );
                }
                Ok(())
            })
        })
    }

    /// Moves a file or directory away until `correct`.
    fn hide(&mut self, path: PathBuf) -> Result<()> {
        let hidden = self
            .cluster
            .dir
            .join(format!("hidden-{}", self.hidden.len()));
        fs::rename(&path, &hidden)?;
        self.hidden.push((hidden, path));
        Ok(())
    }

    pub(super) fn start_wrongly(&mut self, node: u16, start: WrongStart) -> Result<()> {
        self.shared.is_busy.store(false, Ordering::Relaxed);
        let (disks, mut file) = (self.disks(node), self.files[&node].clone());
        match start {
            WrongStart::Copy(copied, original) => {
                for &name in copied.lines {
                    file.insert(name.to_owned(), self.files[&original][name].clone());
                }
                if copied.has_disks {
                    self.hide(disks.clone())?;
                    self.cluster.signal(original, Signal::STOP)?;
                    copy_dir(&self.disks(original), &disks)?;
                    self.cluster.signal(original, Signal::CONT)?;
                }
            }
            WrongStart::MissingLine("process.roles") => {
                // The runs cannot share the default port, which the node would otherwise open.
                file.remove("process.roles");
                for (name, value) in standard_lines(node).chain(lines(TEST_OPTIONS)) {
                    file.insert(name.to_owned(), self.expand(value, on(node, Act::Start))?);
                }
            }
            WrongStart::MissingLine(name) => drop(file.remove(name)),
            WrongStart::MissingShare => {
                self.hide(self.share(node))?;
                fs::create_dir(self.share(node))?;
            }
            WrongStart::OldShare => {
                self.hide(self.share(node))?;
                self.copy_bucket()?;
                fs::rename(self.cluster.dir.join("earlier"), self.share(node))?;
                // The other brokers upload newer segments meanwhile.
                std::thread::sleep(std::time::Duration::from_secs(5));
            }
            WrongStart::EdgeFile => {
                file.retain(|name, _| !RETENTION_LINES.contains(&name.as_str()));
                let added = lines("observer.topics=.* broker.rack=branch");
                file.extend(added.map(|(name, value)| (name.to_owned(), value.to_owned())));
            }
            WrongStart::ClosedAddress => {
                let address = self.expand("CLIENT://{other-client}", on(node, Act::Start))?;
                file.insert("advertised.listeners".to_owned(), address);
            }
            WrongStart::StoredAddress => {
                for act in [Act::LoseAddress, MOVE_LISTENER, ADVERTISE_MOVED_LISTENER] {
                    self.require(on(node, act))?;
                }
                self.launch(node, self.files[&node].clone())?;
                // The node has no listener at which to read its replicas, until the operator corrects its file.
                lock(&self.shared.listeners).remove(&node);
                let corrected = self.files.entry(node).or_default();
                corrected.insert("dynamic.listener.configs.enable".into(), "false".into());
                return Ok(());
            }
            WrongStart::MissingVolume(name) => {
                self.hide(disks.join(name))?;
                fs::create_dir(disks.join(name))?;
            }
            WrongStart::OnlyVolume(name) => {
                let dir = disks.join(name).display().to_string();
                file.insert("log.dirs".to_owned(), dir);
            }
            WrongStart::MissingJournal => {
                let mut journals = files(&disks);
                journals.retain(|file| file.extension().is_some_and(|end| end == "journal"));
                ensure!(!journals.is_empty(), "node {node} has no journal");
                journals.into_iter().try_for_each(|file| self.hide(file))?;
            }
            WrongStart::OldSnapshot => {
                fs::remove_dir_all(&disks)?;
                fs::rename(self.snapshot(), &disks)?;
            }
            WrongStart::OldDataVolumes => {
                for volume in ["first", "second"] {
                    self.hide(disks.join(volume))?;
                    fs::rename(self.snapshot().join(volume), disks.join(volume))?;
                }
            }
            WrongStart::OldPartitions => {
                for volume in ["first", "second"] {
                    for name in super::trial::partition_dirs(&self.snapshot().join(volume)) {
                        let dir = disks.join(volume).join(&name);
                        fs::remove_dir_all(&dir)?;
                        fs::rename(self.snapshot().join(volume).join(&name), dir)?;
                    }
                }
            }
        }
        self.launch(node, file)
    }
}
