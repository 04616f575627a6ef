//! The losses that a restore or an unclean election may cause: the end of a log, and nothing before it.
//!
//! `roll_back` withdraws the acknowledgments that may be lost. Once the new log is readable, `settle` decides which of them still hold.

use std::time::Instant;

use super::{Contents, Model, Outcome, Partition, Place, Violation};

impl Partition {
    /// Accepts the loss of the records that were acknowledged after `kept_until`, or of all records.
    pub fn roll_back(&mut self, kept_until: Option<Instant>) {
        for (id, write) in &mut self.writes {
            let withdrawn = write.acknowledged.take_if(|(_, at)| Some(*at) > kept_until);
            self.unsettled
                .extend(withdrawn.map(|acknowledged| (*id, acknowledged)));
        }
        self.confirmed_start = 0;
    }

    /// `contents` and `end` describe the log before any client writes to it. Offsets after its last record may hold new transaction markers.
    pub fn settle(&mut self, contents: &Contents, end: i64) {
        let last = contents.records.keys().last().copied();
        for (id, (offset, at)) in std::mem::take(&mut self.unsettled) {
            if offset >= end {
                self.discarded.insert(id);
            } else if let Some(write) = self.writes.get_mut(&id).filter(|_| Some(offset) <= last) {
                write.acknowledged = Some((offset, at));
            }
        }
    }
}

impl Model {
    /// Accepts the loss of everything that was acknowledged after a backup. `is_backed_up` returns whether the backup includes a topic's records.
    pub fn roll_back(&mut self, backup: Instant, is_backed_up: impl Fn(&str) -> bool) {
        for ((topic, _), partition) in &mut self.partitions {
            partition.roll_back(is_backed_up(topic).then_some(backup));
        }
        for outcome in self.transactions.values_mut() {
            if *outcome == Outcome::Committing
                || matches!(*outcome, Outcome::Committed(at) if at > backup)
            {
                *outcome = Outcome::RolledBack;
            }
        }
        self.registers.roll_back(backup);
    }

    /// Fails if the backup of an idle partition has a record that the partition lacks, unless the partition has deleted that record.
    pub fn check_copy(
        &self,
        place: Place,
        original: &Contents,
        copy: &Contents,
    ) -> Result<(), Violation> {
        let partition = &self.partitions[&place];
        for (offset, id) in copy.records.range(original.start..) {
            let may_be_removed = partition.is_compacted && !partition.discarded.contains(id)
                || partition.is_skipped(*offset);
            if !original
                .records
                .get(offset)
                .map_or(may_be_removed, |own| own == id)
            {
                let detail =
                    format!("only the backup has record {id} at offset {offset} of {place:?}");
                return Err(Violation::new("the backup differs from the log", detail));
            }
        }
        Ok(())
    }
}
