//! A broker uploads nothing to a tier that another cluster has taken over, or to a store that is not its cluster's.

use std::fs;

use anyhow::{Result, ensure};
use dohle_testkit::wait;
use rustix::process::Signal;

use super::fixture::{EARLIEST_LOCAL, LATEST, Single, Topic, with_options};
use crate::broker::Broker;
use crate::object_stores::Store;
use crate::scenarios::restore::wait_for_backup;

fn unstarted(store: &Store) -> Result<Broker> {
    let mut broker = with_options(store, Broker::unstarted)?;
    broker.set("remote.log.backup.interval.ms=200");
    Ok(broker)
}

fn wait_for_log(broker: &Broker, message: &str) -> Result<()> {
    wait::soon(message, || {
        Ok(fs::read_to_string(broker.log())?.contains(message))
    })
}

/// The original cluster starts again after `dohle restore --take-over`.
pub fn former_owner() -> Result<()> {
    let store = Store::folder()?;
    let mut former = unstarted(&store)?;
    former.launch()?;
    let stale = Topic::create(&former.address, "t", &[1], &[])?;
    stale.write_and_offload(0..6)?;
    wait_for_backup(&former)?;
    former.end(Signal::TERM)?;

    let mut owner = unstarted(&store)?;
    owner.command(&["restore", "--take-over", "--force"])?;
    owner.launch()?;
    let topic = stale.via(owner.address.clone());
    topic.wait_for_offset(LATEST, 6)?;
    topic.write_and_offload(6..12)?;
    owner.end(Signal::TERM)?;
    let before = topic.keys(&store)?;

    former.launch()?;
    stale.wait_for_offset(LATEST, 6)?;
    stale.write(6..10)?;
    wait_for_log(&former, "another cluster has taken over this directory")?;
    stale.expect_offset(EARLIEST_LOCAL, 4)?;
    former.end(Signal::TERM)?;
    let after = topic.keys(&store)?;
    ensure!(after == before, "{before:#?} became {after:#?}");

    owner.launch()?;
    topic.wait_for_offset(LATEST, 12)?;
    topic.read(0..12)
}

/// The broker is configured with the wrong store. The new topic has no segment list yet, so only the old topic reveals the mistake.
pub fn wrong_store() -> Result<()> {
    let wrong = Store::folder()?;
    let mut single = Single::on_folder()?;
    single.topic("old", &[])?.write_and_offload(0..4)?;
    single.broker.end(Signal::TERM)?;
    for (name, value) in wrong.broker_options() {
        single.broker.set(&format!("{name}={value}"));
    }
    single.broker.launch()?;
    let topic = single.topic("new", &[])?;
    topic.write(0..4)?;
    wait_for_log(
        &single.broker,
        "lacks the segments that the cluster has uploaded",
    )?;
    topic.expect_offset(EARLIEST_LOCAL, 0)?;
    let keys = topic.keys(&wrong)?;
    ensure!(keys.is_empty(), "{keys:#?}");
    Ok(())
}
