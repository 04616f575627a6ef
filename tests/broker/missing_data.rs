//! Nodes that do not find their data, on real processes. None may start a partition or a cluster anew.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use dohle_testkit::process::{Process, printed, run};
use dohle_testkit::wait;

use crate::process::{BINARY, BrokerProcess, free_address};

fn await_output(broker: &BrokerProcess, line: &str, expected: &str) {
    let found = wait::eventually(expected, || {
        let arguments = line.split(' ').chain(["-b", broker.kafka.as_str()]);
        let text = printed(Command::new(BINARY).args(arguments));
        ensure!(text.contains(expected), "{text}");
        Ok(())
    });
    found.unwrap();
}

fn await_log(broker: &BrokerProcess, expected: &str) {
    wait::soon(expected, || Ok(broker.log().contains(expected))).unwrap();
}

fn restart(broker: &mut BrokerProcess, options: &str) {
    broker.restart(options);
    broker.wait_for("/health/ready", " 200 ");
}

fn copy(from: &Path, to: &Path) {
    run(Command::new("cp").arg("-a").args([from, to])).unwrap();
}

/// A voter, a broker that has the only replica of `single` with one record, and that broker's options.
fn with_only_replica() -> (BrokerProcess, BrokerProcess, String) {
    let voters = format!(
        "ensemble.voters=1@{} auto.rebalance.enable=false",
        free_address()
    );
    let first = BrokerProcess::start(&voters);
    let options = format!("node.id=2 {voters}");
    let second = BrokerProcess::start(&options);
    first.run("topics create single --replicas 1", "created");
    first.run("reassign move single --to 2", "");
    await_output(&first, "topics describe single --json", r#""replicas":[2]"#);
    first.run("produce single before", "");
    (first, second, options)
}

#[test]
fn an_only_replica_is_offline_until_its_volume_returns_or_its_loss_is_accepted() {
    let (first, mut second, options) = with_only_replica();
    let [data, volume] = ["data", "volume"].map(|name| second.dir.path().join(name));
    let accept = "brokers replace 2 --with 2 --accept-data-loss";
    assert!(second.stop());
    fs::rename(&data, &volume).unwrap();
    restart(&mut second, &options);
    await_output(&first, "explain", accept);

    assert!(second.stop());
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&volume, &data).unwrap();
    restart(&mut second, &options);
    await_output(&first, "consume single --raw", "before\n");

    assert!(second.stop());
    fs::rename(&data, &volume).unwrap();
    restart(&mut second, &options);
    first.run(&format!("{accept} --yes"), "LOSE");
    first.run("produce single afterward", "");
    first.run("consume single --raw", "afterward\n");

    // The first volume now lacks a record.
    assert!(second.stop());
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&volume, &data).unwrap();
    second.restart(&options);
    await_log(&second, "has the only replica of single-0");
}

#[test]
fn an_old_snapshot_of_an_only_replica_starts_only_with_consent() {
    let (first, mut second, options) = with_only_replica();
    let [data, snapshot] = ["data", "snapshot"].map(|name| second.dir.path().join(name));
    assert!(second.stop());
    copy(&data, &snapshot);
    restart(&mut second, &options);
    first.run("produce single later", "");
    second.kill();
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&snapshot, &data).unwrap();
    second.restart(&options);
    await_log(&second, "has the only replica of single-0");
    fs::write(data.join("accept-lost-records"), "").unwrap();
    restart(&mut second, &options);
    await_output(&first, "consume single --raw", "before\n");
}

#[test]
fn a_snapshot_from_before_a_flush_that_bypassed_the_journal_does_not_start() {
    let options = "log.durable.journal.dir=journal log.durable.journal.bytes=65536";
    let mut broker = BrokerProcess::start(options);
    let file = broker.dir.path().join("data/journal.run");
    let old = fs::read(&file).unwrap();
    broker.run("topics create orders", "created");
    broker.run("produce orders first", "");
    let volume = broker.dir.path().join("journal");
    let is_raised = wait::soon("the volume has a later run number", || {
        let mut entries = fs::read_dir(&volume)?.flatten();
        Ok(entries.any(|entry| fs::read(entry.path()).is_ok_and(|bytes| bytes != old)))
    });
    is_raised.unwrap();
    broker.kill();
    fs::write(&file, old).unwrap();
    broker.restart(options);
    await_log(&broker, "another volume shows a later run");
}

/// A single node with one partition of `orders` in each of two directories.
fn with_two_directories() -> (BrokerProcess, &'static str) {
    let options = "log.dirs=first,second";
    let broker = BrokerProcess::start(options);
    broker.run("topics create orders --partitions 2", "created");
    broker.run("produce orders one --partition 0", "");
    broker.run("produce orders two --partition 1", "");
    (broker, options)
}

#[test]
fn an_old_snapshot_of_the_first_of_two_directories_starts_only_with_consent() {
    let (mut broker, options) = with_two_directories();
    let [first, snapshot] = ["first", "snapshot"].map(|name| broker.dir.path().join(name));
    assert!(broker.stop());
    copy(&first, &snapshot);
    restart(&mut broker, options);
    broker.kill();
    fs::remove_dir_all(&first).unwrap();
    fs::rename(&snapshot, &first).unwrap();
    broker.restart(options);
    await_log(&broker, "another volume shows a later run");
    fs::write(first.join("accept-lost-records"), "").unwrap();
    restart(&mut broker, options);
    assert!(broker.stop());
    restart(&mut broker, options);
}

#[test]
fn the_mount_point_of_a_missing_volume_gets_no_only_replica() {
    let (mut broker, options) = with_two_directories();
    let [second, volume] = ["second", "volume"].map(|name| broker.dir.path().join(name));
    assert!(broker.stop());
    fs::rename(&second, &volume).unwrap();
    restart(&mut broker, options);
    broker.wait_for("/health/in-sync", "offline replicas: 1");
    broker.run("topics create later --partitions 2", "created");
    broker.run("produce later three --partition 0", "");
    broker.run("produce later four --partition 1", "");
    assert!(broker.stop());
    fs::remove_dir_all(&second).unwrap();
    fs::rename(&volume, &second).unwrap();
    restart(&mut broker, options);
    broker.wait_for("/health/in-sync", " 200 ");
    await_output(&broker, "consume later --raw --partition 0", "three\n");
    await_output(&broker, "consume later --raw --partition 1", "four\n");
}

#[test]
fn a_members_options_without_voters_bootstrap_no_cluster() {
    let options = "ensemble.secret=the-secret-of-this-test";
    let mut broker = BrokerProcess::spawn(options);
    await_log(&broker, "dohle: ensemble.voters: is not set");
    assert!(!broker.dir.path().join("data").exists());
    let own = free_address();
    restart(&mut broker, &format!("{options} ensemble.voters=1@{own}"));
    restart(&mut broker, &format!("{options} ensemble.listener={own}"));
}

#[test]
fn a_start_in_another_directory_creates_no_node() {
    let [home, elsewhere] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (file, log) = (home.path().join("dohle.toml"), home.path().join("log"));
    let text = "listeners = 'PLAINTEXT://127.0.0.1:0'\n'http.listen' = '127.0.0.1:0'\n";
    fs::write(&file, text).unwrap();
    let start_in = |dir: &Path| {
        Process::start(Command::new(BINARY).arg(&file).current_dir(dir), &log).unwrap()
    };
    let status = start_in(elsewhere.path()).wait_for_exit(wait::SOON);
    assert_eq!(status.unwrap().code(), Some(1));
    assert!(
        fs::read_to_string(&log)
            .unwrap()
            .contains("log.dirs: is not set")
    );
    assert!(!elsewhere.path().join("data").exists());

    let _process = start_in(home.path());
    let meta = home.path().join("data/meta.properties");
    wait::soon("the node has data", || Ok(meta.exists())).unwrap();
}

#[test]
fn an_import_on_an_emptied_voter_of_a_running_cluster_fails() {
    let voters = [1, 2, 3].map(|id| format!("{id}@{}", free_address()));
    let voters = format!("ensemble.voters={}", voters.join(","));
    let mut nodes = [1, 2, 3].map(|id| BrokerProcess::spawn(&format!("node.id={id} {voters}")));
    for node in &nodes {
        node.wait_for("/health/ready", " 200 ");
    }
    nodes[0].kill();
    let mut import = Command::new(BINARY);
    import.args([
        "import",
        "--from",
        "kafka",
        "--set",
        "log.dirs=new",
        "--set",
        &voters,
    ]);
    let text = printed(import.current_dir(nodes[0].dir.path()));
    assert!(text.contains("still running on nodes 2 and 3"), "{text}");
}

#[test]
fn a_failed_disk_fails_the_in_sync_check_and_the_shutdown() {
    let (mut broker, options) = with_two_directories();
    broker.wait_for("/health/in-sync", " 200 ");
    let [second, away] = ["second", "away"].map(|name| broker.dir.path().join(name));
    fs::rename(&second, away).unwrap();
    broker.wait_for("/health/in-sync", "offline log directories: 1");
    assert!(!broker.stop());
    assert!(broker.log().contains("dohle: unclean shutdown"));

    // A directory that is offline from the start has no logs to close.
    fs::write(&second, "not a directory").unwrap();
    restart(&mut broker, options);
    broker.wait_for("/health/in-sync", "offline log directories: 1");
    assert!(broker.stop());
}
