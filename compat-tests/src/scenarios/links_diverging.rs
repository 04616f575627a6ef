//! Cluster links whose logs differ although their offsets agree, because of compaction or an unclean election.

use anyhow::{Result, ensure};
use dohle_testkit::wait;
use rustix::process::Signal;
use serde_json::json;

use super::links_in_trouble::{link, refused};
use super::staying::brokers;
use super::staying_linked::link_at;
use super::{OnBroker, Test};
use crate::broker::Broker;
use crate::ensemble::Nodes as _;
use crate::spoken::{self, create, settled, shown, values, write};

pub fn listed() -> Vec<Test> {
    let scenarios: [(&str, OnBroker); 3] = [
        ("a_failback_copies_a_value_that_recurs", recurring_value),
        (
            "expired_tombstones_block_a_promotion_or_are_kept",
            tombstones,
        ),
        (
            "a_failback_detects_a_local_unclean_election",
            unclean_election,
        ),
    ];
    let test = |(name, scenario)| Test::new(format!("moving::{name}"), scenario).ours_only();
    scenarios.into_iter().map(test).collect()
}

const OPTIONS: [&str; 2] = [
    "offsets.topic.num.partitions=1",
    "log.cleaner.backoff.ms=50",
];

fn reaches(address: &str, end: i64) -> Result<()> {
    wait::soon("the records are copied", || {
        Ok(spoken::end(address, "t")? >= end)
    })
}

fn put(broker: &Broker, key: &str, value: Option<&str>) -> Result<()> {
    let batch = json!({"records": [{"key": key, "value": value, "timestamp": "now"}]});
    let topic = json!({"name": "t", "partition_data": [{"records": batch}]});
    let request = json!({"acks": -1, "timeout_ms": 30_000, "topic_data": [topic]});
    settled(&broker.address, "Produce", 9, &request).map(drop)
}

fn has(broker: &Broker, text: &str) -> Result<bool> {
    Ok(broker
        .client_command(&["consume", "t", "--json"])?
        .contains(text))
}

fn compact_away(broker: &Broker, text: &str) -> Result<()> {
    wait::soon("the record is compacted", || {
        put(broker, "filler", Some("v"))?;
        Ok(!has(broker, text)?)
    })
}

fn tombstones(_shared: &str) -> Result<()> {
    let (old, mut new) = (Broker::start(&OPTIONS)?, Broker::start(&OPTIONS)?);
    let configs = [
        ("cleanup.policy", "compact"),
        ("delete.retention.ms", "0"),
        ("min.cleanable.dirty.ratio", "0"),
        ("segment.ms", "1"),
    ];
    create(&old.address, "t", &[1], &configs)?;
    put(&old, "missed", Some("v"))?;
    link(&new, &format!("create old --from {}", old.address))?;
    reaches(&new.address, 1)?;
    new.end(Signal::TERM)?;
    put(&old, "missed", None)?;
    compact_away(&old, "missed")?;
    new.launch()?;
    refused(
        &new,
        "promote old",
        "t-0 has records that the source cluster has deleted",
    )?;
    let status = new.prepared_command(&["link", "status"])?.output()?;
    let warnings = String::from_utf8_lossy(&status.stderr);
    ensure!(
        warnings.contains("t-0: deleted keys or aborted records still exist"),
        "{status:?}"
    );

    // A new copy is promoted although the source compacts it too, because no key is deleted.
    new.client_command(&["topics", "delete", "t"])?;
    put(&old, "filler", Some("copied"))?;
    wait::soon("the topic is copied again", || {
        Ok(has(&new, "copied").unwrap_or(false))
    })?;
    new.end(Signal::TERM)?;
    put(&old, "filler", Some("skipped"))?;
    compact_away(&old, "skipped")?;
    new.launch()?;
    link(&new, "promote old")?;
    put(&new, "erased", None)?;
    for _ in 0..2 {
        put(&new, "filler", Some("superseded"))?;
        compact_away(&new, "superseded")?;
    }
    ensure!(has(&new, "erased")?, "a failback would miss the tombstone");
    link(&new, "delete old")?;
    compact_away(&new, "erased")
}

/// The reverse link has copied two values without storing a checkpoint. Compaction then leaves only a third, which equals the first.
fn recurring_value(_shared: &str) -> Result<()> {
    let (old, new) = (Broker::start(&OPTIONS)?, Broker::start(&OPTIONS)?);
    create(&old.address, "t", &[1], &[("cleanup.policy", "compact")])?;
    link(&new, &format!("create old --from {}", old.address))?;
    link(&new, "promote old")?;
    let alter = "topics alter t --config segment.ms=1 --config min.cleanable.dirty.ratio=0";
    new.client_command(&Vec::from_iter(alter.split(' ')))?;
    for value in ["open", "closed", "open"] {
        put(&new, "door", Some(value))?;
    }
    compact_away(&new, "closed")?;
    let cluster: serde_json::Value = serde_json::from_str(&new.http_get("/ensemble")?)?;
    let mark = format!("{} 0 ", cluster["cluster_id"].as_str().unwrap_or_default());
    let producer = dohle_links_logic::reverse_link::producer(&mark, 0);
    let records =
        ["open", "closed"].map(|value| json!({"key": "door", "value": value, "timestamp": "now"}));
    let batch = json!({"records": records, "producer_id": producer.0});
    let topic = json!({"name": "t", "partition_data": [{"records": batch}]});
    let request = json!({"acks": -1, "timeout_ms": 30_000, "topic_data": [topic]});
    settled(&old.address, "Produce", 9, &request)?;
    link(&new, "reverse old --finish")?;
    let copied = old.client_command(&["consume", "t", "--raw"])?;
    let door = copied.split_whitespace().filter(|value| *value != "v");
    ensure!(door.eq(["open", "closed", "open"]), "{copied}");
    Ok(())
}

fn unclean_election(_shared: &str) -> Result<()> {
    let old = Broker::start(&OPTIONS)?;
    let configs = [
        ("min.insync.replicas", "1"),
        ("unclean.leader.election.enable", "true"),
    ];
    create(&old.address, "t", &[1], &configs)?;
    let ours = brokers(
        2,
        &[
            "default.replication.factor=2",
            "unclean.leader.election.interval.ms=300",
        ],
    )?;
    let (first, second) = (ours.address(1), ours.address(2));
    link_at(&ours, 1, &["create", "old", "--from", &old.address])?;
    link_at(&ours, 1, &["promote", "old"])?;
    ours.kill(2)?;
    shown(&first, "t", |t| t.leader == Some(1) && t.in_sync == 1)?;
    write(&first, "t", -1, &values("lost", 3))?;
    link_at(&ours, 1, &["reverse", "old", "--finish"])?;
    ours.kill(1)?;
    ours.restart(2)?;
    shown(&second, "t", |t| t.leader == Some(2))?;
    write(&second, "t", -1, &values("new", 5))?;
    let finished = link_at(&ours, 2, &["reverse", "old", "--finish"]);
    ensure!(
        finished.is_err(),
        "three records were skipped: {finished:?}"
    );
    wait::soon("the status has the cause", || {
        let status = link_at(&ours, 2, &["status"])?;
        Ok(status.contains("lost records before offset 3"))
    })
}
