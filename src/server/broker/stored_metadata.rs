//! The part of `dohle check` that detects whether the configured object store differs from the one that the node has used.

use dohle_base::config::BrokerConfig;
use dohle_base::disk::storage::RealStorage;
use dohle_controller::MetadataImage;
use dohle_controller::salvage::Draft;
use dohle_controller::snapshot::decode_records;
use dohle_log::ZAB_DIR;
use dohle_tiered::ownership::offline;
use dohle_zab::ProposalKind;
use dohle_zab_log::inspection::inspect;

/// The intact part of the metadata in `log.dirs`. It takes no lock, because the node may be running.
pub(crate) fn stored_metadata(config: &BrokerConfig) -> Option<MetadataImage> {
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

/// Fails if the store lacks the objects that the node's metadata names. Writes nothing, and passes if the metadata cannot be read.
pub async fn check_bucket_location(config: &BrokerConfig) -> Result<(), String> {
    match stored_metadata(config) {
        Some(image) => offline::check_location(config, &image).await,
        None => Ok(()),
    }
}
