//! A preview of changes that the ensemble has committed but this node cannot apply, because its own disk has not flushed the proposals yet.
//!
//! It is built only while the lease is expired. The preview is never treated as applied; it is used only to redirect clients and to compare
//! disks.

use std::sync::Arc;

use super::driver::Driver;
use dohle_controller::snapshot::decode_records;
use dohle_controller::{MetadataDelta, MetadataImage};
use dohle_zab::ProposalKind;

impl Driver {
    pub(super) fn show_preview(&self) {
        let preview = (!self.held.holds()).then(|| self.preview()).flatten();
        self.held.set_preview(preview, self.lease.heard_until());
    }

    /// Returns `None` if no committed proposal is waiting for the local flush. If a record cannot be replayed, the node stops later, when that record
    /// is applied.
    fn preview(&self) -> Option<Arc<MetadataImage>> {
        let mut preview = self.held.preview_after(&self.committed);
        let from = preview.as_deref().unwrap_or(&self.committed).applied();
        for proposal in self.peer.committed_after(from) {
            let records = match proposal.kind {
                ProposalKind::Data => decode_records(&proposal.payload).ok()?,
                ProposalKind::Reconfig => Vec::new(),
            };
            let image = preview.get_or_insert_with(|| Arc::new(self.committed.clone()));
            let delta = &mut MetadataDelta::default();
            let replayed = Arc::make_mut(image).replay_all(proposal.zxid, &records, delta);
            replayed.ok()?;
        }
        preview
    }
}
