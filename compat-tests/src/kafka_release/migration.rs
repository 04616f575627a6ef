//! Migrates a Kafka 3.9 cluster with one broker from ZooKeeper to KRaft, in the steps of Kafka's manual (KIP-866).

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::process::{Process, log_tail};
use dohle_testkit::wait;
use rustix::process::Signal;

use super::{COMMON, KafkaNode, KafkaRelease, OPTIONS, PATIENCE, java};

const CONTROLLER_ID: i32 = 3000;
const MIGRATING: &str = "zookeeper.metadata.migration.enable=true";
const KRAFT_AUTHORIZER: &str =
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
/// The values of `ZkMigrationStateRecord`.
const DUAL_WRITE: u8 = 1;
const FINALIZED: u8 = 3;

/// The line of a properties file that sets `key`.
fn line_of(path: &Path, key: &str) -> Result<String> {
    let text = fs::read_to_string(path)?;
    let line = text.lines().find(|line| line.starts_with(key));
    Ok(line
        .with_context(|| format!("{key} is not set"))?
        .to_owned())
}

impl KafkaRelease {
    fn broker(&self) -> Result<&KafkaNode> {
        self.nodes.first().context("the cluster has no broker")
    }

    fn controller_dir(&self) -> PathBuf {
        self.dir.join("controller")
    }

    fn quorum_options(&self) -> Result<String> {
        Ok(format!(
            "controller.quorum.voters={CONTROLLER_ID}@127.0.0.1:{}\ncontroller.listener.names=CONTROLLER",
            self.broker()?.controller
        ))
    }

    fn configure_controller(&self, more: &str) -> Result<()> {
        let options = format!(
            "{COMMON}{}\nprocess.roles=controller\nnode.id={CONTROLLER_ID}\nlisteners=CONTROLLER://127.0.0.1:{}\n\
             log.dirs=data\n{KRAFT_AUTHORIZER}\n{more}\n",
            self.quorum_options()?,
            self.broker()?.controller
        );
        fs::create_dir_all(self.controller_dir())?;
        Ok(fs::write(self.controller_dir().join(OPTIONS), options)?)
    }

    fn launch_controller(&mut self) -> Result<()> {
        let mut command = java(&self.jars, &self.controller_dir(), "kafka.Kafka")?;
        self.controller = Some(Process(command.arg(OPTIONS).spawn()?));
        Ok(())
    }

    /// Shuts down the dedicated controller, if there is one, and returns its log directory.
    pub fn stop_controller(&mut self) -> Result<Option<PathBuf>> {
        let Some(mut process) = self.controller.take() else {
            return Ok(None);
        };
        process.stop(Signal::TERM, PATIENCE)?;
        Ok(Some(self.controller_dir().join("data")))
    }

    /// Waits until the broker's copy of the metadata log contains this migration state.
    fn await_state(&self, state: u8) -> Result<()> {
        let segment = "data/__cluster_metadata-0/00000000000000000000.log";
        let segment = self.broker()?.dir.join(segment);
        let record = [1, 21, 0, state, 0];
        let reached = wait::until("the next migration state", PATIENCE, || {
            let log = fs::read(&segment).unwrap_or_default();
            let is_found = log.windows(record.len()).any(|bytes| bytes == record);
            Ok(is_found.then_some(()))
        });
        reached.with_context(|| log_tail(&self.controller_dir().join("log")))
    }

    /// Starts the stopped broker in migration mode, and waits until a new controller has copied the metadata from ZooKeeper.
    pub fn begin_migration(&mut self) -> Result<()> {
        let broker = self.broker()?.dir.clone();
        let zookeeper = line_of(&broker.join(OPTIONS), "zookeeper.connect=")?;
        self.configure_controller(&format!("{MIGRATING}\n{zookeeper}"))?;
        let cluster = line_of(&broker.join("data/meta.properties"), "cluster.id=")?;
        let cluster = cluster.replace("cluster.id=", "--cluster-id=");
        let dir = self.controller_dir();
        let mut format = java(&self.jars, &dir, "kafka.tools.StorageTool")?;
        format.args(["format", &cluster, "-c", OPTIONS]);
        ensure!(format.status()?.success(), log_tail(&dir.join("log")));
        self.launch_controller()?;
        let options = fs::read_to_string(broker.join(OPTIONS))?;
        let options = format!("{options}{}\n{MIGRATING}\n", self.quorum_options()?);
        fs::write(broker.join(OPTIONS), options)?;
        self.launch()?;
        self.await_state(DUAL_WRITE)
    }

    /// Starts the stopped broker in KRaft mode, and restarts the controller without ZooKeeper.
    pub fn finish_migration(&mut self) -> Result<()> {
        let path = self.broker()?.dir.join(OPTIONS);
        let options = fs::read_to_string(&path)?;
        let obsolete = ["zookeeper.", "broker.id=", "authorizer."];
        let lines = options.lines();
        let lines = lines.filter(|line| !obsolete.iter().any(|key| line.starts_with(key)));
        let lines = lines.chain(["process.roles=broker", "node.id=1", KRAFT_AUTHORIZER]);
        fs::write(&path, lines.collect::<Vec<_>>().join("\n"))?;
        self.launch()?;
        self.stop_controller()?;
        self.configure_controller("")?;
        self.launch_controller()?;
        self.await_state(FINALIZED)
    }
}
