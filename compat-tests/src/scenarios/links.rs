//! The three ways to migrate from Apache Kafka that the manual describes, and failback.
//!
//! `clients/move` provides the applications: a producer, a transactional copier, a classic group and a KIP-848 group. They change only
//! their bootstrap address during the migration, and they track which records were acknowledged.

use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::kafka::responds;
use dohle_testkit::ports::free_port;
use dohle_testkit::wait;
use rustix::process::Signal;
use serde_json::json;

use super::links_in_trouble::{share_at, shared};
use super::links_of_clusters::is_failing;
use super::{Test, only_when_long};
use crate::broker::Broker;
use crate::driver::LineProcess;
use crate::kafka_release::KafkaRelease;
use crate::{paths, prepare};

/// A Kafka release, and the number of nodes in the Kafka or dohle cluster.
type Case = (&'static str, usize);

const NEWEST: &str = "4.4.0";
const SHARE_GROUP: &str = "workers";
const APPLICATIONS: [&str; 4] = ["early", "late", "copier", "producer"];

pub fn listed() -> Vec<Test> {
    let mut tests = vec![Test::new("moving::three_ways_from_kafka", |_| three_ways())];
    for case in [(NEWEST, 1), ("3.9.1", 3), ("2.8.2", 1)] {
        let name = format!("moving::link_from_kafka_{}", case.0);
        let test = Test::new(name, move |_| by_link(case, true).map(drop));
        tests.push(only_when_long(test));
    }
    for case in [(NEWEST, 3), ("3.9.1", 1), ("3.3.2", 1)] {
        let name = format!("moving::import_of_kafka_{}", case.0);
        tests.push(only_when_long(Test::new(name, move |_| by_import(case))));
    }
    let name = "moving::import_after_zookeeper_migration";
    tests.push(only_when_long(Test::new(name, |_| after_migration())));
    let tests = tests.into_iter();
    let tests = tests.map(|test| test.needs(&["java", "mvn"]).ours_only());
    tests.collect()
}

struct Clients {
    process: LineProcess,
    /// The protocol of the group `late`.
    protocol: &'static str,
    has_users: bool,
}

impl Clients {
    /// Creates the topics, ACLs and users in Kafka, and starts all applications there.
    fn on(kafka: &KafkaRelease, version: &str) -> Result<Self> {
        let mut command = prepare::jvm(&prepare::java("move", "move", "4.3.1")?, "256m");
        command.arg("dohle.compat.Move");
        let mut clients = Self {
            process: LineProcess::start(&paths::unique("move"), command)?,
            protocol: if version == NEWEST {
                "consumer"
            } else {
                "classic"
            },
            // KRaft supports SCRAM users since 3.5.
            has_users: !version.starts_with("3.3"),
        };
        let address = address_of(kafka)?;
        clients.tell(&["prepare", &address, &kafka.nodes.len().to_string()])?;
        if clients.has_users {
            clients.tell(&["users", &address])?;
        }
        clients.start(&APPLICATIONS, &address)?;
        clients.tell(&["compacted", &address])?;
        Ok(clients)
    }

    fn tell(&mut self, words: &[&str]) -> Result<()> {
        let response = self.process.ask(&json!(words))?;
        ensure!(response == "ok", "{words:?}: {response}");
        Ok(())
    }

    /// Starts the applications and waits until each makes progress.
    fn start(&mut self, names: &[&str], address: &str) -> Result<()> {
        for name in names {
            let protocol = if *name == "late" {
                self.protocol
            } else {
                "classic"
            };
            self.tell(&["start", name, address, protocol])?;
        }
        self.tell(&["progress"])
    }

    /// Stops the applications one at a time, so that each has unread records.
    fn stop(&mut self, names: &[&str]) -> Result<()> {
        for name in names {
            self.tell(&["progress"])?;
            self.tell(&["stop", name])?;
        }
        Ok(())
    }

    /// Runs all applications against `address` for a while, then checks that every record is present exactly once.
    fn go_on_at(&mut self, address: &str) -> Result<()> {
        self.start(&APPLICATIONS, address)?;
        self.stop(&APPLICATIONS)?;
        self.tell(&["check", address])
    }
}

fn address_of(kafka: &KafkaRelease) -> Result<String> {
    Ok(kafka.nodes.first().context("no node")?.address.clone())
}

/// Configures the nodes of a cluster without starting them.
pub(super) fn servers(count: usize) -> Result<Vec<Broker>> {
    let mut voters = Vec::new();
    for id in 1..=count {
        voters.push(format!("{id}@127.0.0.1:{}", free_port()?));
    }
    let mut servers = Vec::new();
    for id in 1..=count {
        let mut server = Broker::unstarted(&[
            &format!("node.id={id}"),
            "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users=User:ANONYMOUS",
            "offsets.topic.num.partitions=3",
            "transaction.state.log.num.partitions=3",
            "share.coordinator.state.topic.num.partitions=1",
        ])?;
        if count > 1 {
            server.set(&format!("ensemble.voters={}", voters.join(",")));
            server.set("ensemble.secret=one-long-random-word");
            server.set(&format!("default.replication.factor={count}"));
        }
        servers.push(server);
    }
    Ok(servers)
}

/// Starts all nodes before waiting for any, because they may need a quorum to respond.
pub(super) fn launch(servers: &mut [Broker]) -> Result<()> {
    servers.iter_mut().try_for_each(Broker::spawn)?;
    wait::until("all servers answer", wait::SOON * 2, || {
        let response = servers.iter().all(|server| responds(&server.address));
        Ok(response.then_some(()))
    })
}

fn link(servers: &[Broker], words: &[&str]) -> Result<String> {
    let asked = servers.last().context("no server")?;
    asked.command(&[&["link"], words].concat())
}

/// Migrates to dohle and fails back. With `is_long`, Kafka is also restarted.
fn by_link((version, count): Case, is_long: bool) -> Result<(KafkaRelease, Clients)> {
    let mut kafka = KafkaRelease::start(version, 1)?;
    let mut clients = Clients::on(&kafka, version)?;
    let mut ours = servers(count)?;
    launch(&mut ours)?;
    let old = address_of(&kafka)?;
    let new = ours.first().context("no server")?.address.clone();
    let (port, named) = kafka.nodes.first().context("no node")?.link_ports;
    clients.tell(&["relay", &named.to_string(), &port.to_string()])?;
    link(
        &ours,
        &["create", "old", "--from", &format!("127.0.0.1:{named}")],
    )?;
    let shows = |ours: &[Broker], what: &str| {
        let shown = || Ok(link(ours, &["status"])?.contains(what).then_some(()));
        wait::until(what, wait::SOON, shown)
            .with_context(|| format!("{:?}", link(ours, &["status"])))
    };
    shows(&ours, "shortened")?;
    // A cluster link cannot copy the user's password.
    shows(&ours, "dohle link access old")?;
    ensure!(link(&ours, &["access", "old"])?.contains("dohle users set alice"));
    let mut disturb = |clients: &mut Clients, ours: &mut [Broker]| {
        clients.tell(&["cut"])?;
        is_failing(ours.first().context("no server")?)?;
        clients.tell(&["progress"])?;
        clients.tell(&["mend"])?;
        clients.tell(&["progress"])?;
        let first = ours.first_mut().context("no server")?;
        first.end(Signal::KILL)?;
        first.launch()?;
        if is_long {
            kafka.stop()?;
            kafka.launch()?;
        }
        clients.tell(&["progress"])
    };
    disturb(&mut clients, &mut ours)?;
    clients.tell(&["change", &old])?;
    let shares = version == NEWEST;
    let is_shared_at = |address: &str, offset: i64| {
        let found = shared(address, SHARE_GROUP)?;
        ensure!(found == [offset], "the share group is at {found:?}");
        Ok(())
    };
    if shares {
        share_at(&old, SHARE_GROUP, "plain", 1)?;
    }

    // Promote one group before its topics.
    let (early, others) = APPLICATIONS.split_at(1);
    clients.stop(early)?;
    link(&ours, &["promote", "old", "--group", "early"])?;
    clients.start(early, &new)?;
    clients.stop(others)?;
    let promoted = link(&ours, &["promote", "old"])?;
    ensure!(promoted.contains("writes were blocked for"), "{promoted}");
    clients.tell(&["remember", &old])?;
    clients.tell(&["same", &new])?;

    if shares {
        is_shared_at(&new, 1)?;
        share_at(&new, SHARE_GROUP, "plain", 2)?;
    }

    link(&ours, &["reverse", "old"])?;
    clients.start(others, &new)?;
    disturb(&mut clients, &mut ours)?;
    clients.stop(&APPLICATIONS)?;
    link(&ours, &["reverse", "old", "--finish"])?;
    clients.tell(&["check", &new])?;
    if shares {
        is_shared_at(&old, 2)?;
    }
    clients.go_on_at(&old)?;
    link(&ours, &["delete", "old"])?;
    if !is_long {
        clients.tell(&["clients-first", &old, &new])?;
    }
    Ok((kafka, clients))
}

fn three_ways() -> Result<()> {
    let (mut kafka, mut clients) = by_link((NEWEST, 1), false)?;
    let ours = import(&mut kafka, &mut clients)?;
    let found = shared(&ours.first().context("no server")?.address, SHARE_GROUP)?;
    ensure!(found == [2], "the share group is at {found:?}");
    Ok(())
}

/// Stops Kafka, imports each of its nodes into a dohle node, and checks that nothing is missing.
fn import(kafka: &mut KafkaRelease, clients: &mut Clients) -> Result<Vec<Broker>> {
    let users = if clients.has_users { "users" } else { "" };
    clients.tell(&["remember", &address_of(kafka)?, users])?;
    let mut dirs: Vec<PathBuf> = kafka.stop()?;
    dirs.extend(kafka.stop_controller()?);
    let dirs: Vec<String> = dirs.iter().map(|dir| dir.display().to_string()).collect();
    let mut words = vec!["import", "--from"];
    words.extend(dirs.iter().map(String::as_str));
    let mut ours = servers(kafka.nodes.len())?;
    // A new broker that lacks an option of the first one receives no replicas.
    for broker in &mut ours {
        broker.set("sasl.enabled.mechanisms=SCRAM-SHA-256,SCRAM-SHA-512");
    }
    let first = ours.first_mut().context("no server")?;
    let (address, login) = (first.address.clone(), format!("127.0.0.1:{}", free_port()?));
    first.set(&format!(
        "listeners=PLAINTEXT://{address},SASL_PLAINTEXT://{login}"
    ));
    first.command(&[&words[..], &["--dry-run"]].concat())?;
    ensure!(!first.data_dir().exists(), "a dry run has written");
    first.command(&words)?;
    launch(&mut ours)?;
    clients.tell(&["same", &address])?;
    if clients.has_users {
        clients.tell(&["login", &login])?;
    }
    clients.go_on_at(&address)?;
    clients.tell(&["replicas", &address, &kafka.nodes.len().to_string()])?;
    Ok(ours)
}

fn by_import((version, count): Case) -> Result<()> {
    let mut kafka = KafkaRelease::start(version, count)?;
    let mut clients = Clients::on(&kafka, version)?;
    let old = address_of(&kafka)?;
    clients.tell(&["change", &old])?;
    clients.stop(&APPLICATIONS)?;
    let mut ours = import(&mut kafka, &mut clients)?;
    if let [first, second, _] = &mut ours[..] {
        // The other nodes have all the data.
        first.end(Signal::TERM)?;
        clients.tell(&["check", &second.address])?;
    }
    drop(ours);
    // Kafka's own data is still intact.
    kafka.launch()?;
    clients.tell(&["replicas", &old, &count.to_string()])?;
    clients.tell(&["same", &old])
}

/// An import is rejected before and during a migration from ZooKeeper, and succeeds after it.
fn after_migration() -> Result<()> {
    const VERSION: &str = "3.9.1";
    let mut kafka = KafkaRelease::start_in_mode(VERSION, 1, true)?;
    let mut clients = Clients::on(&kafka, VERSION)?;
    clients.stop(&APPLICATIONS)?;
    let is_rejected = |kafka: &mut KafkaRelease, reason: &str| {
        let dir = kafka.stop()?.pop().context("no directory")?;
        let words = ["import", "--dry-run", "--from", &dir.to_string_lossy()];
        let result = Broker::unstarted(&[])?.command(&words);
        let error = result.err().context("the import was accepted")?;
        ensure!(error.to_string().contains(reason), error);
        Ok(())
    };
    is_rejected(&mut kafka, "uses ZooKeeper")?;
    kafka.begin_migration()?;
    is_rejected(&mut kafka, "has not finished its migration")?;
    kafka.finish_migration()?;
    clients.tell(&["change", &address_of(&kafka)?])?;
    import(&mut kafka, &mut clients).map(drop)
}
