//! An in-process dohle broker with its own port and an empty log directory.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dohle::Embedded;
use dohle_base::config::kafka_only::kafka_only;
use dohle_runtime::replicas::partition::Partition;

/// After this timeout the script continues, and reports any missing records itself.
const LONGEST_FLUSH: Duration = Duration::from_secs(10);

pub struct Dohle(Embedded);

impl Dohle {
    /// Starts a broker with these options, except those that only Kafka has.
    pub fn start<'o>(
        options: impl IntoIterator<Item = (&'o str, &'o str)>,
    ) -> Result<Dohle, String> {
        let mut builder = Embedded::builder();
        for (name, value) in options {
            if kafka_only(name).is_none() {
                builder = builder.set(name, value);
            }
        }
        builder
            .start()
            .map(Dohle)
            .map_err(|error| error.to_string())
    }

    pub fn address(&self) -> Option<SocketAddr> {
        let listener = self.0.broker(1)?.listeners.first();
        listener.map(|listener| listener.address)
    }

    /// Waits until all appended records are readable. By default, dohle exposes records only after a flush, whereas Kafka does so immediately.
    pub fn wait_for_the_disk(&self) {
        let Some(broker) = self.0.broker(1) else {
            return;
        };
        let is_shown = |partition: Arc<Partition>| {
            let offsets = partition.offsets();
            offsets.high_watermark == offsets.log_end
        };
        let deadline = Instant::now() + LONGEST_FLUSH;
        while !broker.node.partitions.all().into_iter().all(is_shown) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}
