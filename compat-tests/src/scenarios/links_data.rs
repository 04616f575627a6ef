//! What a cluster link copies in each direction: producer ids, offset commits and large batches, also from a restricted or changing
//! source. The source cluster is another dohle.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::ports::free_port;
use dohle_testkit::requests::{init_producer, set_topic_config};
use dohle_testkit::wait;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::Test;
use super::links::{launch, servers};
use super::links_in_trouble::{link, shows};
use crate::broker::Broker;
use crate::spoken::{self, ask, create, each, read, settled, shown, values, write};

type Scenario = fn() -> Result<()>;

pub fn listed() -> Vec<Test> {
    let scenarios: [(&str, Scenario); 6] = [
        ("producers_from_before_the_link_lose_nothing", old_producers),
        (
            "a_second_failback_starts_from_its_promotion",
            second_failback,
        ),
        ("commits_stay_complete_and_current", commits),
        ("a_failback_fits_the_limits_of_the_source", large_failback),
        ("a_restricted_user_is_reported", restricted_user),
        ("three_brokers_with_scram_change_leaders", scram_cluster),
    ];
    let test = |(name, run): (&str, Scenario)| Test::new(format!("moving::{name}"), move |_| run());
    scenarios.map(test).map(Test::ours_only).into()
}

const SMALL: [&str; 2] = [
    "offsets.topic.num.partitions=1",
    "transaction.state.log.num.partitions=1",
];
const LOGIN: [&str; 2] = [
    "sasl.enabled.mechanisms=SCRAM-SHA-256",
    "scram.first.users=SCRAM-SHA-256=[name=mover,password=mover-secret]",
];

/// The source has the topic `t`.
fn clusters(source_options: &[&str]) -> Result<(Broker, Broker)> {
    let old = Broker::start(&[&SMALL, source_options].concat())?;
    create(&old.address, "t", &[1], &[])?;
    Ok((old, Broker::start(&SMALL)?))
}

fn migrate(old: &Broker, new: &Broker) -> Result<()> {
    link(new, &format!("create old --from {}", old.address))?;
    link(new, "promote old").map(drop)
}

fn reaches(address: &str, topic: &str, end: i64) -> Result<()> {
    wait::soon("the records are copied", || {
        Ok(spoken::end(address, topic)? >= end)
    })
}

/// A producer id and epoch.
type Producer = (i64, i16);

fn init(broker: &Broker, transactional_id: Option<&str>) -> Result<Producer> {
    if let Some(id) = transactional_id {
        spoken::coordinator(&broker.address, 1, id)?;
    }
    // Do not use `spoken` here, because it replaces producer ids with placeholders that are valid on only one connection.
    wait::until("InitProducerId succeeds", wait::SOON, || {
        let (error, id, epoch) = init_producer(&broker.address, transactional_id, wait::SOON)?;
        Ok((error == 0).then_some((id, epoch)))
    })
}

/// A Produce request for `t` with sequence number 0.
fn first_batch((id, epoch): Producer, value: &str, transactional_id: Option<&str>) -> Value {
    let batch = json!({
        "records": [{"value": value, "timestamp": "now"}],
        "producer_id": id, "producer_epoch": epoch, "transactional": transactional_id.is_some(),
    });
    let topics = json!([{"name": "t", "partition_data": [{"records": batch}]}]);
    json!({"transactional_id": transactional_id, "acks": -1, "timeout_ms": 30_000, "topic_data": topics})
}

fn add_partition((id, epoch): Producer) -> Value {
    json!({
        "v3_and_below_transactional_id": "shop", "v3_and_below_producer_id": id, "v3_and_below_producer_epoch": epoch,
        "v3_and_below_topics": [{"name": "t", "partitions": [0]}],
    })
}

fn transaction(broker: &Broker, value: &str, committed: bool) -> Result<()> {
    let (address, producer) = (&broker.address, init(broker, Some("shop"))?);
    let before = spoken::end(address, "t")?;
    settled(address, "AddPartitionsToTxn", 3, &add_partition(producer))?;
    settled(
        address,
        "Produce",
        9,
        &first_batch(producer, value, Some("shop")),
    )?;
    let end = json!({"transactional_id": "shop", "producer_id": producer.0, "producer_epoch": producer.1, "committed": committed});
    settled(address, "EndTxn", 3, &end)?;
    reaches(address, "t", before + 2)
}

fn old_producers() -> Result<()> {
    let (old, new) = clusters(&[])?;
    let (idempotent, transactional) = (init(&new, None)?, init(&new, Some("shop"))?);
    for producer in [idempotent, (transactional.0, 1)] {
        settled(
            &old.address,
            "Produce",
            9,
            &first_batch(producer, "copied", None),
        )?;
    }
    migrate(&old, &new)?;
    let produce = first_batch(idempotent, "idempotent", None);
    for response in [
        ask(&new.address, "Produce", 9, &produce)?,
        ask(
            &new.address,
            "AddPartitionsToTxn",
            3,
            &add_partition(transactional),
        )?,
    ] {
        ensure!(
            response.to_string().contains("UNKNOWN_PRODUCER_ID"),
            "{response}"
        );
    }
    let bumped = first_batch((idempotent.0, 1), "idempotent", None);
    settled(&new.address, "Produce", 9, &bumped)?;
    transaction(&new, "transactional", true)?;
    let found = read(&new.address, "t")?;
    let expected = ["copied", "copied", "idempotent", "transactional"];
    ensure!(found.iter().take(4).eq(expected), "{found:?}");
    Ok(())
}

/// The first failback advances the checkpoint past an aborted transaction, without writing to the source cluster.
fn second_failback() -> Result<()> {
    let (old, new) = clusters(&[])?;
    migrate(&old, &new)?;
    transaction(&new, "aborted", false)?;
    link(&new, "reverse old --finish")?;
    link(&new, "delete old")?;
    spoken::delete(&new.address, "t")?;
    migrate(&old, &new)?;
    write(&new.address, "t", -1, &values("v", 5))?;
    link(&new, "reverse old --finish")?;
    let found = read(&old.address, "t")?;
    ensure!(found == values("v", 5), "{found:?}");
    Ok(())
}

const PARTITIONS: usize = 12;

/// Commits offset 0 for each partition of `wide`, in one request per partition. The commit metadata is `letter` repeated 4,000 times.
fn commit_wide(address: &str, letter: &str) -> Result<()> {
    for index in 0..PARTITIONS {
        let partition = json!({"partition_index": index, "committed_leader_epoch": 1000, "committed_metadata": letter.repeat(4000)});
        let request =
            json!({"group_id": "g", "topics": [{"name": "wide", "partitions": [partition]}]});
        settled(address, "OffsetCommit", 8, &request)?;
    }
    Ok(())
}

/// Waits until every partition has the commit from `commit_wide`, without its leader epoch.
fn has_wide(address: &str, letter: &str) -> Result<()> {
    let request = json!({"group_id": "g", "topics": null});
    wait::soon("the commits are copied", || {
        let response = ask(address, "OffsetFetch", 7, &request)?;
        let copied = each(&response["topics"][0]["partitions"]).filter(|partition| {
            let epoch = partition["committed_leader_epoch"].as_i64();
            partition["metadata"] == letter.repeat(4000) && epoch != Some(1000)
        });
        Ok(copied.count() == PARTITIONS)
    })
}

fn commits() -> Result<()> {
    let (mut old, mut new) = clusters(&[])?;
    new.end(Signal::TERM)?;
    new.set("offsets.retention.minutes=1");
    new.launch()?;
    old.client_command(&[
        "topics",
        "create",
        "wide",
        "--partitions",
        &PARTITIONS.to_string(),
    ])?;
    for broker in [&old, &new] {
        spoken::coordinator(&broker.address, 0, "g")?;
        set_topic_config(
            &broker.address,
            "__consumer_offsets",
            "max.message.bytes",
            "20000",
            wait::SOON,
        )?;
    }
    link(&new, &format!("create old --from {}", old.address))?;
    for letter in ["a", "b"] {
        commit_wide(&old.address, letter)?;
        has_wide(&new.address, letter)?;
    }
    // The offsets are renewed even while the source is down.
    old.end(Signal::TERM)?;
    let end = spoken::end(&new.address, "__consumer_offsets")?;
    reaches(&new.address, "__consumer_offsets", end + 1)?;
    old.launch()?;
    let source = shown(&old.address, "t", |t| t.leader.is_some() && t.epoch > 0)?;
    shown(&new.address, "t", |t| t.epoch >= source.epoch)?;

    link(&new, "promote old")?;
    commit_wide(&new.address, "c")?;
    link(&new, "reverse old --finish")?;
    has_wide(&old.address, "c")
}

fn large_failback() -> Result<()> {
    let (old, new) = clusters(&["socket.request.max.bytes=300000"])?;
    migrate(&old, &new)?;
    write(&new.address, "t", -1, &values("small", 1))?;
    let record = json!({"value": "x".repeat(500_000), "timestamp": "now"});
    let batch = json!({"compression": "zstd", "records": [record, record]});
    let topics = json!([{"name": "t", "partition_data": [{"records": batch}]}]);
    let request = json!({"acks": -1, "timeout_ms": 30_000, "topic_data": topics});
    for _ in 0..12 {
        settled(&new.address, "Produce", 9, &request)?;
    }
    link(&new, "reverse old")?;
    reaches(&old.address, "t", 25)?;
    // Together, these exceed the source's request size.
    let batch = spoken::produce("t", -1, &vec!["y".repeat(40_000); 10]);
    settled(&new.address, "Produce", 9, &batch)?;
    reaches(&old.address, "t", 35)?;
    write(&new.address, "t", -1, &["z".repeat(400_000)])?;
    shows(&new, "socket.request.max.bytes")?;
    ensure!(spoken::end(&old.address, "t")? == 35);
    Ok(())
}

/// Starts brokers that also have a SCRAM listener, and returns the addresses of those listeners.
fn secured(count: usize) -> Result<(Vec<Broker>, String)> {
    let (mut brokers, mut addresses) = (servers(count)?, Vec::new());
    for broker in &mut brokers {
        let secured = format!("127.0.0.1:{}", free_port()?);
        let plain = broker.address.clone();
        broker.set(&format!(
            "listeners=PLAINTEXT://{plain},SASL_PLAINTEXT://{secured}"
        ));
        LOGIN.iter().for_each(|option| broker.set(option));
        addresses.push(secured);
    }
    launch(&mut brokers)?;
    Ok((brokers, addresses.join(",")))
}

fn login(bootstrap: &str) -> String {
    format!(
        "bootstrap.servers={bootstrap}\nsecurity.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-256\n\
         sasl.username=mover\nsasl.password=mover-secret\n"
    )
}

fn allow(broker: &Broker, operations: &str, resource: &str) -> Result<()> {
    let words = ["acls", "allow", "User:mover", operations, resource];
    broker.client_command(&words).map(drop)
}

fn restricted_user() -> Result<()> {
    let (brokers, bootstrap) = secured(1)?;
    let old = brokers.first().context("no broker")?;
    create(&old.address, "t", &[1], &[])?;
    write(&old.address, "t", -1, &values("v", 1))?;
    spoken::coordinator(&old.address, 0, "other-team")?;
    spoken::commit(&old.address, "other-team", "t", 1)?;
    allow(old, "read,describe-configs", "topic/t")?;

    // Without credentials, the broker closes the connection and the link retries. The link can therefore succeed only by noticing that the file has
    // changed.
    let (new, file) = (Broker::start(&SMALL)?, tempfile::NamedTempFile::new()?);
    fs::write(&file, format!("bootstrap.servers={bootstrap}\n"))?;
    let path = file.path().display();
    link(
        &new,
        &format!("create old --from {bootstrap} --command-config {path} --without-access"),
    )?;
    fs::write(&file, login(&bootstrap))?;
    reaches(&new.address, "t", 1)?;
    shows(&new, "groups may be missing")?;
    let ensure_refused = |reason: &str| {
        let error = link(&new, "promote old").err().context("it was promoted")?;
        ensure!(format!("{error:#}").contains(reason), "{error:#}");
        Ok(())
    };
    ensure_refused("groups may be missing")?;
    allow(old, "describe", "cluster")?;
    shows(&new, "groups are not copied: other-team")?;
    ensure_refused("groups are not copied: other-team")?;
    let promoted = link(&new, "promote old --as-it-is")?;
    ensure!(promoted.contains("other-team"), "{promoted}");

    let entity = json!([{"entity_type": "user", "entity_name": "mover"}]);
    let quota =
        json!([{"entity": entity, "ops": [{"key": "consumer_byte_rate", "value": 1000.0}]}]);
    settled(
        &old.address,
        "AlterClientQuotas",
        1,
        &json!({"entries": quota}),
    )?;
    create(&old.address, "slow", &[1], &[])?;
    write(&old.address, "slow", -1, &vec!["x".repeat(100_000); 3])?;
    allow(old, "read,describe-configs", "topic/slow")?;
    shows(&new, "the source cluster throttles this link")?;
    let status = link(&new, "status")?;
    ensure!(!status.contains("respon"), "{status}");
    Ok(())
}

/// Kills the leader of `t` on the source, and restarts it once another broker leads. Returns the new leader's address.
fn change_leader(brokers: &mut [Broker]) -> Result<String> {
    let first = brokers.first().context("no broker")?;
    let before = shown(&first.address, "t", |t| {
        t.in_sync == 3 && t.leader.is_some()
    })?
    .leader;
    let index = usize::from(before.context("no leader")?) - 1;
    let other = brokers
        .get((index + 1) % 3)
        .context("no broker")?
        .address
        .clone();
    let leader = brokers.get_mut(index).context("no broker")?;
    leader.end_anyhow(Signal::KILL)?;
    let after = shown(&other, "t", |t| t.leader.is_some() && t.leader != before)?.leader;
    leader.launch()?;
    let leader = brokers.get(usize::from(after.context("no leader")?) - 1);
    Ok(leader.context("no broker")?.address.clone())
}

fn group_coordinator(brokers: &[Broker]) -> Result<&str> {
    let id = spoken::coordinator(&brokers.first().context("no broker")?.address, 0, "g")?;
    Ok(&brokers
        .get(usize::from(id) - 1)
        .context("no broker")?
        .address)
}

fn committed(address: &str) -> Result<i64> {
    let response = settled(address, "OffsetFetch", 7, &spoken::offset_fetch("g", "t"))?;
    Ok(spoken::committed_in(&response))
}

/// The source's leader is killed once during mirroring, and once during the reverse link.
fn scram_cluster() -> Result<()> {
    let (mut old, bootstrap) = secured(3)?;
    let first = old.first().context("no broker")?;
    create(&first.address, "t", &[1, 2, 3], &[])?;
    allow(first, "read,write,describe-configs", "topic/*")?;
    allow(first, "read", "group/*")?;
    allow(first, "describe,describe-configs", "cluster")?;
    write(&first.address, "t", -1, &values("first", 5))?;
    let options = [SMALL[0], SMALL[1], "super.users=User:ANONYMOUS"];
    let (new, file) = (Broker::start(&options)?, tempfile::NamedTempFile::new()?);
    fs::write(&file, login(&bootstrap))?;
    let path = file.path().display();
    link(
        &new,
        &format!("create old --from {bootstrap} --command-config {path}"),
    )?;
    reaches(&new.address, "t", 5)?;

    let leader = change_leader(&mut old)?;
    write(&leader, "t", -1, &values("second", 5))?;
    spoken::commit(group_coordinator(&old)?, "g", "t", 7)?;
    link(&new, "promote old")?;
    ensure!(read(&new.address, "t")? == read(&leader, "t")?);
    ensure!(committed(&new.address)? == 7);

    link(&new, "reverse old")?;
    write(&new.address, "t", -1, &values("third", 5))?;
    let leader = change_leader(&mut old)?;
    write(&new.address, "t", -1, &values("fourth", 5))?;
    spoken::commit(&new.address, "g", "t", 18)?;
    link(&new, "reverse old --finish")?;
    let (there, here) = (read(&leader, "t")?, read(&new.address, "t")?);
    ensure!(
        here.len() == 20 && there == here,
        "{here:?} became {there:?}"
    );
    ensure!(committed(group_coordinator(&old)?)? == 18);
    Ok(())
}
