//! A single-node Apache Kafka cluster that stops when it is dropped.

use std::fs::{self, File};
use std::io::{Error, Result};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Long enough for a JVM on a busy machine.
const STARTED: Duration = Duration::from_secs(120);

pub struct ApacheKafka {
    pub address: SocketAddr,
    process: Child,
}

fn free_address() -> Result<SocketAddr> {
    TcpListener::bind("127.0.0.1:0")?.local_addr()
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
        let formatted = run(&java, dir, "kafka.tools.StorageTool")?
            .args(format)
            .arg("kafka.properties")
            .status()?;
        if !formatted.success() {
            return Err(ended(dir));
        }
        let process = run(&java, dir, "kafka.Kafka")?
            .arg("kafka.properties")
            .spawn()?;
        let mut kafka = ApacheKafka { address, process };
        kafka.wait_until_it_listens(dir)?;
        Ok(kafka)
    }

    /// Stops Kafka cleanly.
    pub fn stop(&mut self) -> Result<()> {
        Command::new("kill")
            .arg(self.process.id().to_string())
            .status()?;
        self.process.wait()?;
        Ok(())
    }

    /// Stops Kafka cleanly, and restarts it with its data in `dir`.
    pub fn restart(&mut self, java: impl Fn() -> Command, dir: &Path) -> Result<()> {
        self.stop()?;
        self.process = run(&java, dir, "kafka.Kafka")?
            .arg("kafka.properties")
            .spawn()?;
        self.wait_until_it_listens(dir)
    }

    fn wait_until_it_listens(&mut self, dir: &Path) -> Result<()> {
        let deadline = Instant::now() + STARTED;
        while TcpStream::connect(self.address).is_err() {
            if Instant::now() > deadline || self.process.try_wait()?.is_some() {
                return Err(ended(dir));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }
}

const SAID: &str = "log";

fn run(java: &impl Fn() -> Command, dir: &Path, class: &str) -> Result<Command> {
    let log = File::options()
        .create(true)
        .append(true)
        .open(dir.join(SAID))?;
    let mut command = java();
    command.arg(class).current_dir(dir).stdin(Stdio::null());
    command.stdout(log.try_clone()?).stderr(log);
    Ok(command)
}

fn ended(dir: &Path) -> Error {
    Error::other(fs::read_to_string(dir.join(SAID)).unwrap_or_default())
}

impl Drop for ApacheKafka {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
