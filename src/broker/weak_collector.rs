//! Registers a metrics collector without keeping it alive.
//!
//! In a cluster, `Metrics` outlives the node, because it and the peer connections refer to each other. A collector that owns the
//! partitions would keep the log directories locked until the process exits.

use std::sync::{Arc, Weak};

use dohle_base::metrics::{Collect, Samples};

struct WeakCollector<T>(Weak<T>);

pub(crate) fn of<T: Collect + 'static>(collector: &Arc<T>) -> Arc<dyn Collect> {
    Arc::new(WeakCollector(Arc::downgrade(collector)))
}

impl<T: Collect> Collect for WeakCollector<T> {
    fn collect(&self, samples: &mut Samples) {
        if let Some(collector) = self.0.upgrade() {
            collector.collect(samples);
        }
    }
}
