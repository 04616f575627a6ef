//! Checks who owns a log directory. `meta.properties` names the cluster and node; other files show that the directory belongs to
//! Apache Kafka or was never meant to be a log directory.
//!
//! Startup inspects every directory (`inspect`) and evaluates them together (`validate`) before it writes to any (`mark`), so that one unmounted
//! or wiped disk cannot make the healthy ones look wrong.

use std::path::{Path, PathBuf};

use super::checkpoint;
use super::log_manager::{OpenError, ZAB_DIR};
use super::replica_store::is_system_entry;
use super::replica_store::missing_files::ACCEPT_LOSS;
use dohle_base::disk::log_dir::{IMPORTING, META_PROPERTIES};
use dohle_base::disk::storage::{Storage, write_atomically};
use dohle_base::types::{NodeId, TopicId, random_uuid};

/// Entries that only Kafka creates: its metadata log, and the file that `kafka-storage.sh format` writes for the first start.
const KAFKAS_OWN: [&str; 2] = ["__cluster_metadata-0", "bootstrap.checkpoint"];

/// Exceptions that let startup accept a directory that it would otherwise reject.
#[derive(Debug, Clone, Copy, Default)]
pub struct Admitted {
    /// `log.dirs.allow.other.files`: a new directory may contain unrelated files.
    pub other_files: bool,
    /// The first directory may have lost its metadata, because other nodes can supply it.
    pub lost_metadata: bool,
}

/// The node that is starting.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StartingNode<'a> {
    pub(crate) node: NodeId,
    /// `None` until the node has joined a cluster.
    pub(crate) cluster: Option<&'a str>,
    pub(crate) admitted: Admitted,
}

/// The state of a directory before anything is written to it.
#[derive(Debug, Clone, Default)]
pub(crate) struct InspectedDir {
    pub(crate) path: PathBuf,
    /// The contents of `meta.properties`. A new directory has none.
    meta: Option<String>,
    kafka_file: Option<&'static str>,
    /// The directory contains the cluster's metadata.
    has_metadata: bool,
    /// In a new directory, the first entry that does not belong to the file system.
    holds: Option<String>,
    /// The directory is new, and contains the remains of an interrupted import.
    is_half_imported: bool,
}

impl InspectedDir {
    fn value(&self, key: &str) -> Option<String> {
        let lines = self.meta.as_deref()?.lines();
        lines
            .filter_map(|line| line.split_once('='))
            .find(|(name, _)| name.trim() == key)
            .map(|(_, value)| value.trim().replace('\\', ""))
    }

    /// Whether the directory belongs to Kafka or contains unrelated files.
    pub(crate) fn is_foreign(&self) -> bool {
        self.kafka_file.is_some() || self.holds.is_some()
    }

    fn id(&self) -> Option<TopicId> {
        let id = self.value("directory.id")?.parse().ok();
        id.filter(|id: &TopicId| !id.is_zero())
    }
}

pub(crate) fn inspect(storage: &dyn Storage, dir: &Path) -> Result<InspectedDir, OpenError> {
    let path = dir.join(META_PROPERTIES);
    let meta = checkpoint::read_text(storage, &path).map_err(OpenError::at(&path))?;
    let mut kafkas = KAFKAS_OWN.into_iter();
    let mut seen = InspectedDir {
        path: dir.to_owned(),
        kafka_file: kafkas.find(|name| storage.exists(&dir.join(name))),
        has_metadata: storage.exists(&dir.join(ZAB_DIR)),
        meta,
        holds: None,
        is_half_imported: false,
    };
    if seen.value("broker.id").is_some() {
        // Written by a Kafka broker in ZooKeeper mode.
        seen.kafka_file = Some(META_PROPERTIES);
    }
    if seen.meta.is_none() {
        let entries = storage.list(dir).map_err(OpenError::at(dir))?;
        seen.is_half_imported = entries.iter().any(|entry| entry.name == IMPORTING);
        // An interrupted startup can leave a partial `meta.properties`.
        let is_own = |name: &str| {
            is_system_entry(name) || name.starts_with(META_PROPERTIES) || name == ACCEPT_LOSS
        };
        let mut others = entries.into_iter().filter(|entry| !is_own(&entry.name));
        seen.holds = others.next().map(|entry| entry.name);
    }
    Ok(seen)
}

/// Checks that the directories, in the order of `log.dirs`, can all belong to this node. Runs before anything is written, so a failure leaves
/// them untouched.
pub(crate) fn validate(dirs: &[InspectedDir], claimant: StartingNode<'_>) -> Result<(), OpenError> {
    for (at, dir) in dirs.iter().enumerate() {
        if let Some(found) = dir.kafka_file {
            let dir = dir.path.clone();
            return Err(OpenError::Kafkas { dir, found });
        }
        for (what, key, wanted) in [
            ("cluster", "cluster.id", claimant.cluster.map(str::to_owned)),
            ("node", "node.id", Some(claimant.node.to_string())),
        ] {
            match dir.value(key).zip(wanted) {
                Some((found, wanted)) if found != wanted => {
                    return Err(OpenError::Foreign {
                        dir: dir.path.clone(),
                        what,
                        found,
                        wanted,
                    });
                }
                _ => {}
            }
        }
        let mut before = dirs.iter().take(at);
        if let Some(id) = dir.id()
            && let Some(first) = before.find(|other| other.id() == Some(id))
        {
            return Err(OpenError::SameId {
                first: first.path.clone(),
                second: dir.path.clone(),
                id,
            });
        }
    }
    if claimant.cluster.is_none() {
        validate_metadata(dirs, claimant.admitted)?;
    }
    match dirs.iter().find(|dir| dir.holds.is_some()) {
        Some(dir) if dir.is_half_imported && !claimant.admitted.other_files => {
            let dir = dir.path.clone();
            Err(OpenError::Importing { dir })
        }
        Some(dir) if !claimant.admitted.other_files => Err(OpenError::Filled {
            dir: dir.path.clone(),
            found: dir.holds.clone().unwrap_or_default(),
        }),
        _ => Ok(()),
    }
}

/// The error with which startup would reject a directory that has Kafka's data or unrelated files. Writes nothing.
pub fn foreign_content(storage: &dyn Storage, dir: &Path, admitted: Admitted) -> Option<OpenError> {
    // Startup restores a missing `meta.properties` from its copy.
    let has_copy = storage.exists(&dir.join(super::meta_copy::COPY));
    let seen = inspect(storage, dir).ok()?;
    if !seen.is_foreign() || (has_copy && seen.meta.is_none()) {
        return None;
    }
    let claimant = StartingNode {
        node: NodeId::NONE,
        cluster: None,
        admitted,
    };
    validate(&[seen], claimant).err()
}

/// The metadata is stored in the first directory. Starting without it would bootstrap a new cluster next to the existing logs.
fn validate_metadata(dirs: &[InspectedDir], admitted: Admitted) -> Result<(), OpenError> {
    let Some((first, others)) = dirs.split_first().filter(|(first, _)| !first.has_metadata) else {
        return Ok(());
    };
    if let Some(other) = others.iter().find(|other| other.has_metadata) {
        return Err(OpenError::NotFirst {
            first: first.path.clone(),
            metadata: other.path.clone(),
        });
    }
    if let Some(cluster) = first.value("cluster.id") {
        let dir = first.path.clone();
        return Err(OpenError::NoMetadata { dir, cluster });
    }
    let with_logs = others.iter().find_map(|other| {
        let cluster = other.value("cluster.id")?;
        Some((other.path.clone(), cluster))
    });
    match with_logs {
        Some((logs, cluster)) if !admitted.lost_metadata => Err(OpenError::Emptied {
            first: first.path.clone(),
            logs,
            cluster,
        }),
        _ => Ok(()),
    }
}

/// Marks a directory as belonging to this node, and to its cluster if it has one. Returns the directory id.
pub(crate) fn mark(
    storage: &dyn Storage,
    dir: &InspectedDir,
    claimant: StartingNode<'_>,
) -> Result<TopicId, OpenError> {
    let (node, cluster) = (claimant.node, claimant.cluster);
    let new_cluster = cluster.filter(|_| dir.value("cluster.id").is_none());
    let text = match (&dir.meta, dir.id()) {
        (Some(_), Some(id)) if new_cluster.is_none() => return Ok(id),
        (None, _) => "#\n".to_owned(),
        // The file predates directory ids (KIP-858), or the node had not joined a cluster yet.
        (Some(text), _) => {
            let kept = text
                .lines()
                .filter(|line| !line.starts_with("directory.id"));
            kept.map(|line| format!("{line}\n")).collect()
        }
    };
    let id = dir.id().unwrap_or_else(|| TopicId(random_uuid()));
    let cluster = new_cluster.map_or(String::new(), |id| format!("cluster.id={id}\n"));
    let node = match dir.meta {
        Some(_) => String::new(),
        None => format!("node.id={node}\nversion=1\n"),
    };
    let text = format!("{text}{cluster}directory.id={id}\n{node}");
    let path = dir.path.join(META_PROPERTIES);
    write_atomically(storage, &path, text.as_bytes()).map_err(OpenError::at(&path))?;
    Ok(id)
}

#[cfg(test)]
mod tests;
