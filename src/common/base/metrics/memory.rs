//! The metrics of the memory budget, read at scrape time.

use super::samples::{Collect, Samples};
use super::table;
use crate::memory::{Budget, Purpose};

impl Collect for Budget {
    fn collect(&self, samples: &mut Samples) {
        let snapshot = self.snapshot();
        samples.push(table::MEMORY_BUDGET, &[], snapshot.limit_bytes as f64);
        for usage in snapshot.purposes {
            let labels = [usage.purpose.name()];
            samples.push(table::MEMORY_USED, &labels, usage.used_bytes as f64);
            samples.push(table::MEMORY_WAITERS, &labels, usage.waiters as f64);
            samples.push(table::MEMORY_WAITS, &labels, usage.waits as f64);
            if matches!(
                usage.purpose,
                Purpose::ProducerState | Purpose::Coordinators
            ) {
                samples.push(
                    table::MEMORY_EARLY_EXPIRIES,
                    &labels,
                    usage.early_expiries as f64,
                );
            }
        }
    }
}
