//! A single-node Apache Kafka cluster that stops when it is dropped.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use dohle_testkit::ports::free_port;
use dohle_testkit::process::{self, Process};
use rustix::process::Signal;

/// Long enough for a JVM on a busy machine.
const STARTED: Duration = Duration::from_secs(120);

pub struct ApacheKafka {
    pub address: SocketAddr,
    process: Process,
}

fn free_address() -> Result<SocketAddr> {
    Ok(SocketAddr::from(([127, 0, 0, 1], free_port()?)))
}

impl ApacheKafka {
    /// Kafka's data and output are stored in `dir`. `java` returns a JVM command without a class or arguments. `options` has lines for
    /// `server.properties`.
    pub fn start(java: impl Fn() -> Command, dir: &Path, options: &str) -> Result<ApacheKafka> {
        let (address, controller) = (free_address()?, free_address()?);
        let properties = format!(
            "process.roles=broker,controller\nnode.id=1\ncontroller.quorum.voters=1@{controller}\n\
             listeners=PLAINTEXT://{address},CONTROLLER://{controller}\ncontroller.listener.names=CONTROLLER\n\
             listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT\nlog.dirs={}\n\
             offsets.topic.replication.factor=1\ntransaction.state.log.replication.factor=1\n\
             transaction.state.log.min.isr=1\n{options}\n",
            dir.join("data").display(),
        );
        fs::write(dir.join("kafka.properties"), properties)?;
        let format = ["format", "-t", "4L6g3nShT-eMCtK--X86sw", "-c"];
        let mut command = java();
        command.arg("kafka.tools.StorageTool").args(format);
        process::run(command.arg("kafka.properties").current_dir(dir))?;
        let process = launch(java(), dir, address)?;
        Ok(ApacheKafka { address, process })
    }

    /// Stops Kafka cleanly.
    pub fn stop(&mut self) -> Result<()> {
        self.process.stop(Signal::TERM, STARTED).map(drop)
    }

    /// Stops Kafka cleanly, and restarts it with its data in `dir`.
    pub fn restart(&mut self, java: impl Fn() -> Command, dir: &Path) -> Result<()> {
        self.stop()?;
        self.process = launch(java(), dir, self.address)?;
        Ok(())
    }
}

fn launch(mut java: Command, dir: &Path, address: SocketAddr) -> Result<Process> {
    let log = dir.join("log");
    java.args(["kafka.Kafka", "kafka.properties"]);
    let mut process = Process::start(java.current_dir(dir), &log)?;
    process.wait_until(&log, STARTED, &|| TcpStream::connect(address).is_ok())?;
    Ok(process)
}
