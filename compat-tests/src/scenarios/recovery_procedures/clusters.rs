//! The procedures that recover a cluster's metadata or all of its nodes, and the steps after a restore.

use std::collections::BTreeSet;
use std::time::Duration;
use std::{fs, slice, thread};

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::wait::eventually;
use rustix::process::Signal;

use super::fixture::{
    ORDERS, READERS, bucket, check, check_filled, commit, confirm, create, create_tiered,
    directories, end_retention_hold, expect_refusal, expect_text, fill, lose, new_directory, node,
    run, start, voters, wait_for_backup, wait_for_replicas, wait_until_tiered, write,
};
use super::page::Section;
use crate::broker::Broker;
use crate::object_stores::Store;
use crate::scenarios::tables::fixture::{ENABLE, Topic as Table};
use crate::scenarios::tiered::copies::copy_files;

const FROM_THE_BUCKET: &str = "All nodes, with the bucket";

/// The only voter loses its `zab` directory.
pub fn lost_metadata() -> Result<()> {
    let section = Section::named("The metadata")?;
    let mut nodes = [Broker::start(&["offsets.topic.num.partitions=1"])?];
    create(&nodes, ORDERS, 6, "-c retention.ms=-1")?;
    commit(&nodes, READERS)?;
    let compacted = "-c cleanup.policy=compact -c min.compaction.lag.ms=1d";
    create(&nodes, "accounts", 0, compacted)?;
    run(&nodes[0], "dohle produce accounts --key k kept")?;
    nodes[0].end(Signal::TERM)?;
    fs::remove_dir_all(nodes[0].data_dir().join("zab"))?;

    confirm(&nodes[0], &section.find("dohle standalone")?)?;
    nodes[0].launch()?;
    let reset = section.find("dohle configs reset")?;
    run(&nodes[0], &reset.replace("NAME", "accounts"))?;
    eventually("compaction is no longer suspended", || {
        let options = run(&nodes[0], "dohle topics describe accounts")?;
        ensure!(!options.contains("compaction.lag.ms"), "{options}");
        Ok(())
    })?;
    end_retention_hold(&nodes[0])?;
    expect_text(&run(&nodes[0], "dohle consume accounts --raw")?, "kept")?;
    check_filled(&nodes)?;

    let hold = Section::named("The retention hold")?.find("dohle configs set")?;
    run(&nodes[0], &hold)?;
    end_retention_hold(&nodes[0])
}

/// One node gets an empty disk. It is later the only survivor, so it must have recovered every record.
pub fn disk_and_majority() -> Result<()> {
    let section = Section::named("A majority of the voters")?;
    let store = Store::folder()?;
    let mut nodes = voters(&store)?;
    start(&mut nodes)?;
    fill(&nodes)?;
    nodes[0].end(Signal::TERM)?;
    fs::remove_dir_all(nodes[0].data_dir())?;
    start(&mut nodes[..1])?;
    for topic in [ORDERS, "__consumer_offsets"] {
        wait_for_replicas(&nodes[0], topic, 3)?;
    }
    lose(&mut nodes[1..])?;
    nodes[0].end(Signal::KILL)?;

    nodes[0].spawn()?;
    let status = Section::named("Recovery")?.find("dohle status")?;
    eventually("the node reports the missing quorum", || {
        expect_refusal(&nodes[0], &status, "requires a majority of the voters")
    })?;
    nodes[0].end(Signal::KILL)?;

    let (preview, step) = (section.step(1)?.find("dohle")?, section.step(2)?);
    expect_refusal(&nodes[0], &preview, "nothing was changed")?;
    let (yes, take_over) = (step.find("--yes")?, step.find("--take-over")?);
    eventually("the previous owner counts as stopped", || {
        run(&nodes[0], &format!("{preview} {yes} {take_over}"))
    })?;
    nodes[0].launch()?;
    start(&mut nodes[1..])?;
    end_retention_hold(&nodes[0])?;
    check_filled(&nodes)?;
    wait_until_tiered(&nodes, ORDERS, 6)
}

/// After the backup, the original uploads more records and creates a topic. The restored node takes over the bucket and a table while it runs.
pub fn node_backup() -> Result<()> {
    let store = Store::folder()?;
    let mut original = [node(&store)?];
    start(&mut original)?;
    fill(&original)?;
    let mut table = Table::on(&original[0], "events", &[ENABLE])?;
    table.write(0..10)?;
    table.check()?;
    original[0].end(Signal::TERM)?;
    let mut restored = node(&store)?;
    copy_files(&original[0].data_dir(), &restored.data_dir())?;
    start(&mut original)?;
    write(&original, ORDERS, 6..12)?;
    wait_until_tiered(&original, ORDERS, 10)?;
    create_tiered(&original, "newer", 4)?;
    wait_for_backup(&original)?;
    lose(&mut original)?;

    let section = Section::named("All nodes, with a node's backup")?;
    run(&restored, &section.step(2)?.find("dohle")?)?;
    restored.launch()?;
    let section = Section::named("After a restore")?;
    let status = section.find("dohle bucket status")?;
    eventually("the cluster is read-only", || {
        expect_text(&run(&restored, &status)?, "read-only")
    })?;
    let take_over = section.find("dohle bucket take-over")?;
    let report = eventually("the previous owner counts as stopped", || {
        run(&restored, &take_over)
    })?;
    // The offsets 10 and 11 were not tiered.
    check(&restored, ORDERS, 0..10)?;

    let mut words = report.split([' ', '\n', '`']);
    let saved = words.find(|word| word.contains("/before-takeover-"));
    let saved = saved.with_context(|| format!("no saved backup in {report}"))?;
    let restore = Section::named("Take the bucket over")?.find("dohle topics restore")?;
    let saved = saved.trim_end_matches([',', '.', ';']);
    run(&restored, &format!("{restore} {saved} newer"))?;
    check(&restored, "newer", 0..4)?;

    table.connect(&restored.address, restored.http_address()?)?;
    table.write(10..20)?;
    table.wait_for_ownership_error()?;
    let take_over = section.find("dohle tables take-over")?;
    run(&restored, &take_over.replace("TOPIC", "events"))?;
    table.check_unordered()?;
    end_retention_hold(&restored)?;
    write(slice::from_ref(&restored), ORDERS, 10..12)?;
    check(&restored, ORDERS, 0..12)
}

/// The new cluster must not depend on the original's directory.
pub fn copied_bucket() -> Result<()> {
    let (section, store) = (Section::named(FROM_THE_BUCKET)?, Store::folder()?);
    let mut nodes = voters(&store)?;
    start(&mut nodes)?;
    fill(&nodes)?;
    let original = new_directory(&store, &BTreeSet::new())?;
    lose(&mut nodes)?;

    let users = section.step(1)?.find("scram")?;
    nodes[0].set(&format!(
        "{users}=SCRAM-SHA-256=[name=alice,password=dummy]"
    ));
    let before = store.objects()?;
    run(&nodes[0], &section.step(2)?.find("dohle")?)?;
    let is_unchanged = store.objects()? == before && !nodes[0].data_dir().exists();
    ensure!(is_unchanged, "the dry run wrote something");
    run(&nodes[0], &section.step(3)?.find("dohle")?)?;
    fs::remove_dir_all(bucket(&store)?.join(original))?;
    nodes[0].launch()?;
    start(&mut nodes[1..])?;
    end_retention_hold(&nodes[0])?;
    expect_text(&run(&nodes[0], "dohle users list")?, "alice")?;
    check_filled(&nodes)
}

/// The restored cluster is lost too. The second takeover still needs the segments in the first cluster's directory.
pub fn two_takeovers() -> Result<()> {
    let (section, store) = (Section::named(FROM_THE_BUCKET)?, Store::folder()?);
    let mut nodes = [node(&store)?];
    start(&mut nodes)?;
    fill(&nodes)?;
    let first = new_directory(&store, &BTreeSet::new())?;
    let known = directories(&store)?;
    lose(&mut nodes)?;

    let restore = section.step(3)?.find("dohle")?;
    let restore = format!("{restore} {}", section.find("--take-over")?);
    // The command cannot succeed earlier.
    thread::sleep(Duration::from_secs(30));
    let report = eventually("the original counts as stopped", || {
        run(&nodes[0], &restore)
    })?;
    check_kept_directory(&report, &first)?;
    start(&mut nodes)?;
    check_filled(&nodes)?;
    wait_until_tiered(&nodes, ORDERS, 6)?;
    wait_for_backup(&nodes)?;
    lose(&mut nodes)?;

    let second = new_directory(&store, &known)?;
    // `--force` avoids a second wait.
    let cluster = section.find("--cluster")?.replace("DIRECTORY", &second);
    let report = run(&nodes[0], &format!("{restore} {cluster} --force"))?;
    check_kept_directory(&report, &first)?;
    // The command allows the deletion of the old backups.
    for directory in [first, second] {
        fs::remove_dir_all(bucket(&store)?.join(directory).join("backup"))?;
    }
    start(&mut nodes)?;
    end_retention_hold(&nodes[0])?;
    write(&nodes, ORDERS, 8..10)?;
    check(&nodes[0], ORDERS, 0..10)
}

fn check_kept_directory(report: &str, directory: &str) -> Result<()> {
    let warning = report.split_once("so do not delete");
    let (before, _) = warning.with_context(|| format!("no warning in {report}"))?;
    expect_text(before.lines().last().unwrap_or_default(), directory)
}
