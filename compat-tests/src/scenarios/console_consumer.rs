//! dohle's `kafka-console-consumer` shares a group's partitions with a librdkafka consumer, whichever of them is the group leader.

use std::fs::{self, File};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use dohle_testkit::process::Process;
use dohle_testkit::wait;
use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rustix::process::Signal;

use super::Test;
use super::explain::Asker;
use crate::{binary, paths};

pub fn listed() -> Vec<Test> {
    vec![Test::new(
        "dohle::our_console_consumer_shares_its_group",
        shares,
    )]
}

fn shares(address: &str) -> Result<()> {
    let (name, dir) = (paths::unique("shared"), tempfile::tempdir()?);
    let asker = Asker {
        address: address.to_owned(),
    };
    asker.types(&format!("topics create {name} --partitions 2"))?;
    let (tool, out) = (
        dir.path().join("kafka-console-consumer"),
        dir.path().join("out"),
    );
    std::os::unix::fs::symlink(binary::dohle()?, &tool)?;
    let start = || -> Result<Process> {
        let mut command = Command::new(&tool);
        command.args([
            "--bootstrap-server",
            address,
            "--topic",
            &name,
            "--group",
            &name,
            "--from-beginning",
        ]);
        Ok(Process(command.stdout(File::create(&out)?).spawn()?))
    };
    let write = |value: &str| {
        let mut both =
            (0..2).map(|partition| format!("produce {name} --partition {partition} {value}"));
        both.try_for_each(|words| asker.types(&words).map(drop))
    };
    let has_read = |count: usize| {
        wait::soon("ours has read its share", || {
            Ok(fs::read_to_string(&out)?.lines().count() == count)
        })
    };
    let mut ours = start()?;
    write("alone")?;
    has_read(2)?;

    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", address)
        .set("group.id", &name);
    let other: BaseConsumer = config.set("heartbeat.interval.ms", "200").create()?;
    other.subscribe(&[&name])?;
    let other_has = |count: usize| {
        wait::soon("the other one has its share", || {
            other.poll(Duration::from_millis(50));
            Ok(other.assignment()?.count() == count)
        })
    };
    other_has(1)?;
    write("shared")?;
    has_read(3)?;

    // On SIGTERM the consumer commits and leaves the group, so the next one reads no duplicates.
    ours.signal(Signal::TERM)?;
    ensure!(ours.0.wait()?.code() == Some(143), "not as a shell has it");
    ensure!(fs::read_to_string(&out)? == "alone\nalone\nshared\n");
    let described = asker.types(&format!("groups describe {name} --json"))?;
    ensure!(described.contains("\"committed\":2"), "{described}");
    other_has(2)?;
    let _again = start()?;
    other_has(1)?;
    write("last")?;
    wait::soon("ours has read on", || {
        let read = fs::read_to_string(&out)?;
        ensure!(!read.contains("alone"), "{read}");
        Ok(read.contains("last"))
    })
}
