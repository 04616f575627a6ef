//! The journal on a volume of its own (`log.durable.journal.dir`), across crashes, moves and an operator's slips.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use dohle_testkit::wait;
use rustix::process::Signal;

use super::{OnBroker, Test};
use crate::broker::Broker;
use crate::spoken;
use crate::swarm::node::copy_dir;

pub fn listed() -> Vec<Test> {
    let scenarios: &[(&str, OnBroker)] = &[
        ("moves_there_and_back_after_crashes", moves),
        ("a_missing_or_stale_volume_stops_the_start", wrong_volume),
        ("a_copy_of_the_log_directory_leaves_the_journal_alone", copy),
    ];
    let test = |&(name, scenario)| Test::new(format!("journal_volume::{name}"), scenario);
    scenarios.iter().map(test).map(Test::ours_only).collect()
}

struct Journaled {
    broker: Broker,
    written: Vec<String>,
}

impl Journaled {
    fn start() -> Result<Self> {
        let broker = Broker::unstarted(&["log.durable.journal.bytes=1048576"])?;
        let written = Vec::new();
        let mut own = Self { broker, written };
        own.use_volume("first");
        own.broker.launch()?;
        spoken::create(&own.broker.address, "orders", &[1], &[])?;
        Ok(own)
    }

    fn volume(&self, name: &str) -> PathBuf {
        self.broker.data_dir().with_file_name(name)
    }

    fn use_volume(&mut self, name: &str) {
        let option = format!("log.durable.journal.dir={}", self.volume(name).display());
        self.broker.set(&option);
    }

    fn link(&self) -> PathBuf {
        self.broker.data_dir().join("durable-0.journal")
    }

    /// Writes records until the journal has one of them, and kills the broker.
    fn write_and_crash(&mut self) -> Result<()> {
        let link = self.link();
        wait::soon("the journal has a record", || {
            let values = [format!("record {}", self.written.len())];
            spoken::write(&self.broker.address, "orders", -1, &values)?;
            self.written.extend(values);
            Ok(fs::read(&link).is_ok_and(|bytes| bytes.starts_with(b"DJG1")))
        })?;
        self.broker.end_anyhow(Signal::KILL)
    }

    fn launch_and_verify(&mut self) -> Result<()> {
        self.broker.launch()?;
        let read = spoken::read(&self.broker.address, "orders")?;
        ensure!(read == self.written, "{read:?}");
        Ok(())
    }
}

fn ensure_no_start(broker: &mut Broker, reason: &str) -> Result<()> {
    fs::write(broker.log(), "")?;
    broker.spawn()?;
    wait::soon("the broker exits", || broker.has_ended())?;
    broker.end_anyhow(Signal::KILL)?;
    let log = fs::read_to_string(broker.log())?;
    ensure!(log.contains(reason), "{log}");
    Ok(())
}

/// The number of journal folders.
fn entries(dir: &Path) -> Result<usize> {
    let entries = fs::read_dir(dir)?.flatten();
    Ok(entries.filter(|entry| entry.path().is_dir()).count())
}

fn moves(_shared: &str) -> Result<()> {
    let mut own = Journaled::start()?;
    // The last replayed journal of each volume is kept.
    for (name, folders) in [("first", 2), ("first", 2), ("second", 1)] {
        own.write_and_crash()?;
        own.use_volume(name);
        own.launch_and_verify()?;
        let file = fs::read_link(own.link())?;
        ensure!(file.starts_with(own.volume(name)), "{file:?}");
        ensure!(entries(&own.volume(name))? == folders);
    }
    own.write_and_crash()?;
    own.broker.set("log.durable.journal.dir=");
    own.launch_and_verify()?;
    ensure!(!own.link().is_symlink(), "the journal has not returned");
    ensure!(entries(&own.volume("first"))? + entries(&own.volume("second"))? == 2);
    own.write_and_crash()?;
    own.launch_and_verify()
}

fn wrong_volume(_shared: &str) -> Result<()> {
    let mut own = Journaled::start()?;
    let [volume, stale, unmounted] = ["first", "stale", "unmounted"].map(|name| own.volume(name));
    own.write_and_crash()?;
    copy_dir(&volume, &stale)?;
    own.launch_and_verify()?;
    own.write_and_crash()?;
    fs::rename(&volume, &unmounted)?;
    ensure_no_start(&mut own.broker, "the journal file is missing")?;
    fs::rename(&stale, &volume)?;
    ensure_no_start(&mut own.broker, "the journal file is missing")?;
    fs::remove_dir_all(&volume)?;
    fs::rename(&unmounted, &volume)?;
    own.launch_and_verify()?;
    // After a clean shutdown, the segments have every record.
    own.broker.end(Signal::TERM)?;
    ensure!(!own.link().is_symlink() && entries(&volume)? == 1);
    fs::remove_dir_all(&volume)?;
    own.launch_and_verify()?;
    let log = fs::read_to_string(own.broker.log())?;
    ensure!(log.contains("has no volume of its own"), "{log}");
    Ok(())
}

fn copy(_shared: &str) -> Result<()> {
    let mut own = Journaled::start()?;
    own.write_and_crash()?;
    let mut rehearsal = Journaled {
        broker: Broker::unstarted(&[])?,
        written: own.written.clone(),
    };
    copy_dir(&own.broker.data_dir(), &rehearsal.broker.data_dir())?;
    rehearsal.launch_and_verify()?;
    own.launch_and_verify()
}
