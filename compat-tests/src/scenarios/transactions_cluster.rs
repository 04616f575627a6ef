//! Transactions on a three-node cluster: a new coordinator completes the transactions that its predecessor had decided.

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;

use super::Test;
use super::replication::{create_with, partitions, wait_until_in_sync};
use super::transactions::{Producer, read};
use crate::client::{CLIENTS, Client};
use crate::ensemble::{Cluster, Nodes as _};

/// One coordinator for all transactions and one for all groups, so that the test knows which node to kill.
pub const TRANSACTIONS_ON_THREE: [&str; 5] = [
    "transaction.state.log.replication.factor=3",
    "transaction.state.log.min.isr=2",
    "transaction.state.log.num.partitions=1",
    "offsets.topic.num.partitions=1",
    "group.min.session.timeout.ms=500",
];

/// The leader of a topic's first partition.
pub fn leader(bootstrap: &str, topic: &str) -> Result<u16> {
    let first = partitions(bootstrap, topic)?.into_iter().next();
    let (leader, _) = first.context("no partition")?;
    u16::try_from(leader).context("no leader")
}

/// The output's leader is paused, so that the markers cannot be written. Then the coordinator is killed after it has stored its decision. The
/// next coordinator must write the markers.
fn decided_and_killed(client: &'static Client) -> Result<()> {
    let cluster = Cluster::start(3, &TRANSACTIONS_ON_THREE)?;
    cluster.wait_until_whole()?;
    let bootstrap = cluster.bootstrap();
    let mut driver = client.new_driver("coordinator-killed", &bootstrap)?;
    let mut producer = Producer {
        driver: &mut driver,
        name: "p",
        id: "decided".to_owned(),
    };
    producer.open()?;
    wait_until_in_sync(&cluster, "__transaction_state")?;
    let coordinator = leader(&bootstrap, "__transaction_state")?;
    // Create single-replica topics until one is placed on a node other than the coordinator.
    let mut all = (0..3).map(|number| format!("out-{number}"));
    let (topic, holder) = loop {
        let topic = all.next().context("the coordinator leads everything")?;
        create_with(&bootstrap, &topic, 1, 1)?;
        let holder = leader(&bootstrap, &topic)?;
        if holder != coordinator {
            break (topic, holder);
        }
    };
    producer.begin()?;
    producer.send(&topic, &["committed"])?;
    cluster.signal(holder, Signal::STOP)?;
    let ended = producer.end(true);
    cluster.kill(coordinator)?;
    cluster.signal(holder, Signal::CONT)?;
    ended?;
    let found = read(&mut driver, &topic, true, 1)?;
    ensure!(found == ["committed"], "{found:?}");
    // The producer continues with the next transaction, which the old coordinator learns about after its restart.
    cluster.restart(coordinator)?;
    let mut producer = Producer {
        driver: &mut driver,
        name: "p",
        id: "decided".to_owned(),
    };
    for (value, commit) in [("aborted", false), ("next", true)] {
        producer.begin()?;
        producer.send(&topic, &[value])?;
        producer.end(commit)?;
    }
    let found = read(&mut driver, &topic, true, 2)?;
    ensure!(found == ["committed", "next"], "{found:?}");
    Ok(())
}

pub fn listed() -> Vec<Test> {
    let mut tests = Vec::new();
    for client in CLIENTS.iter().filter(|client| client.name == "rdkafka") {
        let name = "cluster::a_decided_transaction_outlives_its_coordinator";
        tests.push(Test::new(name, |_| decided_and_killed(client)).ours_only());
    }
    tests
}
