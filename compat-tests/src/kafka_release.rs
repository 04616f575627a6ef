//! An Apache Kafka cluster of a given release, used as the source in migration tests. Releases before 3.0 run with ZooKeeper, and later
//! ones with KRaft, unless a test migrates them from ZooKeeper (`migration.rs`).

mod migration;

use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::kafka::responds;
use dohle_testkit::ports::free_port;
use dohle_testkit::process::{Process, log_tail, log_to};
use dohle_testkit::wait;
use rustix::process::Signal;

use crate::{paths, prepare};

/// Long enough for a JVM on a busy machine.
const PATIENCE: Duration = Duration::from_secs(300);
const OPTIONS: &str = "kafka.properties";

/// Clients are super users, but ACLs are still stored.
const COMMON: &str = "super.users=User:ANONYMOUS\ninter.broker.listener.name=PLAINTEXT\n\
    listener.security.protocol.map=PLAINTEXT:PLAINTEXT,LINK:PLAINTEXT,CONTROLLER:PLAINTEXT\n\
    group.initial.rebalance.delay.ms=0\nlog.cleaner.backoff.ms=300\nlog.cleaner.dedupe.buffer.size=4000000\n\
    offsets.topic.num.partitions=3\ntransaction.state.log.num.partitions=3\ntransaction.state.log.min.isr=1\n\
    share.coordinator.state.topic.num.partitions=1\nshare.coordinator.state.topic.min.isr=1\n\
    share.coordinator.state.topic.replication.factor=1\n\
    zookeeper.connection.timeout.ms=120000\nauto.create.topics.enable=false\n";

pub struct KafkaRelease {
    pub nodes: Vec<KafkaNode>,
    jars: PathBuf,
    dir: PathBuf,
    zookeeper: Option<Process>,
    /// The dedicated KRaft controller of a cluster that was migrated from ZooKeeper.
    controller: Option<Process>,
}

pub struct KafkaNode {
    pub address: String,
    /// The bound port and the advertised port of a second listener. A proxy between the two can interrupt a cluster link.
    pub link_ports: (u16, u16),
    controller: u16,
    dir: PathBuf,
    process: Option<Process>,
}

impl KafkaRelease {
    pub fn start(version: &str, count: usize) -> Result<Self> {
        Self::start_in_mode(version, count, version.starts_with("2."))
    }

    pub fn start_in_mode(version: &str, count: usize, uses_zookeeper: bool) -> Result<Self> {
        Self::start_with(version, count, uses_zookeeper, "")
    }

    /// `more` has additional lines for each node's `server.properties`.
    pub fn start_with(
        version: &str,
        count: usize,
        uses_zookeeper: bool,
        more: &str,
    ) -> Result<Self> {
        let mut kafka = Self {
            nodes: Vec::new(),
            jars: prepare::java(&format!("kafka-{version}"), "kafka-broker", version)?,
            dir: paths::work_dir().join("run").join(paths::unique("kafka")),
            zookeeper: None,
            controller: None,
        };
        for id in 1..=count {
            let dir = kafka.dir.join(format!("node-{id}"));
            fs::create_dir_all(&dir)?;
            kafka.nodes.push(KafkaNode {
                address: format!("127.0.0.1:{}", free_port()?),
                link_ports: (free_port()?, free_port()?),
                controller: free_port()?,
                dir,
                process: None,
            });
        }
        let zookeeper = uses_zookeeper.then(|| kafka.start_zookeeper());
        let zookeeper = zookeeper.transpose()?;
        for (id, node) in (1..).zip(&kafka.nodes) {
            fs::write(
                node.dir.join(OPTIONS),
                kafka.options(id, node, zookeeper) + more,
            )?;
            if zookeeper.is_none() {
                let mut format = java(&kafka.jars, &node.dir, "kafka.tools.StorageTool")?;
                format.args(["format", "-t", "4L6g3nShT-eMCtK--X86sw", "-c", OPTIONS]);
                ensure!(format.status()?.success(), log_tail(&node.dir.join("log")));
            }
        }
        kafka.launch()?;
        Ok(kafka)
    }

    fn start_zookeeper(&mut self) -> Result<u16> {
        let port = free_port()?;
        let options = format!(
            "dataDir=zookeeper\nclientPortAddress=127.0.0.1\nclientPort={port}\nadmin.enableServer=false\n"
        );
        fs::write(self.dir.join("zoo.cfg"), options)?;
        let class = "org.apache.zookeeper.server.ZooKeeperServerMain";
        let mut command = java(&self.jars, &self.dir, class)?;
        self.zookeeper = Some(Process(command.arg("./zoo.cfg").spawn()?));
        wait::until("ZooKeeper listens", PATIENCE, || {
            Ok(TcpStream::connect(("127.0.0.1", port)).ok())
        })?;
        Ok(port)
    }

    fn options(&self, id: i32, node: &KafkaNode, zookeeper: Option<u16>) -> String {
        let (address, (link, named)) = (&node.address, node.link_ports);
        let voters = (1..).zip(&self.nodes);
        let voters = voters.map(|(id, node)| format!("{id}@127.0.0.1:{}", node.controller));
        let voters = voters.collect::<Vec<_>>().join(",");
        let listeners = format!("listeners=PLAINTEXT://{address},LINK://127.0.0.1:{link}");
        let own = match zookeeper {
            Some(port) => format!(
                "{listeners}\nbroker.id={id}\nzookeeper.connect=127.0.0.1:{port}\n\
                 authorizer.class.name=kafka.security.authorizer.AclAuthorizer"
            ),
            None => format!(
                "{listeners},CONTROLLER://127.0.0.1:{}\nnode.id={id}\nprocess.roles=broker,controller\n\
                 controller.quorum.voters={voters}\ncontroller.listener.names=CONTROLLER\n\
                 authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
                node.controller
            ),
        };
        let count = self.nodes.len();
        format!(
            "{COMMON}{own}\nadvertised.listeners=PLAINTEXT://{address},LINK://127.0.0.1:{named}\nlog.dirs={}\n\
             offsets.topic.replication.factor={count}\ntransaction.state.log.replication.factor={count}\n",
            node.dir.join("data").display()
        )
    }

    /// Starts all nodes with their existing data.
    pub fn launch(&mut self) -> Result<()> {
        for node in &mut self.nodes {
            let mut command = java(&self.jars, &node.dir, "kafka.Kafka")?;
            node.process = Some(Process(command.arg(OPTIONS).spawn()?));
        }
        for node in &mut self.nodes {
            let process = node.process.as_mut().context("no process")?;
            process.wait_until(&node.dir.join("log"), PATIENCE, &|| responds(&node.address))?;
        }
        Ok(())
    }

    /// Stops all nodes cleanly at the same time, and returns their data directories.
    pub fn stop(&mut self) -> Result<Vec<PathBuf>> {
        for process in self.nodes.iter().filter_map(|node| node.process.as_ref()) {
            process.signal(Signal::TERM)?;
        }
        for node in &mut self.nodes {
            if let Some(mut process) = node.process.take() {
                process.wait()?;
            }
        }
        Ok(self.data_dirs())
    }

    pub fn data_dirs(&self) -> Vec<PathBuf> {
        self.nodes
            .iter()
            .map(|node| node.dir.join("data"))
            .collect()
    }
}

/// The process writes its output to the file `log` in `dir`.
fn java(jars: &Path, dir: &Path, class: &str) -> Result<Command> {
    let mut command = prepare::jvm(jars, "512m");
    log_to(command.arg(class).current_dir(dir), &dir.join("log"))?;
    Ok(command)
}

impl Drop for KafkaRelease {
    fn drop(&mut self) {
        self.nodes.clear();
        self.controller = None;
        self.zookeeper = None;
        crate::run_dirs::discard(&self.dir);
    }
}
