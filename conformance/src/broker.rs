//! An in-process dohle broker with its own port and an empty log directory.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dohle::broker::{self, Broker};
use dohle::config::kafka_only::kafka_only;
use dohle::config::{BrokerConfig, Origin};
use dohle::logging::LogLevels;
use dohle::runtime::partition::Partition;
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// A script that finds less than was written says what is missing.
const LONGEST_FLUSH: Duration = Duration::from_secs(10);

pub struct Dohle {
    runtime: Runtime,
    broker: Option<Broker>,
    _dir: TempDir,
}

fn text(error: impl ToString) -> String {
    error.to_string()
}

impl Dohle {
    /// Starts it with options beside those that a test needs.
    pub fn start<'o>(
        options: impl IntoIterator<Item = (&'o str, &'o str)>,
    ) -> Result<Dohle, String> {
        let dir = tempfile::tempdir().map_err(text)?;
        let data = dir.path().join("data");
        let mut config = BrokerConfig::default();
        let own = [
            ("log.dirs", data.to_str().unwrap_or_default()),
            ("listeners", "PLAINTEXT://127.0.0.1:0"),
            ("http.listen", ""),
        ];
        for (name, value) in own {
            config
                .set_static(name, value, Origin::CommandLine)
                .map_err(text)?;
        }
        // What only Kafka needs changes nothing here, as in a file of its own.
        let is_ours = |(name, _): &(&str, &str)| kafka_only(name).is_none();
        for (name, value) in options.into_iter().filter(is_ours) {
            config
                .set_static(name, value, Origin::CommandLine)
                .map_err(text)?;
        }
        let runtime = Runtime::new().map_err(text)?;
        let levels = Arc::new(LogLevels::detached("error").map_err(text)?);
        let broker = runtime
            .block_on(broker::start(config, levels))
            .map_err(text)?;
        Ok(Dohle {
            runtime,
            broker: Some(broker),
            _dir: dir,
        })
    }

    pub fn address(&self) -> Option<SocketAddr> {
        let listener = self.broker.as_ref()?.listeners.first();
        listener.map(|listener| listener.address)
    }

    /// Until all that was appended can be read: by default it is shown once it is on disk. Kafka shows it at once.
    pub fn wait_for_the_disk(&self) {
        let Some(broker) = &self.broker else {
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

impl Drop for Dohle {
    fn drop(&mut self) {
        if let Some(broker) = self.broker.take() {
            self.runtime.block_on(broker.stop());
        }
    }
}
