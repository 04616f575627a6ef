//! The first step of a start: repairs `meta.properties` and the ZAB directory, and reports what was damaged.

use crate::ensemble::zab_peer::ZabPeerError;
use dohle_base::disk::storage::Storage;
use dohle_base::metrics::Metrics;
use dohle_base::types::NodeId;
use dohle_log::{LogManager, OpenError, ZAB_DIR};
use dohle_zab_log::inspection::inspect;
use dohle_zab_log::repair::{Source, repair};

/// To be called before `forget_lost_vote` and `claim`. `plain` is the unwatched storage: a file that cannot be read is
/// damage to repair, not a reason to take the log directory offline.
pub fn run<E: From<OpenError> + From<ZabPeerError>>(
    logs: &LogManager,
    plain: &dyn Storage,
    node: NodeId,
    has_peers: bool,
    metrics: &Metrics,
) -> Result<(), E> {
    for path in logs.restore_identities(plain, node)? {
        metrics.metadata_damaged("identity");
        dohle_base::warn!(file = %path.display(), "damaged or missing meta.properties restored from its copy");
    }
    let Some(dir) = logs.own_first_dir(node)?.map(|dir| dir.join(ZAB_DIR)) else {
        return Ok(());
    };
    let inspection = inspect(plain, &dir).map_err(ZabPeerError::from)?;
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
    let resynchronizes = has_peers && (inspection.doubt.is_some() || inspection.is_promise_lost);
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
