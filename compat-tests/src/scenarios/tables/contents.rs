//! Each committed record reaches the table or the dead-letter table exactly once.

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::wait::eventually;
use rustix::process::Signal;
use serde_json::json;

use super::fixture::{COMPACT, ENABLE, OPTIONS, Topic, avro, record};
use crate::broker::Broker;
use crate::ensemble::{Cluster, Nodes as _};
use crate::scenarios::replication::wait_until_in_sync;
use crate::spoken::number;
use crate::table_scanner::Catalog;
use crate::wire::Blob;

/// The most files that a small table partition may have once merging has finished.
const MAX_FILES: usize = 20;

pub fn backfill() -> Result<()> {
    let broker = Broker::start(OPTIONS)?;
    let mut topic = Topic::on(&broker, "Shop.orders-eu", &[])?;
    topic.table = "shop_orders_eu";
    let schema = topic.register_schema()?;
    let records = |region: &str| vec![record("key", Some(avro(schema, region))); 10];
    let begin = |topic: &mut Topic, region: &str| {
        topic.driver.call("txn_begin", json!({"producer": "p"}))?;
        topic.driver.call(
            "txn_send",
            json!({"producer": "p", "topic": topic.name, "records": records(region)}),
        )
    };
    let end = |topic: &mut Topic, commit: bool| {
        topic
            .driver
            .call("txn_end", json!({"producer": "p", "commit": commit}))
    };
    topic.driver.call(
        "txn_open",
        json!({"producer": "p", "id": "backfill", "timeout_ms": 600_000}),
    )?;
    for commit in [false, true, false] {
        begin(&mut topic, &format!("commit={commit}"))?;
        topic.produce(records("interleaved"))?;
        end(&mut topic, commit)?;
    }
    begin(&mut topic, "open")?;
    topic.produce(records("after the last stable offset"))?;
    topic.set(&[ENABLE])?;
    topic.consume(40)?;
    topic.check()?;

    end(&mut topic, false)?;
    begin(&mut topic, "last")?;
    end(&mut topic, true)?;
    topic.consume(60)?;
    topic.check()?;
    // Markers and aborted records are neither lag nor gaps.
    topic
        .wait_for_status(&|status| {
            status["rows"] == 60 && status["lag"] == 0 && status["missing_offsets"] == 0
        })
        .map(drop)
}

pub fn failover() -> Result<()> {
    let warehouse = tempfile::tempdir()?;
    let url = format!(
        "iceberg.warehouse.url=file://{}",
        warehouse.path().display()
    );
    let cluster = Cluster::start(
        3,
        &[OPTIONS, &[url.as_str(), "default.replication.factor=3"]].concat(),
    )?;
    cluster.wait_until_whole()?;
    let (address, http) = (cluster.address(1), cluster.http(1));
    let snapshots = ("iceberg.max.snapshots", "3");
    let mut topics = [
        Topic::create(&address, &http, "events", 3, &[ENABLE, snapshots])?,
        Topic::create(
            &address,
            &http,
            "accounts",
            3,
            &[ENABLE, snapshots, COMPACT],
        )?,
    ];
    let mut next = 0;
    let mut write = |topics: &mut [Topic]| {
        next += 20;
        topics
            .iter_mut()
            .try_for_each(|topic| topic.write(next - 20..next))
    };
    // A paused committer resumes its round after its successor has committed.
    for (index, is_paused) in [(0, false), (1, true), (1, false)] {
        let status = topics[index].wait_for_status(&|status| status["state"] == "running")?;
        let committer = u16::try_from(number(&status["committer"]))?;
        let survivor = committer % 3 + 1;
        write(&mut topics)?;
        if is_paused {
            cluster.signal(committer, Signal::STOP)?;
        } else {
            cluster.kill(committer)?;
        }
        for topic in &mut topics {
            topic.fail_over(&cluster, committer, survivor)?;
        }
        write(&mut topics)?;
        topics.iter().try_for_each(Topic::check)?;
        if is_paused {
            cluster.signal(committer, Signal::CONT)?;
        } else {
            cluster.restart(committer)?;
        }
        topics
            .iter()
            .try_for_each(|topic| wait_until_in_sync(&cluster, topic.name))?;
    }
    write(&mut topics)?;
    cluster.kill_all()?;
    cluster.restart_all()?;
    cluster.wait_until_whole()?;
    write(&mut topics)?;
    for topic in &mut topics {
        for node in 1..=3 {
            topic.catalog = Catalog::at(&cluster.http(node));
            topic.check()?;
        }
        eventually("abandoned files are deleted", || {
            topic.load()?.check_files(2 * MAX_FILES, 3)
        })?;
    }
    Ok(())
}

/// An update changes the partition column, and a tombstone lacks it (debezium-server-iceberg 248, iceberg-kafka-connect 318).
pub fn upserts() -> Result<()> {
    let mut broker = Broker::start(OPTIONS)?;
    let mut topic = Topic::on(
        &broker,
        "accounts",
        &[ENABLE, COMPACT, ("iceberg.partition.by", "region")],
    )?;
    let schema = topic.register_schema()?;
    let put = |key: &str, region: &str| record(key, Some(avro(schema, region)));
    topic.produce(vec![
        put("a", "eu"),
        put("b", "eu"),
        put("c", "eu"),
        put("c", "us"),
        put("", "eu"),
        record("absent", None),
    ])?;
    topic.check()?;
    topic.produce(vec![
        put("a", "us"),
        record("b", None),
        put("d", "eu"),
        record("d", None),
    ])?;
    topic.check()?;
    let entries = topic.load()?.entries()?;
    ensure!(
        entries
            .iter()
            .any(|entry| entry.file.partition != entries[0].file.partition),
        "the table is not partitioned"
    );

    broker.end(Signal::KILL)?;
    broker.launch()?;
    topic.produce(vec![put("b", "asia"), record("c", None)])?;
    topic.check()?;
    topic.set(&[("iceberg.partition.by", "bucket(2,kafka_key)")])?;
    topic.produce(vec![put("a", "eu"), put("c", "eu")])?;
    topic.check()?;
    topic.produce(["a", "b", "c", ""].map(|key| record(key, None)).to_vec())?;
    topic.check()
}

pub fn dead_letters() -> Result<()> {
    let mut broker = Broker::start(OPTIONS)?;
    let mut topic = Topic::on(
        &broker,
        "orders",
        &[ENABLE, ("iceberg.value.format", "schema")],
    )?;
    let schema = topic.register_schema()?;
    let good = avro(schema, "eu");
    let truncated = &good.0[..good.0.len() - 1];
    let bad = [
        Blob::from("no schema id"),
        avro(999_999, "eu"),
        Blob(truncated.to_vec()),
        Blob([truncated, &[0xff]].concat()),
    ];
    let mut expected = Vec::new();
    for is_killed in [true, false] {
        for value in &bad {
            topic.produce(vec![
                record("good", Some(good.clone())),
                record("bad", Some(value.clone())),
            ])?;
            expected.extend(topic.committed.pop());
        }
        if is_killed {
            broker.end(Signal::KILL)?;
            broker.launch()?;
        }
    }
    topic.check()?;
    topic.wait_for_status(&|status| {
        status["dead_letters"] == expected.len() && status["lag"] == 0
    })?;
    eventually("each bad record has one dead letter", || {
        let rows = topic.catalog.load("orders_dlq")?.rows()?;
        ensure!(rows.iter().map(|row| &row.record).eq(&expected), "{rows:?}");
        let reasons: Vec<&String> = rows
            .iter()
            .filter_map(|row| row.columns.get("error"))
            .collect();
        ensure!(
            reasons.len() == rows.len() && reasons[1].contains("999999"),
            "{reasons:?}"
        );
        Ok(())
    })
}

/// Queries need few files (duckdb-iceberg 397), column bounds (Redpanda 30704) and `total-records` (duckdb-iceberg 633).
pub fn merging() -> Result<()> {
    let broker = Broker::start(OPTIONS)?;
    let mut topic = Topic::on(
        &broker,
        "events",
        &[
            ENABLE,
            ("iceberg.partition.by", "none"),
            ("iceberg.max.snapshots", "3"),
        ],
    )?;
    for commit in 0..MAX_FILES as i32 + 5 {
        topic.write(2 * commit..2 * commit + 2)?;
        topic.check()?;
    }
    eventually("files are merged, and have bounds", || {
        let table = topic.load()?;
        table.check_files(MAX_FILES, 3)?;
        let summary = &table
            .metadata
            .current_snapshot()
            .context("no snapshot")?
            .summary;
        ensure!(
            summary.get("total-records") == Some(&topic.committed.len().to_string()),
            "{summary:?}"
        );
        for entry in table.entries()? {
            for name in ["kafka_partition", "kafka_offset", "kafka_timestamp"] {
                let (id, metrics) = (
                    table.metadata.schema()?.field(name).context(name)?.id,
                    &entry.file.metrics,
                );
                ensure!(
                    metrics.lower_bounds.contains_key(&id)
                        && metrics.upper_bounds.contains_key(&id),
                    "{} has no bounds for {name}",
                    entry.file.path
                );
            }
        }
        Ok(())
    })?;
    topic.check()
}

pub fn first_records() -> Result<()> {
    let broker = Broker::start(OPTIONS)?;
    let reserved = Topic::on(&broker, "changes-dlq", &[])?;
    ensure!(
        reserved.set(&[ENABLE]).is_err(),
        "a topic got the name of a dead-letter table"
    );
    let mut topic = Topic::on(&broker, "changes", &[ENABLE])?;
    topic.produce(vec![record("a", None)])?;
    topic.wait_for_status(&|status| status["warnings"].to_string().contains("only tombstones"))?;
    let event = r#"{"op":"c","source":{"connector":"postgresql"},"after":{"id":1}}"#;
    topic.produce(vec![record("a", Some(event.into()))])?;
    topic
        .wait_for_status(&|status| status["mode"] == "upsert" && status["rows"] == 1)
        .map(drop)
}
