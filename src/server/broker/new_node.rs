//! Stops a start that would create a cluster or a node by mistake, because the options or the working directory do not lead to the existing one.
//!
//! A node that has data always passes. Imports, restores and embedded clusters create a cluster on purpose, and are not checked.

use std::path::{Path, PathBuf};

use dohle_base::config::BrokerConfig;
use dohle_base::config::broker::absolute;
use dohle_base::disk::META_PROPERTIES;
use dohle_log::ZAB_DIR;
use dohle_zab_log::newest_voters;

const OFFSETS_FACTOR: &str = "offsets.topic.replication.factor";
/// A single Kafka broker cannot work if one of these is above 1.
const REPLICA_COUNTS: [&str; 3] = [
    OFFSETS_FACTOR,
    "default.replication.factor",
    "min.insync.replicas",
];

#[derive(Debug, thiserror::Error)]
pub enum NewNodeError {
    #[error(
        "ensemble.voters: is not set, but the options describe a member of a cluster ({0}), and this node would create a cluster of its own. \
         Set ensemble.voters=ID@HOST:PORT,… (KAFKA_ENSEMBLE_VOTERS) to the same list on every node. For a single node, list only that node, as in ensemble.voters={1}@localhost:9192"
    )]
    MissingVoters(String, i32),
    #[error(
        "log.dirs: is not set, and the working directory is not that of {}, so this would create a new node in {}. Set log.dirs, or run the \
         command in the directory that has the node's data", .file.display(), .dir.display()
    )]
    OtherDirectory { file: PathBuf, dir: PathBuf },
}

/// Whether a log directory belongs to a cluster. If its files are unusable, the start has a better error.
fn has_cluster(config: &BrokerConfig) -> bool {
    config.log_dirs.iter().any(|dir| {
        let meta = std::fs::read_to_string(dir.join(META_PROPERTIES)).unwrap_or_default();
        meta.contains("cluster.id") || newest_voters(&absolute(dir).join(ZAB_DIR)).is_some()
    })
}

/// Fails if the default log directory is new, and is not beside the configuration `file`.
pub fn check_directory(config: &BrokerConfig, file: &Path) -> Result<(), NewNodeError> {
    let dir = config.log_dirs.first();
    let Some(dir) = dir.filter(|_| config.origin("log.dirs").is_none()) else {
        return Ok(());
    };
    let (file, dir) = (absolute(file), absolute(dir));
    let parent = |path: &Path| path.parent()?.canonicalize().ok();
    match parent(&file) == parent(&dir) || dir.join(META_PROPERTIES).exists() {
        true => Ok(()),
        false => Err(NewNodeError::OtherDirectory { file, dir }),
    }
}

/// Fails if a member of a cluster would bootstrap alone.
pub fn check_voters(config: &BrokerConfig) -> Result<(), NewNodeError> {
    match sign_of_cluster(config) {
        Some(sign) if !has_cluster(config) => {
            Err(NewNodeError::MissingVoters(sign, config.node_id))
        }
        _ => Ok(()),
    }
}

pub(crate) fn names_zookeeper(config: &BrokerConfig) -> bool {
    let mut ignored = config.without_effect().iter();
    ignored.any(|option| option.name == "zookeeper.connect")
}

/// The options that make sense only with other nodes, if no option names those nodes.
fn sign_of_cluster(config: &BrokerConfig) -> Option<String> {
    if config.origin("ensemble.voters").is_some() || !config.ensemble_bootstrap_servers.is_empty() {
        return None;
    }
    let count = |name: &str| {
        let set = config.origin(name).and_then(|_| config.get(name))?;
        set.parse::<i32>().ok()
    };
    let replicas = REPLICA_COUNTS.into_iter().find_map(|name| {
        let count = count(name).filter(|count| *count > 1)?;
        Some(format!("{name}={count}"))
    });
    let peer_options = [
        ("ensemble.secret", config.ensemble_secret.is_some()),
        (
            "ensemble.secret.file",
            config.ensemble_secret_file.is_some(),
        ),
        (
            "ensemble.tls.ca.file",
            config.ensemble_tls_ca_file.is_some(),
        ),
        ("ensemble.listener", config.ensemble_listener.is_some()),
    ];
    let mut peer_options = peer_options.into_iter();
    let peers = peer_options.find_map(|(name, is_set)| is_set.then(|| name.to_owned()));
    let id = config.node_id;
    match config.process_roles.as_slice() {
        [role] if role == "broker" => Some("process.roles=broker".to_owned()),
        // Even a single Kafka node has a controller listener, from which the peer options follow.
        [_, _, ..] => peers.and(replicas),
        _ if names_zookeeper(config) => {
            // Files for a single broker set the factor to 1, or else have the first id or an arbitrary one.
            let is_numbered = (2..=3).contains(&id) && count(OFFSETS_FACTOR).is_none();
            let sign = replicas.or_else(|| is_numbered.then(|| format!("broker.id={id}")));
            peers.or(sign.map(|sign| format!("zookeeper.connect and {sign}")))
        }
        _ => peers.or_else(|| replicas.filter(|_| id > 1)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(options: &str) -> BrokerConfig {
        let set = Vec::from_iter(options.split_whitespace().map(str::to_owned));
        dohle_base::config::load(None, &set).unwrap()
    }

    #[test]
    fn only_a_members_options_without_voters_are_refused() {
        const ZOOKEEPER: &str = "zookeeper.connect=z:2181";
        const KRAFT: &str = "process.roles=broker,controller controller.listener.names=C \
            listeners=PLAINTEXT://:9092,C://:9093";
        for (base, more, is_refused) in [
            ("", "", false),
            ("node.id=2", "", false),
            ("default.replication.factor=3", "", false),
            ("node.id=2", "min.insync.replicas=2", true),
            ("ensemble.secret=s", "", true),
            ("ensemble.secret=s", "ensemble.voters=", true),
            ("ensemble.secret=s", "ensemble.voters=1@localhost:1", false),
            ("ensemble.secret=s", "ensemble.bootstrap.servers=a:1", false),
            ("ensemble.listener=localhost:1", "", true),
            ("process.roles=broker", "", true),
            (ZOOKEEPER, "", false),
            (ZOOKEEPER, "broker.id=1001", false),
            (ZOOKEEPER, "broker.id=2", true),
            (
                ZOOKEEPER,
                "broker.id=2 offsets.topic.replication.factor=1",
                false,
            ),
            (ZOOKEEPER, "offsets.topic.replication.factor=3", true),
            (ZOOKEEPER, "default.replication.factor=2", true),
            (KRAFT, "", false),
            (KRAFT, "offsets.topic.replication.factor=3", true),
        ] {
            let sign = sign_of_cluster(&load(&format!("{base} {more}")));
            assert_eq!(sign.is_some(), is_refused, "{base} {more}: {sign:?}");
        }
    }

    #[test]
    fn a_node_that_has_a_cluster_needs_no_voters() {
        let dir = tempfile::tempdir().unwrap();
        let config = load(&format!(
            "ensemble.secret=s log.dirs={}",
            dir.path().display()
        ));
        let meta = dir.path().join(META_PROPERTIES);
        std::fs::write(&meta, "node.id=1\n").unwrap();
        assert!(check_voters(&config).is_err());
        std::fs::write(&meta, "cluster.id=c\nnode.id=1\n").unwrap();
        assert!(check_voters(&config).is_ok());
    }
}
