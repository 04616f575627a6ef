//! The table of clients that have a driver: their features, their required toolchains, and how to start them.

use std::path::PathBuf;
use std::process::Command;
use std::sync::{Mutex, MutexGuard, OnceLock};

use anyhow::{Context as _, Result, anyhow};

use crate::driver::Driver;
use crate::{paths, prepare};

/// A feature that only some clients support. Scenarios that need it run only with those clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// A header without a value.
    NullHeaderValues,
    /// IncrementalAlterConfigs. Other clients use the legacy AlterConfigs.
    IncrementalConfigs,
    /// ListOffsets for the maximum timestamp.
    MaxTimestamp,
    /// Group descriptions include the members' assignments.
    MemberAssignments,
    /// The consumer group protocol (KIP-848).
    ConsumerProtocol,
    /// Transactional producers.
    Transactions,
    /// Members of share groups (KIP-932).
    ShareGroups,
    /// Everything that only Java's Admin and Consumer have.
    Java,
}

use Feature::{
    ConsumerProtocol, IncrementalConfigs, Java, MaxTimestamp, MemberAssignments, NullHeaderValues,
    ShareGroups, Transactions,
};

pub struct Client {
    pub name: &'static str,
    /// The compression codecs that the client can write and read.
    pub codecs: &'static [&'static str],
    pub features: &'static [Feature],
    /// Programs that must be installed.
    pub needs: &'static [&'static str],
    /// Builds the driver and returns its command line, without the broker's address.
    command: fn() -> Result<Command>,
    driver: Mutex<Option<Driver>>,
}

const ALL: &[&str] = &["none", "gzip", "snappy", "lz4", "zstd"];
const JAVA_FEATURES: &[Feature] = &[
    NullHeaderValues,
    IncrementalConfigs,
    MaxTimestamp,
    MemberAssignments,
    ConsumerProtocol,
    Transactions,
    ShareGroups,
    Java,
];

pub static CLIENTS: [Client; 8] = [
    Client::new(
        "java-4.4.0",
        ALL,
        JAVA_FEATURES,
        &["java", "javac", "mvn"],
        || java("4.4.0"),
    ),
    Client::new(
        "java-4.3.1",
        ALL,
        JAVA_FEATURES,
        &["java", "javac", "mvn"],
        || java("4.3.1"),
    ),
    Client::new(
        "rdkafka",
        ALL,
        &[NullHeaderValues, ConsumerProtocol, Transactions],
        &[],
        rdkafka,
    ),
    Client::new(
        "python-confluent",
        ALL,
        &[
            ConsumerProtocol,
            NullHeaderValues,
            IncrementalConfigs,
            MaxTimestamp,
            MemberAssignments,
            Transactions,
            ShareGroups,
        ],
        &["python3"],
        || {
            python(
                "python-confluent",
                "requirements-confluent.txt",
                "confluent_driver.py",
            )
        },
    ),
    Client::new(
        "python-kafka",
        ALL,
        &[
            IncrementalConfigs,
            MaxTimestamp,
            MemberAssignments,
            Transactions,
        ],
        &["python3"],
        || {
            python(
                "python-kafka",
                "requirements-kafka-python.txt",
                "kafka_python_driver.py",
            )
        },
    ),
    Client::new(
        "go-franz",
        ALL,
        &[
            ConsumerProtocol,
            NullHeaderValues,
            IncrementalConfigs,
            MaxTimestamp,
            MemberAssignments,
            Transactions,
            ShareGroups,
        ],
        &["go"],
        || Ok(Command::new(prepare::go()?.join("franz"))),
    ),
    Client::new(
        "go-sarama",
        ALL,
        &[
            NullHeaderValues,
            IncrementalConfigs,
            MemberAssignments,
            Transactions,
        ],
        &["go"],
        || Ok(Command::new(prepare::go()?.join("sarama"))),
    ),
    Client::new(
        "node-kafkajs",
        &["none", "gzip", "snappy"],
        &[MemberAssignments],
        &["node", "npm"],
        || node("node-kafkajs", None),
    ),
];

/// Confluent's Node.js client, which wraps librdkafka. Its driver supports only groups. Without a prebuilt binary for the machine, it takes
/// minutes to compile.
pub static NODE_CONFLUENT: Client = Client::new(
    "node-confluent",
    ALL,
    &[ConsumerProtocol],
    &["node", "npm", "python3"],
    || node("node-confluent", Some("@confluentinc/kafka-javascript")),
);

/// The path of the librdkafka driver. Cargo provides it only to the test target.
pub static RDKAFKA_DRIVER: OnceLock<PathBuf> = OnceLock::new();

fn rdkafka() -> Result<Command> {
    Ok(Command::new(
        RDKAFKA_DRIVER
            .get()
            .context("the librdkafka driver is not known")?,
    ))
}

fn node(name: &str, compiled: Option<&str>) -> Result<Command> {
    let mut command = Command::new("node");
    command.arg(prepare::node(name, compiled)?.join("driver.js"));
    Ok(command)
}

fn java(kafka_version: &str) -> Result<Command> {
    let dir = prepare::java(&format!("java-{kafka_version}"), "java", kafka_version)?;
    let mut command = prepare::jvm(&dir, "128m");
    command.arg("dohle.compat.Driver");
    Ok(command)
}

fn python(name: &str, requirements: &str, driver: &str) -> Result<Command> {
    let mut command = Command::new(prepare::python(name, requirements)?);
    command
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .arg(paths::client_source("python").join(driver));
    Ok(command)
}

impl Client {
    const fn new(
        name: &'static str,
        codecs: &'static [&'static str],
        features: &'static [Feature],
        needs: &'static [&'static str],
        command: fn() -> Result<Command>,
    ) -> Self {
        Self {
            name,
            codecs,
            features,
            needs,
            command,
            driver: Mutex::new(None),
        }
    }

    pub fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// The first required program that is not installed.
    pub fn missing(&self) -> Option<&'static str> {
        self.needs
            .iter()
            .find(|program| !prepare::installed(program))
            .copied()
    }

    /// Locks the client's shared driver. The driver starts on first use, and restarts after a failure.
    pub fn driver(&self, address: &str) -> Result<DriverGuard<'_>> {
        let mut slot = self
            .driver
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        if slot.as_ref().is_none_or(Driver::is_broken) {
            *slot = None;
            *slot = Some(self.new_driver(self.name, address)?);
        }
        Ok(DriverGuard(slot))
    }

    /// Starts a separate driver, for a test that has its own broker.
    pub fn new_driver(&self, name: &str, address: &str) -> Result<Driver> {
        let mut command = (self.command)()?;
        command.arg(address);
        Driver::start(name, command)
    }

    /// Starts a separate driver that authenticates. `login` has the mechanism, user, password and CA certificate file.
    pub fn new_driver_as(&self, name: &str, address: &str, login: &str) -> Result<Driver> {
        let mut command = (self.command)()?;
        command.arg(address).env("DOHLE_COMPAT_LOGIN", login);
        Driver::start(name, command)
    }

    /// Stops the driver.
    pub fn close(&self) {
        if let Ok(mut slot) = self.driver.lock() {
            *slot = None;
        }
    }
}

pub struct DriverGuard<'a>(MutexGuard<'a, Option<Driver>>);

impl DriverGuard<'_> {
    pub fn get(&mut self) -> Result<&mut Driver> {
        self.0
            .as_mut()
            .ok_or_else(|| anyhow!("the driver is closed"))
    }
}
