//! The one way in which a log gets its producer state, and the state that a log passes to its successor.
//!
//! Producers, open and aborted transactions and the last stable offset are a function of the log's batches and of four markers: the log start offset,
//! the high watermark, the expiry marker and the cleaner checkpoint. Opening, truncation, a reset, a repair and a move all end in `set_producers`, which applies the markers.

use super::partition_log::PartitionLog;
use crate::producers::producer_recovery::Replayed;
use dohle_base::types::Offset;

impl PartitionLog {
    /// Installs the state at the log end.
    pub(crate) fn set_producers(&mut self, replayed: Replayed) {
        (self.producers, self.producers_unknown_from) = (replayed.state, replayed.unknown_from);
        self.apply_markers();
    }

    pub(crate) fn apply_markers(&mut self) {
        let cleaned = self.cleaning.cleaned_below();
        self.producers
            .end_unmarked_transactions(cleaned, self.log_start);
        // The state may have been merged from several sources.
        self.producers.set_expiry_marker(self.expiry_marker());
        self.producers
            .decided_below(self.high_watermark.max(self.log_start));
        self.on_changed();
    }

    /// Installs the result of a replay of the local segments.
    pub(crate) fn set_replayed_producers(&mut self, mut replayed: Replayed) {
        if self.is_tiered {
            // Keep the producers that are known from the remote tier, because the snapshot at the first segment may be missing or damaged.
            let remote = self.producers.before(self.first_base_offset());
            replayed.state.add_missing(remote);
        }
        self.set_producers(replayed);
    }

    /// Transactions that ended below the high watermark become stable.
    pub fn on_high_watermark_updated(&mut self, high_watermark: Offset) {
        self.high_watermark = high_watermark;
        self.producers.decided_below(high_watermark);
        self.on_changed();
    }

    /// Takes the state that no file has from the log that this one replaces, after a move or a recovery.
    pub(super) fn succeed(&mut self, old: &Self) {
        // Every field is named, so that a new one does not compile until it is listed here.
        let Self {
            config,
            epochs,
            producers,
            log_start,
            log_end,
            high_watermark,
            cleaning,
            verifications,
            is_tiered,
            // The same in both logs.
            topic_partition: _,
            topic_id: _,
            // These describe the old log's files.
            storage: _,
            closed: _,
            dir: _,
            segments: _,
            recent: _,
            flushed: _,
            durable: _,
            durable_mark: _,
            needs_directory: _,
            epochs_dirty: _,
            epoch_began: _,
            epoch_file: _,
            stored_epochs: _,
            stored_expiry: _,
            synced_expiry: _,
            names_dirty: _,
            metadata_dirty: _,
            retired_bytes: _,
            snapshot_offset: _,
            unsynced: _,
            has_synced_early: _,
            flushes: _,
            manifest: _,
            producers_unknown_from: _,
            synced_start: _,
            closed_at: _,
            // These belong to the log directory, so only a recovery keeps them.
            is_journaled: _,
            journal: _,
            incarnation: _,
            tracking: _,
        } = old;
        self.config = config.clone();
        self.is_tiered = *is_tiered;
        self.verifications = verifications.clone();
        self.cleaning = cleaning.successor(self.log_end);
        self.advance_log_start(*log_start);
        // The leader's epoch may have no records yet.
        if let Some((epoch, start)) = epochs.entries().last()
            && (*start, *log_end) == (self.log_end, self.log_end)
        {
            self.assign_epoch_start(*epoch, *start);
        }
        let marker = producers.expiry_marker().up_to(self.log_end);
        self.producers.raise_expiry_marker(marker);
        self.high_watermark = self.log_end.min(*high_watermark);
        self.apply_markers();
    }
}
