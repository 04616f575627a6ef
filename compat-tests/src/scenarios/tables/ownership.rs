//! A table belongs to one topic of one cluster, until an operator takes it over or drops it.

use anyhow::{Result, ensure};
use dohle_testkit::wait::eventually;
use rustix::process::Signal;

use super::fixture::{ENABLE, OPTIONS, Topic, wait_for_text};
use crate::broker::Broker;
use crate::object_stores::Store;
use crate::scenarios::tiered::copies::{copy_files, unstarted, wait_until_read_only};
use crate::scenarios::tiered::fixture::wait_for;
use crate::spoken;
use crate::table_scanner::{Catalog, TABLES_PATH};

pub fn recreation() -> Result<()> {
    let broker = Broker::start(OPTIONS)?;
    let recreate = |previous: &Topic| -> Result<Topic> {
        spoken::delete(&broker.address, previous.name)?;
        let mut topic = Topic::on(&broker, previous.name, &[ENABLE])?;
        topic.write(100..120)?;
        topic.wait_for_ownership_error()?;
        previous.check()?;
        Ok(topic)
    };
    let mut first = Topic::on(&broker, "events", &[ENABLE])?;
    first.write(0..10)?;
    first.check()?;

    let mut second = recreate(&first)?;
    broker.command(&["tables", "drop", "events", "--yes"])?;
    second.check()?;

    let mut third = recreate(&second)?;
    broker.command(&["tables", "take-over", "events", "--yes"])?;
    second.committed.extend_from_slice(&third.committed);
    second.check_unordered()?;

    third.table = "temporary";
    third.set(&[
        ("iceberg.table.name", third.table),
        ("iceberg.delete.with.topic", "true"),
    ])?;
    third.check()?;
    let table = third.load()?;
    spoken::delete(&broker.address, third.name)?;
    wait_for("the table and its files are deleted", (404, 0), || {
        let (status, _) = third
            .catalog
            .send(&format!("GET {TABLES_PATH}/temporary"))?;
        Ok((status, table.stored_files().len()))
    })
}

/// Returns two stopped brokers. The original and the table have 20 records, and the copy has the first 10.
fn original_and_copy(store: &Store) -> Result<(Broker, Broker, Topic)> {
    let (mut original, mut copy) = (unstarted(store)?, unstarted(store)?);
    // The copy's catalog is stale, so a sweep by the copy would delete the original's newer files.
    copy.set("iceberg.cleanup.interval.ms=100");
    original.launch()?;
    let mut topic = Topic::on(&original, "events", &[ENABLE])?;
    topic.write(0..10)?;
    topic.check()?;
    original.end(Signal::TERM)?;
    copy_files(&original.data_dir(), &copy.data_dir())?;
    original.launch()?;
    topic.write(10..20)?;
    topic.check()?;
    original.end(Signal::TERM)?;
    Ok((original, copy, topic))
}

pub fn copied_cluster() -> Result<()> {
    let store = Store::folder()?;
    let (mut original, mut copy, mut topic) = original_and_copy(&store)?;
    let before = store.objects()?;
    copy.command(&["standalone", "--yes"])?;
    copy.launch()?;
    copy.client_command(&["produce", "events", "written-to-the-copy"])?;
    let catalog = Catalog::at(copy.http_address()?);
    wait_until_read_only(&copy)?;
    wait_for_text("failing", || {
        Ok(catalog.status("events")?["state"].to_string())
    })?;
    // The command may fail, or remove the table from the copy's catalog. It must not delete the original's files.
    let outcome = copy.command(&["tables", "drop", "events", "--yes"]);
    ensure!(
        store.objects()? == before,
        "the copy changed the bucket; drop: {outcome:?}"
    );

    original.launch()?;
    topic.write(20..30)?;
    topic.check()
}

/// The table keeps the rows that the restored log has lost, and also gets the new records at their offsets. The original then takes the table back.
pub fn restored_cluster() -> Result<()> {
    let store = Store::folder()?;
    let (mut original, mut copy, mut topic) = original_and_copy(&store)?;
    copy.command(&["standalone", "--yes", "--take-over", "--force"])?;
    copy.launch()?;
    topic.connect(&copy.address, copy.http_address()?)?;
    topic.write(100..115)?;
    topic.wait_for_ownership_error()?;
    copy.command(&["tables", "take-over", "events", "--yes"])?;
    topic.check_unordered()?;
    topic.wait_for_status(&|status| status["gaps"][0]["cause"] == "truncated")?;
    copy.end(Signal::TERM)?;

    // The original has lower leader epochs, and reaches the copy's end offset. Disabling the table discards its published offsets.
    original.launch()?;
    wait_until_read_only(&original)?;
    topic.connect(&original.address, original.http_address()?)?;
    topic.disable()?;
    topic.write(200..205)?;
    original.command(&["bucket", "take-over", "--yes", "--force"])?;
    topic.set(&[ENABLE])?;
    eventually("the original takes the table back", || {
        original.command(&["tables", "take-over", "events", "--yes"])
    })?;
    topic.check_unordered()
}
