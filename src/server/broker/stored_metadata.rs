//! Reads a node's metadata from its disk, for `dohle check`.

use dohle_base::config::BrokerConfig;
use dohle_base::disk::storage::RealStorage;
use dohle_controller::MetadataImage;
use dohle_controller::salvage::Draft;
use dohle_controller::snapshot::decode_records;
use dohle_log::ZAB_DIR;
use dohle_zab::ProposalKind;
use dohle_zab_log::inspection::inspect;

/// The intact part of the metadata in `log.dirs`. It takes no lock, because the node may be running.
pub fn stored_metadata(config: &BrokerConfig) -> Option<MetadataImage> {
    let inspection = inspect(&RealStorage, &config.log_dirs.first()?.join(ZAB_DIR)).ok()?;
    let (recovered, body) = (&inspection.recovered, inspection.snapshot.as_deref());
    let image = MetadataImage::from_snapshot(body.unwrap_or_default(), recovered.snapshot).ok()?;
    let mut draft = Draft::new(image);
    for proposal in &recovered.proposals {
        if proposal.zxid > recovered.snapshot && proposal.kind == ProposalKind::Data {
            draft.replay(proposal.zxid, &decode_records(&proposal.payload).ok()?);
        }
    }
    Some(draft.image)
}
