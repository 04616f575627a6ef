//! A single broker whose metadata is damaged, lost, outdated or deleted while it runs.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::wait;
use rustix::process::Signal;

use super::{OnBroker, Test};
use crate::broker::Broker;

const AUTHORIZER: [&str; 2] = [
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found=true",
];

pub fn listed() -> Vec<Test> {
    let scenarios: [(&str, OnBroker); 6] = [
        ("a_flipped_bit_loses_nothing", flipped_bit),
        ("lost_metadata_keeps_records_and_opens_nothing", lost),
        (
            "offsets_are_found_without_their_option",
            lost_partition_count,
        ),
        ("strays_are_adopted", strays),
        ("deleted_metadata_stops_the_node", deleted_while_running),
        ("a_deleted_log_directory_goes_offline", deleted_directory),
    ];
    let test =
        |(name, scenario)| Test::new(format!("metadata_recovery::{name}"), scenario).ours_only();
    scenarios.into_iter().map(test).collect()
}

pub(super) fn run(broker: &Broker, line: &str) -> Result<String> {
    broker.client_command(&line.split(' ').collect::<Vec<_>>())
}

pub(super) fn expect(broker: &Broker, line: &str, text: &str) -> Result<()> {
    let output = run(broker, line)?;
    ensure!(output.contains(text), "{line}: expected {text} in {output}");
    Ok(())
}

/// A broker with two log directories.
fn unstarted() -> Result<Broker> {
    let mut broker = Broker::unstarted(&["offsets.topic.num.partitions=3"])?;
    AUTHORIZER.into_iter().for_each(|option| broker.set(option));
    let first = broker.data_dir().display().to_string();
    broker.set(&format!(
        "log.dirs={first},{}",
        second_dir(&broker).display()
    ));
    Ok(broker)
}

fn second_dir(broker: &Broker) -> PathBuf {
    broker.data_dir().with_extension("second")
}

fn fill(broker: &Broker) -> Result<()> {
    run(
        broker,
        "topics create orders --partitions 2 --config retention.ms=99d",
    )?;
    run(broker, "produce orders --partition 0 first")?;
    run(broker, "produce orders --partition 1 second")?;
    run(broker, "groups reset readers --topic orders --to end --yes")?;
    run(broker, "acls deny User:mallory read topic/secrets").map(drop)
}

/// A broker with a topic, group offsets and an ACL.
fn filled() -> Result<Broker> {
    let mut broker = unstarted()?;
    broker.launch()?;
    fill(&broker)?;
    Ok(broker)
}

fn check_records(broker: &Broker) -> Result<()> {
    run(broker, "produce orders --partition 1 third")?;
    let records = run(broker, "consume orders --raw")?;
    let mut records: Vec<&str> = records.lines().collect();
    records.sort_unstable();
    ensure!(records == ["first", "second", "third"], "{records:?}");
    expect(broker, "groups describe readers", "orders")
}

/// Waits until the broker exits with an error, and returns its log.
fn fails(broker: &mut Broker) -> Result<String> {
    let status = wait::until("the node exits", wait::SOON, || broker.exited())?;
    broker.end_anyhow(Signal::KILL)?;
    let log = fs::read_to_string(broker.log())?;
    ensure!(!status.success(), "{log}");
    Ok(log)
}

/// Follows the advice of a failed start, and returns the report.
fn recover(broker: &mut Broker) -> Result<String> {
    broker.spawn()?;
    let log = fails(broker)?;
    let advice = log.lines().last().unwrap_or_default();
    ensure!(advice.contains("dohle standalone"), "{log}");
    let report = broker.command(&["standalone", "--yes"])?;
    broker.launch()?;
    Ok(report)
}

fn check_nothing_is_lost(broker: &mut Broker) -> Result<()> {
    let report = recover(broker)?;
    ensure!(report.contains("metadata can be recovered"), "{report}");
    check_records(broker)?;
    expect(broker, "configs describe topic/orders", "99d")?;
    expect(broker, "acls list", "mallory")
}

fn flipped_bit(_shared: &str) -> Result<()> {
    let mut broker = filled()?;
    broker.end(Signal::TERM)?;
    let files = fs::read_dir(broker.data_dir().join("zab"))?.filter_map(Result::ok);
    let segments = files.filter(|file| file.file_name().to_string_lossy().starts_with("log."));
    let path = segments
        .map(|file| file.path())
        .min()
        .context("no segment")?;
    let mut bytes = fs::read(&path)?;
    bytes[60] ^= 1;
    fs::write(&path, bytes)?;
    check_nothing_is_lost(&mut broker)
}

fn deleted_while_running(_shared: &str) -> Result<()> {
    let mut broker = filled()?;
    fs::remove_dir_all(broker.data_dir().join("zab"))?;
    let log = fails(&mut broker)?;
    ensure!(log.contains("deleted or replaced"), "{log}");
    check_nothing_is_lost(&mut broker)
}

fn lost(_shared: &str) -> Result<()> {
    let mut broker = filled()?;
    broker.end(Signal::KILL)?;
    let dir = broker.data_dir().join("zab");
    fs::remove_dir_all(&dir)?;
    fs::create_dir(&dir)?;
    let report = recover(&mut broker)?;
    ensure!(report.contains("ACLs, SCRAM users"), "{report}");
    let read = run(&broker, "consume orders --raw");
    ensure!(read.is_err(), "anyone can read: {read:?}");
    broker.end(Signal::TERM)?;
    broker.set("super.users=User:ANONYMOUS");
    broker.launch()?;
    expect(&broker, "retention status", "retention is on hold")?;
    check_records(&broker)
}

/// The partition count of `__consumer_offsets` must be recovered from its keys, because neither the directories nor the option reveal it.
fn lost_partition_count(_shared: &str) -> Result<()> {
    let mut broker = Broker::unstarted(&["offsets.topic.num.partitions=3"])?;
    broker.launch()?;
    run(&broker, "topics create orders --partitions 1")?;
    // These groups hash to the partitions 1 and 2.
    let groups = ["a", "b"];
    for group in groups {
        run(
            &broker,
            &format!("groups reset {group} --topic orders --to end --yes"),
        )?;
    }
    broker.end(Signal::TERM)?;
    for lost in ["zab", "__consumer_offsets-0"] {
        fs::remove_dir_all(broker.data_dir().join(lost))?;
    }
    broker.set("offsets.topic.num.partitions=50");
    let report = recover(&mut broker)?;
    ensure!(report.contains("2 of 3 partitions"), "{report}");
    let has_offsets = |group| expect(&broker, &format!("groups describe {group}"), "orders");
    groups.into_iter().try_for_each(has_offsets)
}

fn strays(_shared: &str) -> Result<()> {
    let mut broker = unstarted()?;
    broker.launch()?;
    broker.end(Signal::TERM)?;
    let (dir, older) = (
        broker.data_dir().join("zab"),
        broker.data_dir().with_extension("zab"),
    );
    super::metadata_damage::copy(&dir, &older)?;
    broker.launch()?;
    fill(&broker)?;
    run(&broker, "topics create reused --partitions 1")?;
    run(&broker, "produce reused earlier")?;
    broker.end(Signal::TERM)?;
    super::metadata_damage::copy(&older, &dir)?;
    broker.launch()?;
    run(&broker, "topics create reused --partitions 1")?;
    run(&broker, "produce reused later")?;
    broker.end(Signal::TERM)?;

    ensure!(broker.command(&["log", "adopt"]).is_err(), "it did not ask");
    let report = broker.command(&["log", "adopt", "--yes"])?;
    ensure!(report.contains("topic reused: not adopted"), "{report}");
    broker.command(&["log", "adopt", "--as", "renamed", "--yes"])?;
    broker.launch()?;
    check_records(&broker)?;
    expect(&broker, "consume renamed --raw", "earlier")?;
    expect(&broker, "consume reused --raw", "later")
}

fn deleted_directory(_shared: &str) -> Result<()> {
    let broker = filled()?;
    let dir = second_dir(&broker);
    let moved = dir.with_extension("moved");
    fs::rename(&dir, &moved)?;
    super::metadata_damage::copy(&moved, &dir)?;
    wait::soon("the directory is offline", || {
        let log = fs::read_to_string(broker.log())?;
        Ok(log.contains("partitions are offline because their log directory failed"))
    })
}
