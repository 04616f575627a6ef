//! A single broker repairs a compacted topic from the backup in the bucket.

use anyhow::{Result, ensure};

use super::fixture::{wait_for, with_options};
use crate::broker::Broker;
use crate::object_stores::Store;
use crate::scenarios::damage::flip_text;
use crate::scenarios::metadata_recovery::{expect, run};
use crate::scenarios::restore::wait_for_backup;

/// The damage is found while the object store is down, and the damaged block also contains a record that the backup lacks.
pub fn compacted() -> Result<()> {
    let mut store = Store::folder()?;
    let mut broker = with_options(&store, Broker::unstarted)?;
    broker.set("remote.log.backup.interval.ms=200");
    broker.launch()?;
    run(
        &broker,
        "topics create table --partitions 1 --config cleanup.policy=compact",
    )?;
    run(&broker, "produce table --key a first")?;
    run(&broker, "produce table --key b second")?;
    wait_for_backup(&broker)?;
    store.stop()?;
    run(&broker, "produce table --key c third")?;
    broker.wait_for_segment_files()?;
    flip_text(&broker.data_dir().join("table-0"), "second")?;
    let verify = || {
        broker
            .command(&["log", "verify"])
            .unwrap_or_else(|error| format!("{error:#}"))
    };
    let advice = verify();
    ensure!(
        advice.contains("the object store may have a good copy") && !advice.contains("skip"),
        "{advice}"
    );
    store.start()?;
    wait_for("the repair ends", true, || {
        Ok(verify().contains("no damage found"))
    })?;
    expect(&broker, "consume table --raw", "first\nsecond\nthird")
}
