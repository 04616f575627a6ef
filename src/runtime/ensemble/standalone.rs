//! `dohle standalone`: opens a stopped node's disk, describes its contents and what may be lost, and after confirmation makes the node the
//! only voter.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::sync::Arc;

use dohle_base::config::BrokerConfig;
use dohle_base::config::broker::absolute;
use dohle_base::disk::storage::{RealStorage, Storage};
use dohle_base::types::{NodeId, TopicId, Zxid};
use dohle_controller::snapshot::{RecordsError, decode_records, encode_records};
use dohle_controller::{MetadataDelta, MetadataImage, Record, restore};
use dohle_log::{LogManager, OpenError, ZAB_DIR};
use dohle_zab::standalone::stand_alone;
use dohle_zab::{Proposal, ProposalKind, Voters, Write};
use dohle_zab_log::inspection::{Inspection, inspect};
use dohle_zab_log::repair::{Source, repair};
use dohle_zab_log::{ZabLog, ZabLogError};

const RECORDS_PER_PROPOSAL: usize = 1000;

#[derive(Debug, thiserror::Error)]
pub enum StandaloneError {
    #[error(transparent)]
    Logs(#[from] OpenError),
    #[error(transparent)]
    Log(#[from] ZabLogError),
    #[error("log.dirs is empty")]
    NoDirectory,
    #[error("the ensemble has reached the maximum epoch number")]
    Epochs,
}

#[doc(hidden)]
pub use self::RecoveredNode as Survivor;

/// The node's metadata directory, locked against other processes.
#[derive(Debug)]
pub struct RecoveredNode {
    node: NodeId,
    directory: TopicId,
    cluster: Option<String>,
    named: Vec<i32>,
    dir: PathBuf,
    inspection: Inspection,
    /// Holds the locks.
    logs: LogManager,
}

impl RecoveredNode {
    pub fn open(config: &BrokerConfig) -> Result<Self, StandaloneError> {
        let node = NodeId(config.node_id);
        let storage: Arc<dyn Storage> = Arc::new(RealStorage);
        let log_dirs = config.log_dirs.iter().map(|dir| absolute(dir));
        let logs = LogManager::open(storage, log_dirs.collect())?;
        logs.restore_identities(&RealStorage, node)?;
        let directories = logs.claim(node, None)?;
        let (first, directory) = (logs.dirs().first(), directories.first());
        let (Some(first), Some(directory)) = (first, directory) else {
            return Err(StandaloneError::NoDirectory);
        };
        let dir = first.path().join(ZAB_DIR);
        Ok(Self {
            node,
            directory: *directory,
            cluster: logs.known_cluster()?,
            named: config.ensemble_voters.iter().map(|v| v.node).collect(),
            inspection: inspect(&RealStorage, &dir)?,
            dir,
            logs,
        })
    }

    /// What is there, and what is given up.
    pub fn describe(&self) -> String {
        let node = self.node;
        let mut text = String::new();
        // Writing to a string cannot fail.
        for finding in &self.inspection.findings {
            let (path, why) = (finding.path.display(), &finding.why);
            let _ = writeln!(text, "{path} is damaged: {why}.");
        }
        if self.inspection.doubt.is_some() {
            text.push_str(
                "Only the intact part of the metadata is kept. Later changes are lost.\n",
            );
        }
        let _ = match self.inspection.recovered.newest_voters() {
            Some(voters) => self.describe_member(&voters, &mut text),
            None => {
                let others = self.named.iter().filter(|other| **other != node.0);
                let others: Vec<String> = others.map(ToString::to_string).collect();
                match others.is_empty() {
                    true => writeln!(
                        text,
                        "Node {node} has an empty disk. It will bootstrap a new cluster."
                    ),
                    false => writeln!(
                        text,
                        "Node {node} has an empty disk. It will bootstrap a new cluster without asking the other voters ({}). If one of \
                         them already belongs to a cluster, there will be two clusters, and you will have to discard the records of one.",
                        others.join(", ")
                    ),
                }
            }
        };
        text
    }

    fn describe_member(&self, voters: &Voters, text: &mut String) -> std::fmt::Result {
        let node = self.node;
        let last = self.inspection.recovered.last_zxid();
        let cluster = match &self.cluster {
            Some(cluster) => format!("cluster {cluster}"),
            None => "a cluster that has no id yet".to_owned(),
        };
        let voters: Vec<String> = voters.nodes().map(|voter| voter.to_string()).collect();
        writeln!(
            text,
            "Node {node} has the metadata of {cluster} up to change {}.{}. The voters are {}; from now on, node {node} will be the only voter.",
            last.epoch(),
            last.counter(),
            voters.join(", ")
        )?;
        text.push_str(
            "\
You may lose:
  * changes to topics, options, users and other metadata that the other voters committed but that are not on this disk
  * records that exist only on the other nodes. A partition whose replica on this node was out of sync has no leader until you run an
    unclean election (kafka-leader-election.sh --election-type unclean)
Do not start the other voters with their current disks: they would continue as a separate cluster without this node. Erase those disks
first. The nodes then rejoin, replicate all data, and become voters once they have caught up.
Until min.insync.replicas replicas are in sync, the newest records cannot be read, groups are blocked, and acks=all writes are rejected.
",
        );
        Ok(())
    }

    /// The next start leads alone.
    pub fn stand_alone(self) -> Result<(), StandaloneError> {
        self.stand_alone_with(Vec::new())
    }

    /// Also appends `more` to the metadata, without validation.
    #[doc(hidden)]
    pub fn stand_alone_with(self, more: Vec<Record>) -> Result<(), StandaloneError> {
        let chance = rand::random();
        let writes = stand_alone(
            &self.inspection.recovered,
            self.node,
            self.directory.0,
            chance,
        );
        let mut writes = writes.ok_or(StandaloneError::Epochs)?;
        let image = self.image().map_err(|error| ZabLogError::Io {
            path: self.dir.clone(),
            source: std::io::Error::other(error),
        })?;
        let mut records = restore::skip_leader_epochs(&image, chance);
        records.extend(more);
        if !image.cluster_id().is_empty() {
            records.push(restore::hold_retention());
        }
        for write in &mut writes {
            if let Write::Append(proposals) = write
                && let Some(last) = proposals.last().map(|last| last.zxid)
            {
                for (chunk, number) in records.chunks(RECORDS_PER_PROPOSAL).zip(1u64..) {
                    let mut payload = Vec::new();
                    encode_records(chunk, &mut payload);
                    proposals.push(Proposal::data(Zxid(last.0 + number), payload));
                }
            }
        }
        repair(
            &RealStorage,
            &self.dir,
            &self.inspection,
            Source::LossAccepted,
        )?;
        let mut opened = ZabLog::open(Arc::clone(self.logs.storage()), &self.dir, rand::random())?;
        opened.log.track_extent(&opened.recovered)?;
        opened.log.persist(&writes)?;
        Ok(opened.log.flush_extent()?)
    }

    /// The metadata once the whole log is committed.
    pub fn image(&self) -> Result<MetadataImage, RecordsError> {
        let recovered = &self.inspection.recovered;
        let body = self.inspection.snapshot.as_deref().unwrap_or_default();
        let mut image = MetadataImage::from_snapshot(body, recovered.snapshot)?;
        let proposals = recovered.proposals.iter();
        for proposal in proposals.filter(|proposal| proposal.kind == ProposalKind::Data) {
            let records = decode_records(&proposal.payload)?;
            image.replay_all(proposal.zxid, &records, &mut MetadataDelta::default())?;
        }
        Ok(image)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::config::load;

    #[test]
    fn a_disk_becomes_the_only_voter_and_says_so() {
        let dir = tempfile::tempdir().unwrap();
        let set = [
            format!("log.dirs={}", dir.path().display()),
            "ensemble.voters=1@a:1,2@b:1".to_owned(),
        ];
        let config = load(None, &set).unwrap();
        let survivor = RecoveredNode::open(&config).unwrap();
        let told = survivor.describe();
        assert!(
            told.contains("without asking the other voters (2)"),
            "{told}"
        );
        assert!(RecoveredNode::open(&config).is_err(), "one at a time");
        survivor.stand_alone().unwrap();
        let survivor = RecoveredNode::open(&config).unwrap();
        let voters = survivor.inspection.recovered.newest_voters().unwrap();
        assert_eq!(voters.nodes().collect::<Vec<_>>(), [NodeId(1)]);
        let told = survivor.describe();
        assert!(told.contains("The voters are 1; from now on"), "{told}");
    }
}
