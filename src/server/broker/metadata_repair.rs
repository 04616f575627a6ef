//! The first step of startup: repairs `meta.properties` and the ZAB directory, and reports what was damaged. Also the last step of a node whose
//! storage has failed: saves the metadata that is still in memory.

use crate::BrokerError;
use dohle_base::disk::storage::{RealStorage, Storage};
use dohle_base::metrics::Metrics;
use dohle_base::types::NodeId;
use dohle_log::{LogManager, ZAB_DIR};
use dohle_metadata_driver::Cluster;
use dohle_metadata_driver::zab_peer::ZabPeerError;
use dohle_zab::{Snapshot, Voter, Voters};
use dohle_zab_log::inspection::inspect;
use dohle_zab_log::repair::{Source, repair};
use dohle_zab_log::{ZabLogError, rescue};

/// Call this before `forget_lost_vote` and `claim`. `plain` is the storage without I/O error monitoring, because an unreadable file should be
/// repaired here and must not take the log directory offline.
pub(crate) fn run(
    logs: &LogManager,
    plain: &dyn Storage,
    node: NodeId,
    has_peers: bool,
    metrics: &Metrics,
) -> Result<(), BrokerError> {
    for path in logs.restore_identities(plain, node)? {
        metrics.metadata_damaged("identity");
        dohle_base::warn!(file = %path.display(), "damaged or missing meta.properties restored from its copy");
    }
    let Some(dir) = logs.own_first_dir(node)?.map(|dir| dir.join(ZAB_DIR)) else {
        return Ok(());
    };
    let inspection = inspect(plain, &dir).map_err(ZabPeerError::from)?;
    if !has_peers && plain.exists(&dir) {
        let last = inspection.recovered.last_zxid();
        let is_emptied = inspection.files.is_empty() && logs.known_cluster()?.is_some();
        let is_outdated = rescue::newest(&RealStorage, logs.online_paths())
            .map_err(ZabPeerError::from)?
            .is_some_and(|rescued| rescued.zxid > last);
        // Refuse to start. The node would otherwise bootstrap a new cluster without ACLs and users, or treat the partitions of newer topics as
        // strays.
        if is_emptied || is_outdated {
            let reason = "the metadata log is missing, or older than the one that this node last used. If it is on a disk \
                       that is not mounted, mount the disk";
            let (path, reason) = (dir.clone(), reason.to_owned());
            let error = ZabLogError::Damaged {
                path,
                dir,
                why: reason,
            };
            return Err(ZabPeerError::from(error).into());
        }
    }
    let source = if has_peers {
        Source::Peers
    } else {
        Source::None
    };
    let Some(quarantine) = repair(plain, &dir, &inspection, source).map_err(ZabPeerError::from)?
    else {
        return Ok(());
    };
    metrics.metadata_damaged("files");
    let resynchronizes =
        has_peers && (inspection.suspected_loss.is_some() || inspection.is_promise_lost);
    for finding in &inspection.findings {
        let (file, cause, kept_in) = (finding.path.display(), &finding.why, quarantine.display());
        match resynchronizes {
            true => {
                dohle_base::error!(%file, %cause, %kept_in, "metadata file is damaged; resynchronizing from the other nodes")
            }
            false => {
                dohle_base::warn!(%file, %cause, %kept_in, "metadata file is damaged; repaired without loss")
            }
        }
    }
    Ok(())
}

/// Saves the metadata in the first log directory that is still usable, for `dohle standalone`. Blocks on the disk.
pub(crate) fn rescue(cluster: &Cluster, logs: &LogManager) {
    let image = cluster.newest_metadata();
    let Some(dir) = logs.online_paths().next() else {
        return;
    };
    let snapshot = Snapshot {
        zxid: image.applied(),
        voters: Voters::new([(cluster.id, Voter::default())]),
        body: image.to_snapshot().into(),
    };
    match rescue::write(&RealStorage, dir, &snapshot) {
        Ok(()) => {
            let file = dir.join(rescue::FILE);
            dohle_base::warn!(file = %file.display(), "saved the metadata from memory, in case dohle standalone needs it");
        }
        Err(error) => dohle_base::error!(%error, "cannot save the metadata from memory"),
    }
}
