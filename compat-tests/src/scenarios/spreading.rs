//! Automatic replica rebalancing: a new node receives replicas, a drained node ends up empty, and producers and consumers are
//! unaffected.

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::ports::free_port;
use dohle_testkit::wait;
use futures_executor::block_on;
use rdkafka::ClientConfig;
use rdkafka::admin::{AdminClient, AdminOptions, ResourceSpecifier};
use rdkafka::client::DefaultClientContext;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};

use super::Test;
use super::replication::{create, create_with, partitions};
use crate::broker::run_dohle;
use crate::ensemble::{Cluster, Nodes as _};
use crate::workers::{Protocol, Workers, feed};

const PARTITIONS: i32 = 12;
const RECORDS: usize = 30_000;
const RATE: usize = 2_500;

pub fn listed() -> Vec<Test> {
    vec![
        Test::new(
            "spreading::a_node_that_joins_is_filled_and_one_that_is_drained_is_emptied",
            join_and_drain,
        )
        .ours_only(),
        Test::new(
            "spreading::the_coordinators_of_one_node_are_replicated_when_others_join",
            coordinators_grow,
        )
        .ours_only(),
    ]
}

/// The first transaction creates `__transaction_state`, with one replica in a single-node cluster.
fn coordinators_grow(_shared: &str) -> Result<()> {
    let cluster = Cluster::start(1, &["transaction.state.log.num.partitions=4"])?;
    cluster.wait_until_whole()?;
    let bootstrap = cluster.bootstrap();
    create_with(&bootstrap, "paid", 1, 1)?;
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", &bootstrap)
        .set("transactional.id", "payments")
        .create()?;
    producer.init_transactions(wait::SOON)?;
    let pay = || {
        producer.begin_transaction()?;
        let record = BaseRecord::<(), str>::to("paid").payload("one");
        producer.send(record).map_err(|(error, _)| error)?;
        producer.commit_transaction(wait::SOON)
    };
    pay()?;
    ensure!(min_isr(&bootstrap)? == "1", "{}", min_isr(&bootstrap)?);
    let _joined = [
        cluster.join(2, free_port()?, &[])?,
        cluster.join(3, free_port()?, &[])?,
    ];
    wait::soon("two of three copies have to be in sync", || {
        pay()?;
        Ok(min_isr(&bootstrap)? == "2")
    })?;
    wait::soon("all three replicas are in sync", || {
        let copies = partitions(&bootstrap, "__transaction_state")?;
        Ok(copies.len() == 4 && copies.iter().all(|(_, isr)| *isr == 3))
    })?;
    Ok(pay()?)
}

fn min_isr(bootstrap: &str) -> Result<String> {
    let admin: AdminClient<DefaultClientContext> = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .create()?;
    let topic = ResourceSpecifier::Topic("__transaction_state");
    let found = block_on(admin.describe_configs([&topic], &AdminOptions::new()))?;
    let found = found.into_iter().next().context("no answer")??;
    let set = found.get("min.insync.replicas").context("no such option")?;
    set.value.clone().context("no value")
}

/// Runs a `dohle` command against the first node.
pub(super) fn dohle(cluster: &Cluster, words: &[&str]) -> Result<String> {
    let http = format!("http.listen={}", cluster.http(1));
    let words = [words, &["--set", &http]].concat();
    let args: Vec<String> = words.into_iter().map(str::to_owned).collect();
    let output = run_dohle(&cluster.node_dir(1), &args)?;
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    let reason = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "dohle {args:?}: {said}{reason}");
    Ok(said)
}

/// Waits until no moves are running or planned, and returns each node's replica count in node order.
fn settled(cluster: &Cluster) -> Result<Vec<u32>> {
    let look = || {
        let said = dohle(cluster, &["balance"])?;
        if !said.contains("\npartitions moving: 0, pending: 0,") {
            return Ok(None);
        }
        // The plan follows the brokers, and can still list completed moves.
        let lines = said.lines().skip(1);
        let rows = lines.take_while(|line| !line.starts_with("partitions moving"));
        let counts = rows.map(|row| {
            let replicas = row.split_whitespace().nth(2).context("no replicas")?;
            Ok(replicas.parse()?)
        });
        counts.collect::<Result<Vec<u32>>>().map(Some)
    };
    wait::until("the replicas have their places", wait::SOON, look)
}

fn join_and_drain(_shared: &str) -> Result<()> {
    let cluster = Cluster::start(3, &["auto.rebalance.partitions.at.once=20"])?;
    cluster.wait_until_whole()?;
    let bootstrap = cluster.bootstrap();
    create(&bootstrap, "spread", PARTITIONS)?;
    let mut readers = Workers::new(&bootstrap, "spread", "readers".to_owned());
    readers.open(Protocol::Consumer)?;
    let outcome = std::thread::scope(|scope| {
        let feeding = scope.spawn(|| feed(&bootstrap, "spread", PARTITIONS, RECORDS, RATE));
        let reading = readers.wait_for(1, wait::SOON);
        let moved = reading.and_then(|()| move_about(&cluster));
        let fed = feeding.join().expect("the producer's thread");
        moved.and(fed)
    });
    outcome.with_context(|| cluster.state())?;
    readers.wait_for(RECORDS, wait::SOON)?;
    readers.close()?;
    readers.check(RECORDS)
}

fn move_about(cluster: &Cluster) -> Result<()> {
    let before = settled(cluster)?;
    let total: u32 = before.iter().sum();
    ensure!(before.len() == 3 && total >= 36, "{before:?}");
    let _fourth = cluster.join(4, free_port()?, &[])?;
    let shares = wait::until("the fourth node has its share", wait::SOON, || {
        let shares = settled(cluster)?;
        Ok((shares.len() == 4 && shares[3] >= total / 4).then_some(shares))
    })?;
    let (least, most) = (shares.iter().min(), shares.iter().max());
    let is_even = least
        .zip(most)
        .is_some_and(|(least, most)| most - least <= 1);
    ensure!(is_even && shares.iter().sum::<u32>() == total, "{shares:?}");

    let said = dohle(cluster, &["drain", "2"])?;
    ensure!(said.ends_with("node 2 is empty\n"), "{said}");
    let shares = settled(cluster)?;
    ensure!(
        shares[1] == 0 && shares.iter().sum::<u32>() == total,
        "{shares:?}"
    );
    let refused = dohle(cluster, &["drain", "4"])
        .err()
        .context("there is room")?;
    let reason = "replicas of node 4 cannot be moved, because every other node already has a replica or accepts no new ones: ";
    ensure!(format!("{refused:#}").contains(reason), "{refused:#}");
    // Put node 2 back into use, so that the fourth node can be removed.
    dohle(cluster, &["drain", "2", "--cancel"])?;
    dohle(cluster, &["drain", "4"])?;
    Ok(())
}
