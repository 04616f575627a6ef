//! Runs an Apache Kafka broker for tests that exchange records between Kafka and dohle.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use conformance::apache_kafka;

use crate::{paths, prepare, tools};

pub struct ApacheKafka {
    pub address: String,
    server: Option<apache_kafka::ApacheKafka>,
    dir: PathBuf,
}

impl ApacheKafka {
    pub fn start(options: &[&str]) -> Result<Self> {
        let dir = paths::work_dir().join("run").join(paths::unique("kafka"));
        fs::create_dir_all(&dir)?;
        let jars = tools::jars()?;
        let options = format!(
            "group.initial.rebalance.delay.ms=200\n{}",
            options.join("\n")
        );
        let java = || prepare::jvm(&jars, "512m");
        let server = apache_kafka::ApacheKafka::start(java, &dir, &options)?;
        Ok(Self {
            address: server.address.to_string(),
            server: Some(server),
            dir,
        })
    }

    pub fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Stops Kafka cleanly and returns its data directory.
    pub fn stop(&mut self) -> Result<PathBuf> {
        self.server.as_mut().context("it has ended")?.stop()?;
        Ok(self.data_dir())
    }

    /// Restarts Kafka with the same address and data.
    pub fn restart(&mut self) -> Result<()> {
        let jars = tools::jars()?;
        let server = self.server.as_mut().context("it has ended")?;
        server.restart(|| prepare::jvm(&jars, "512m"), &self.dir)
    }
}

impl Drop for ApacheKafka {
    fn drop(&mut self) {
        self.server = None;
        crate::run_dirs::discard(&self.dir);
    }
}
