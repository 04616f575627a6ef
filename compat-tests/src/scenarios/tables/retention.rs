//! Tables together with tiered storage, retention, compaction and topic deletion.

use anyhow::{Result, ensure};
use dohle_testkit::wait;

use super::fixture::{COMPACT, ENABLE, OPTIONS, Topic, record, wait_for_text};
use crate::broker::Broker;
use crate::scenarios::tiered::fixture::{
    self as tiered, EARLIEST_LOCAL, RELEASE_LOCAL, Single, wait_for,
};
use crate::spoken;

const SMALL_SEGMENTS: (&str, &str) = ("internal.segment.bytes", "1024");
const EXPIRE: (&str, &str) = ("retention.ms", "1");
const KEEP: (&str, &str) = ("retention.ms", "-1");

fn wait_for_start(broker: &Broker, topic: &Topic, offset: i64) -> Result<()> {
    wait_for("retention deletes the records", offset, || {
        spoken::start(&broker.address, topic.name)
    })
}

pub fn remote_tier() -> Result<()> {
    let single = Single::on_folder()?;
    let mut topic = Topic::on(
        &single.broker,
        "events",
        &[
            ("remote.storage.enable", "true"),
            SMALL_SEGMENTS,
            RELEASE_LOCAL,
        ],
    )?;
    let log = tiered::Topic {
        at: single.broker.address.clone(),
        name: topic.name.to_owned(),
        value_bytes: 300,
    };
    log.write(0..12)?;
    log.wait_for_offset(EARLIEST_LOCAL, 10)?;
    topic.set(&[ENABLE])?;
    topic.consume(12)?;
    topic.check()?;
    let objects = single.store.objects()?;
    ensure!(
        objects.iter().any(|(key, _)| key.ends_with(".parquet")),
        "the table is not in the bucket: {objects:?}"
    );
    // Rows outlive their records.
    topic.set(&[EXPIRE])?;
    wait_for_start(&single.broker, &topic, 12)?;
    topic.write(0..5)?;
    topic.check()
}

/// Two topics cannot write their tables, because their table name is taken.
pub fn waits() -> Result<()> {
    let broker = Broker::start(OPTIONS)?;
    let mut owner = Topic::on(&broker, "taken", &[ENABLE])?;
    owner.write(0..5)?;
    owner.check()?;
    let taken = ("iceberg.table.name", "taken");
    let mut held = Topic::on(&broker, "held", &[ENABLE, EXPIRE, taken])?;
    held.write(0..10)?;
    held.wait_for_status(&|status| status["error"].to_string().contains("still writes"))?;
    let mut limited = Topic::on(
        &broker,
        "limited",
        &[ENABLE, EXPIRE, taken, ("iceberg.retention.wait.ms", "500")],
    )?;
    limited.write(0..10)?;
    wait_for_start(&broker, &limited, 10)?;
    ensure!(
        spoken::start(&broker.address, held.name)? == 0,
        "retention did not wait for the table"
    );

    held.set(&[("iceberg.table.name", held.table)])?;
    held.check()?;
    wait_for_start(&broker, &held, 10)?;
    owner.check()
}

/// The table continues after retention or compaction has removed its next records (Redpanda 27393 and 24222).
pub fn removed_while_disabled() -> Result<()> {
    let broker = Broker::start(OPTIONS)?;
    let mut topic = Topic::on(&broker, "expiring", &[ENABLE])?;
    topic.write(0..10)?;
    topic.check()?;
    topic.disable()?;
    topic.write(10..25)?;
    topic.set(&[EXPIRE])?;
    wait_for_start(&broker, &topic, 25)?;
    topic.committed.truncate(10);
    topic.set(&[KEEP, ENABLE])?;
    topic.write(25..30)?;
    topic.check()?;
    let status = topic.wait_for_status(&|status| status["missing_offsets"] == 15)?;
    let gap = &status["gaps"][0];
    ensure!(
        gap["from"] == 10 && gap["to"] == 25 && gap["cause"] == "deleted",
        "{status}"
    );

    let mut topic = Topic::on(
        &broker,
        "compacted",
        &[
            ENABLE,
            COMPACT,
            ("segment.ms", "10"),
            ("min.cleanable.dirty.ratio", "0"),
        ],
    )?;
    let put = |key: &str, value: &str| record(key, Some(value.into()));
    topic.produce(vec![
        put("a", "first"),
        put("b", "first"),
        put("c", "first"),
    ])?;
    topic.check()?;
    topic.disable()?;
    topic.produce(vec![
        put("a", "overwritten"),
        put("a", "last"),
        record("b", None),
    ])?;
    wait::soon("compaction removes a record", || {
        topic.produce(vec![put("d", "rolls the segment")])?;
        let values = spoken::read(&broker.address, topic.name)?;
        let has = |text: &str| values.iter().any(|value| value == text);
        Ok(has("last") && !has("overwritten"))
    })?;
    topic.set(&[ENABLE])?;
    topic.check()
}

pub fn trim() -> Result<()> {
    let broker = Broker::start(OPTIONS)?;
    let mut topic = Topic::on(&broker, "events", &[ENABLE])?;
    topic.write(0..10)?;
    topic.check()?;
    topic.set(&[("iceberg.commit.interval.ms", "3600000")])?;
    let sample = "dohle_table_commit_interval_seconds{topic=\"events\"} 3600";
    wait_for_text(sample, || broker.http_get("/metrics"))?;
    // The change starts one more step, which should not find the next records.
    std::thread::sleep(std::time::Duration::from_millis(300));
    topic.write(10..15)?;
    broker.client_command(&["topics", "truncate", "events", "--yes"])?;
    topic.check()
}

pub fn topic_deletion() -> Result<()> {
    let broker = Broker::start(OPTIONS)?;
    for (name, is_broken) in [("complete", false), ("broken", true)] {
        let mut topic = Topic::on(&broker, name, &[ENABLE])?;
        topic.write(0..10)?;
        topic.check()?;
        topic.set(&[("iceberg.commit.interval.ms", "3600000")])?;
        let sample = format!("dohle_table_commit_interval_seconds{{topic=\"{name}\"}} 3600");
        wait_for_text(&sample, || broker.http_get("/metrics"))?;
        // The change starts one more step, which should not find the next records.
        std::thread::sleep(std::time::Duration::from_millis(300));
        if is_broken {
            for file in topic.load()?.stored_files() {
                std::fs::write(file, "damaged")?;
            }
        }
        topic.write(10..15)?;
        if is_broken {
            let refused = broker.client_command(&["topics", "delete", name]);
            ensure!(
                refused.is_err_and(|error| format!("{error:#}").contains("lacks the last records")),
                "the deletion has outrun the table"
            );
            topic.set(&[("iceberg.retention.wait.ms", "0")])?;
        }
        broker.client_command(&["topics", "delete", name])?;
        if is_broken {
            wait_for_text(
                "topic broken: partition 0: offsets 10 to 14 were deleted",
                || broker.client_command(&["explain"]),
            )?;
        } else {
            topic.check()?;
            let statuses = topic.catalog.get("/tables")?;
            ensure!(statuses[0]["gaps"][0].is_null(), "{statuses}");
        }
    }
    Ok(())
}
