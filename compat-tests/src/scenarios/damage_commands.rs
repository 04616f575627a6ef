//! The scrubber, `dohle log verify` and `dohle log skip`, and the data directory across a rollback.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::wait;
use rustix::process::Signal;
use serde_json::json;

use super::Test;
use super::damage::{Fault, Outcome, files, flip_text, log_command, metric, outcome, stop};
use super::explain::Asker;
use super::rolling::{start_older, with_older};
use crate::broker::run_dohle;
use crate::ensemble::{Cluster, Nodes as _};
use crate::spoken::{self, settled};

const NO_SCRUBBER: &str = "log.scrub.max.bytes.per.second=0";
const RECORDS: usize = 60;
const COMPACTED: &[(&str, &str)] = &[
    ("internal.segment.bytes", "1024"),
    ("cleanup.policy", "compact"),
    ("min.cleanable.dirty.ratio", "0"),
];

pub fn listed() -> Vec<Test> {
    vec![
        Test::new("damage::running_brokers_repair_each_other", |_| running()).ours_only(),
        Test::new("damage::verify_only_reads_a_stopped_broker", |_| stopped()).ours_only(),
        Test::new("damage::skip_gives_up_the_last_copy", |_| skip()).ours_only(),
        Test::new("damage::skip_keeps_transaction_outcomes", |_| {
            skip_markers()
        })
        .ours_only(),
        Test::new("damage::two_compacted_logs_are_replaced_at_once", |_| {
            compacted()
        })
        .ours_only(),
        Test::new("damage::skip_keeps_what_a_lagging_replica_has", |_| {
            skip_with_lagging_replica()
        })
        .ours_only(),
        Test::new("damage::skip_chooses_one_of_two_compacted_logs", |_| {
            skip_in_one_of_two_logs()
        })
        .ours_only(),
        with_older("damage::rollback_and_second_upgrade", rollback),
    ]
}

/// Writes `TOPIC-0`, `TOPIC-1` and so on, one batch each, in several segments.
fn fill(cluster: &Cluster, topic: &str, replicas: &[u16]) -> Result<Vec<String>> {
    let (address, values) = (cluster.address(1), spoken::values(topic, RECORDS));
    spoken::create(
        &address,
        topic,
        replicas,
        &[("internal.segment.bytes", "1024")],
    )?;
    spoken::write(&address, topic, -1, &values)?;
    Ok(values)
}

fn folder(cluster: &Cluster, node: u16, topic: &str) -> PathBuf {
    cluster.data_dir(node).join(format!("{topic}-0"))
}

fn expect(
    Outcome { is_success, text }: Outcome,
    should_succeed: bool,
    parts: &[&str],
) -> Result<()> {
    ensure!(
        is_success == should_succeed && parts.iter().all(|part| text.contains(part)),
        "expected success: {should_succeed}, and {parts:?}, in:\n{text}"
    );
    Ok(())
}

/// Reads with librdkafka's defaults, which check no CRC, until the last of `expected` has arrived.
fn check_records(cluster: &Cluster, topic: &str, expected: &[String]) -> Result<()> {
    use rdkafka::consumer::{BaseConsumer, Consumer as _};
    use rdkafka::error::KafkaError::MessageConsumption;
    use rdkafka::types::RDKafkaErrorCode::BrokerTransportFailure;
    use rdkafka::{ClientConfig, Message as _, Offset, TopicPartitionList};
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", cluster.bootstrap())
        .set("group.id", "reader")
        .set("enable.auto.commit", "false")
        .create()?;
    let mut assignment = TopicPartitionList::new();
    assignment.add_partition_offset(topic, 0, Offset::Beginning)?;
    consumer.assign(&assignment)?;
    let mut read = Vec::new();
    let deadline = std::time::Instant::now() + 2 * wait::SOON;
    while read.last() != expected.last() {
        ensure!(
            std::time::Instant::now() < deadline,
            "no record after {read:?}"
        );
        let record = consumer
            .poll(wait::SOON)
            .with_context(|| format!("no record after {read:?}"))?;
        // The client reports each failed connection to a node that is down.
        let record = match record {
            Err(MessageConsumption(BrokerTransportFailure)) => continue,
            record => record?,
        };
        read.push(String::from_utf8_lossy(record.payload().unwrap_or_default()).into_owned());
    }
    ensure!(read == expected, "{read:?}");
    Ok(())
}

fn wait_until_repaired(segment: &Path, text: &str) -> Result<()> {
    wait::soon("the segment is repaired", || {
        let bytes = fs::read(segment).unwrap_or_default();
        Ok(bytes
            .windows(text.len())
            .any(|found| found == text.as_bytes()))
    })
}

/// A consumer, the command and the scrubber each find a flipped bit.
fn running() -> Result<()> {
    let cluster = Cluster::start(3, &[NO_SCRUBBER, "auto.rebalance.enable=false"])?;
    cluster.wait_until_whole()?;
    let values = fill(&cluster, "t", &[1, 2, 3])?;

    // The broker trusts bytes that it has just written, unless the file's modification time changes.
    let segment = flip_text(&folder(&cluster, 1, "t"), "t-20")?;
    std::thread::sleep(std::time::Duration::from_millis(50));
    fs::File::open(&segment)?.set_modified(SystemTime::now())?;
    check_records(&cluster, "t", &values)?;
    wait_until_repaired(&segment, "t-20")?;

    let segment = flip_text(&folder(&cluster, 2, "t"), "t-30")?;
    let name = segment.file_name().context("no name")?.to_string_lossy();
    expect(
        log_command(&cluster, 2, "verify --topic t")?,
        true,
        &[&name, "30-30", "all damage repaired"],
    )?;
    expect(
        log_command(&cluster, 2, "verify")?,
        true,
        &["no damage found"],
    )?;
    expect(
        log_command(&cluster, 2, "verify --topic t --partition 1")?,
        false,
        &["no online replica of t-1"],
    )?;
    expect(
        log_command(&cluster, 2, "verify --offline")?,
        false,
        &["in use by a running broker"],
    )?;

    let segment = flip_text(&folder(&cluster, 3, "t"), "t-40")?;
    let scrubbed = || {
        metric(
            &cluster.http_get(3, "/metrics")?,
            "dohle_log_scrubbed_bytes_total",
        )
    };
    ensure!(scrubbed()? == 0.0, "a disabled scrubber has run");
    let args = format!(
        "configs set broker/3 log.scrub.max.bytes.per.second=8388608 --bootstrap-server {}",
        cluster.address(3)
    );
    expect(dohle(&cluster, &args)?, true, &[])?;
    wait_until_repaired(&segment, "t-40")?;
    ensure!(scrubbed()? > 0.0);
    // The partition is idle, so the repaired followers must report that they are intact.
    super::replication::wait_until_in_sync(&cluster, "t")
}

fn write_keyed(address: &str, key: &str, value: &str) -> Result<()> {
    let batch = json!({"records": [{"key": key, "value": value, "timestamp": "now"}]});
    let topics = json!([{"name": "t", "partition_data": [{"records": batch}]}]);
    let request = json!({"acks": -1, "timeout_ms": 30_000, "topic_data": topics});
    settled(address, "Produce", 9, &request).map(drop)
}

fn wait_until_cleaned(cluster: &Cluster, node: u16) -> Result<()> {
    let first = folder(cluster, node, "t").join("00000000000000000000.log");
    wait::soon("the log is cleaned", || {
        let bytes = fs::read(&first);
        Ok(bytes.is_ok_and(|bytes| !String::from_utf8_lossy(&bytes).contains("superseded")))
    })
}

/// The in-sync replicas of a cleaned log have two damaged records. The third replica has the first one, and cannot fetch past the second.
fn skip_with_lagging_replica() -> Result<()> {
    let cluster = Cluster::start(3, &[NO_SCRUBBER, "log.cleaner.backoff.ms=100"])?;
    cluster.wait_until_whole()?;
    let (address, mut values) = (cluster.address(1), spoken::values("t", RECORDS));
    spoken::create(&address, "t", &[1, 2, 3], COMPACTED)?;
    spoken::end(&address, "t")?;
    write_keyed(&address, "t-0", "superseded")?;
    for value in &values {
        if value == "t-20" {
            (1..=3).try_for_each(|node| wait_until_cleaned(&cluster, node))?;
            stop(&cluster, 3, Signal::TERM)?;
        }
        write_keyed(&address, value, value)?;
    }
    for node in [2, 1] {
        stop(&cluster, node, Signal::TERM)?;
        let folder = folder(&cluster, node, "t");
        for text in ["t-3", "t-30"] {
            flip_text(&folder, text)?;
        }
        // A checksum would allow a repair in place.
        files(&folder, "manifest")
            .iter()
            .try_for_each(fs::remove_file)?;
    }
    cluster.restart_all()?;
    cluster.wait_until_whole()?;
    let skip = "skip --topic t --partition 0";
    for node in [1, 2] {
        wait::soon("the preview keeps only the first record", || {
            log_command(&cluster, node, "verify --topic t")?;
            let parts = ["Offsets 4-4 will not be skipped", "  31-31  in"];
            let preview = log_command(&cluster, node, skip)?;
            Ok(expect(preview, false, &parts).is_ok())
        })?;
    }
    let asker = Asker {
        address: address.clone(),
    };
    let advised = asker.advised("t", "is damaged", "log skip")?;
    ensure!(advised == format!("log {skip}"), "{advised}");
    // Either broker may lead, and no number of skips may discard the first record.
    wait::soon("both logs are repaired", || {
        let mut are_intact = true;
        for node in [1, 2] {
            log_command(&cluster, node, &format!("{skip} --yes"))?;
            are_intact &= log_command(&cluster, node, "verify --topic t")?.is_success;
        }
        Ok(are_intact)
    })?;
    spoken::shown(&address, "t", |shown| shown.in_sync == 3)?;
    asker.await_end("t", "is damaged")?;
    values.remove(30);
    check_records(&cluster, "t", &values)
}

/// Both replicas of a cleaned log are damaged, at different offsets.
fn skip_in_one_of_two_logs() -> Result<()> {
    let cluster = Cluster::start(2, &[NO_SCRUBBER, "log.cleaner.backoff.ms=100"])?;
    cluster.wait_until_whole()?;
    let (address, mut values) = (cluster.address(1), spoken::values("t", RECORDS));
    spoken::create(&address, "t", &[1, 2], COMPACTED)?;
    spoken::end(&address, "t")?;
    write_keyed(&address, "t-0", "superseded")?;
    values
        .iter()
        .try_for_each(|value| write_keyed(&address, value, value))?;
    (1..=2).try_for_each(|node| wait_until_cleaned(&cluster, node))?;
    for (node, text) in [(2, "t-5"), (1, "t-3")] {
        stop(&cluster, node, Signal::TERM)?;
        let folder = folder(&cluster, node, "t");
        flip_text(&folder, text)?;
        files(&folder, "manifest")
            .iter()
            .try_for_each(fs::remove_file)?;
    }
    cluster.restart_all()?;
    cluster.wait_until_whole()?;
    for node in [1, 2] {
        log_command(&cluster, node, "verify --topic t")?;
    }
    let asker = Asker { address };
    let advised = asker.advised(
        "t",
        "on broker 1 is damaged",
        "log skip --topic t --partition 0 --offsets",
    )?;
    let skip = advised
        .replace("log ", "")
        .replace("FIRST-LAST", "4-4 --yes");
    expect(
        log_command(&cluster, 1, &skip)?,
        true,
        &["skipped offsets 4-4"],
    )?;
    asker.await_end("t", "is damaged")?;
    values.remove(3);
    check_records(&cluster, "t", &values)
}

/// Two replicas of a cleaned log have damage that no checksum describes. They serve all records after the third has died.
fn compacted() -> Result<()> {
    let cluster = Cluster::start(3, &[NO_SCRUBBER, "log.cleaner.backoff.ms=100"])?;
    cluster.wait_until_whole()?;
    let (address, values) = (cluster.address(3), spoken::values("t", RECORDS));
    spoken::create(&address, "t", &[3, 1, 2], COMPACTED)?;
    spoken::end(&address, "t")?;
    write_keyed(&address, "t-0", "superseded")?;
    for value in &values {
        write_keyed(&address, value, value)?;
    }
    for node in 1..=3 {
        wait_until_cleaned(&cluster, node)?;
    }
    let inode = |node: u16| fs::metadata(folder(&cluster, node, "t")).map(|found| found.ino());
    let damaged = [(1, inode(1)?), (2, inode(2)?)];
    for (node, text) in [(1, "t-3"), (2, "t-5")] {
        stop(&cluster, node, Signal::TERM)?;
        flip_text(&folder(&cluster, node, "t"), text)?;
        for manifest in files(&folder(&cluster, node, "t"), "manifest") {
            fs::remove_file(manifest)?;
        }
    }
    for node in [1, 2] {
        cluster.restart(node)?;
    }
    cluster.wait_until_whole()?;
    for (node, old) in damaged {
        wait::soon("the log is replaced", || {
            let is_intact = log_command(&cluster, node, "verify --topic t")?.is_success;
            Ok(is_intact && inode(node).is_ok_and(|new| new != old))
        })?;
        ensure!(files(&cluster.data_dir(node), "-stray").is_empty());
    }
    spoken::shown(&address, "t", |shown| shown.in_sync == 3)?;
    cluster.kill(3)?;
    spoken::shown(&cluster.address(1), "t", |shown| {
        matches!(shown.leader, Some(1 | 2))
    })?;
    check_records(&cluster, "t", &values)
}

fn dohle(cluster: &Cluster, args: &str) -> Result<Outcome> {
    let args: Vec<String> = args.split(' ').map(str::to_owned).collect();
    Ok(outcome(&run_dohle(&cluster.node_dir(1), &args)?))
}

/// The content and modification time of every file.
fn snapshot(dir: &Path, found: &mut BTreeMap<PathBuf, (Vec<u8>, SystemTime)>) -> Result<()> {
    for path in fs::read_dir(dir)?.map(|entry| entry.map(|entry| entry.path())) {
        let path = path?;
        found.insert(
            path.clone(),
            (
                fs::read(&path).unwrap_or_default(),
                path.metadata()?.modified()?,
            ),
        );
        if path.is_dir() {
            snapshot(&path, found)?;
        }
    }
    Ok(())
}

fn stopped() -> Result<()> {
    let cluster = Cluster::start(1, &[NO_SCRUBBER])?;
    for topic in ["new", "old", "gone"] {
        fill(&cluster, topic, &[1])?;
    }
    cluster.wait_for_segment_files()?;
    stop(&cluster, 1, Signal::KILL)?;
    // An unfinished write does not count as damage.
    let active = files(&folder(&cluster, 1, "new"), ".log")
        .pop()
        .context("no segment")?;
    fs::write(&active, [fs::read(&active)?, vec![7; 20]].concat())?;
    expect(
        log_command(&cluster, 1, "verify")?,
        true,
        &["3 partitions", "stopped broker: no damage found"],
    )?;
    cluster.restart(1)?;
    cluster.wait_until_whole()?;
    stop(&cluster, 1, Signal::TERM)?;
    // An earlier release has no manifest.
    files(&folder(&cluster, 1, "old"), "manifest")
        .iter()
        .try_for_each(fs::remove_file)?;
    expect(
        log_command(&cluster, 1, "verify")?,
        true,
        &["no damage found"],
    )?;

    let mut parts = vec![
        "gone-0".to_owned(),
        format!("0-{}", RECORDS - 1),
        "50-50".to_owned(),
        "51-51".to_owned(),
    ];
    Fault::Missing.apply(&folder(&cluster, 1, "gone"))?;
    for (topic, text) in [("new", "new-50"), ("old", "old-51")] {
        let folder = folder(&cluster, 1, topic);
        let missing = files(&folder, ".log").swap_remove(1);
        Fault::Missing.apply(&missing)?;
        let damaged = [missing, flip_text(&folder, text)?];
        parts.extend(damaged.map(|path| {
            format!(
                "{topic}-0/{}",
                path.file_name().unwrap_or_default().display()
            )
        }));
    }
    Fault::Flipped.apply(&files(&folder(&cluster, 1, "new"), ".timeindex")[0])?;
    parts.push("0.timeindex".to_owned());
    let (mut before, mut after) = (BTreeMap::new(), BTreeMap::new());
    snapshot(&cluster.data_dir(1), &mut before)?;
    let parts: Vec<&str> = parts.iter().map(String::as_str).collect();
    expect(log_command(&cluster, 1, "verify")?, false, &parts)?;
    let json = log_command(&cluster, 1, "verify --json")?.text;
    ensure!(json.matches("\"damaged\"").count() == 6, "{json}");
    snapshot(&cluster.data_dir(1), &mut after)?;
    ensure!(before == after, "the verification has changed a file");
    Ok(())
}

fn skip() -> Result<()> {
    let options = [
        NO_SCRUBBER,
        "offsets.topic.num.partitions=1",
        "auto.rebalance.enable=false",
    ];
    let cluster = Cluster::start(3, &options)?;
    cluster.wait_until_whole()?;
    let mut values = fill(&cluster, "t", &[1, 3])?;
    let skip = "skip --topic t --partition 0";
    expect(log_command(&cluster, 1, skip)?, false, &["nothing to skip"])?;

    // While the other replica is down, it may still have a copy.
    stop(&cluster, 3, Signal::TERM)?;
    for node in [1, 3] {
        flip_text(&folder(&cluster, node, "t"), &values[25])?;
    }
    expect(
        log_command(&cluster, 1, "verify --topic t")?,
        false,
        &["25-25", "waiting"],
    )?;
    expect(
        log_command(&cluster, 1, skip)?,
        false,
        &["25-25", "broker 3 may have a good copy", "--yes"],
    )?;
    ensure!(
        cluster.http_get(1, "/health/in-sync").is_err(),
        "in sync despite a pending repair"
    );
    let shrink = format!(
        "reassign move t --to 1 --replicas 1 --bootstrap-server {}",
        cluster.address(2)
    );
    expect(
        dohle(&cluster, &shrink)?,
        false,
        &["all remaining replicas are damaged", "broker 3"],
    )?;
    cluster.restart(3)?;
    wait::soon("no replica has a copy", || {
        let metrics = cluster.http_get(1, "/metrics")?;
        Ok(metric(&metrics, "dohle_log_damaged_replicas{status=\"no_copy\"}")? == 1.0)
    })?;
    for about in ["explain", "explain t-0", "explain broker 1"] {
        let explained = dohle(
            &cluster,
            &format!("{about} --bootstrap-server {}", cluster.address(1)),
        )?;
        expect(
            explained,
            false,
            &["t-0 on broker 1 is damaged", "25-25", "dohle log skip"],
        )?;
    }
    expect(
        log_command(&cluster, 1, &format!("{skip} --offsets 0-9 --yes"))?,
        false,
        &["nothing to skip"],
    )?;
    expect(
        log_command(&cluster, 1, &format!("{skip} --yes"))?,
        true,
        &["skipped offsets 25-25"],
    )?;
    values.remove(25);
    // Either replica may be the leader by now.
    wait::soon("the other replica copies the skip", || {
        Ok(log_command(&cluster, 3, "verify --topic t")?.is_success)
    })?;
    check_records(&cluster, "t", &values)?;
    skip_a_commit(&cluster)
}

/// After `dohle log skip`, a coordinator that could not load its partition works again, and still has the other groups' offsets.
fn skip_a_commit(cluster: &Cluster) -> Result<()> {
    const OFFSETS: &str = "__consumer_offsets";
    let coordinator =
        || anyhow::Ok(cluster.address(spoken::coordinator(&cluster.address(2), 0, "kept")?));
    for group in ["lost-group", "kept"] {
        spoken::commit(&coordinator()?, group, "t", 7)?;
    }
    for node in 1..=3 {
        stop(cluster, node, Signal::TERM)?;
    }
    for folder in (1..=3)
        .map(|node| folder(cluster, node, OFFSETS))
        .filter(|folder| folder.exists())
    {
        flip_text(&folder, "lost-group")?;
    }
    cluster.restart_all()?;
    cluster.wait_until_whole()?;
    let leader = spoken::shown(&cluster.address(2), OFFSETS, |shown| shown.leader.is_some())?
        .leader
        .context("no leader")?;
    expect(
        log_command(cluster, leader, &format!("verify --topic {OFFSETS}"))?,
        false,
        &[OFFSETS],
    )?;
    expect(
        log_command(
            cluster,
            leader,
            &format!("skip --topic {OFFSETS} --partition 0 --yes"),
        )?,
        true,
        &["skipped offsets"],
    )?;
    wait::soon("the coordinator loads its partition", || {
        let response = spoken::ask(
            &coordinator()?,
            "OffsetFetch",
            7,
            &spoken::offset_fetch("kept", "t"),
        )?;
        Ok(spoken::committed_in(&response) == 7)
    })
}

/// Two transaction markers are destroyed after `kill -9`. The transaction index shows that one transaction was aborted, but cannot show that the last
/// one was committed.
fn skip_markers() -> Result<()> {
    use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer as _, ThreadedProducer};
    let cluster = Cluster::start(1, &[NO_SCRUBBER, "transaction.state.log.num.partitions=1"])?;
    spoken::create(&cluster.address(1), "t", &[1], &[])?;
    let producer: ThreadedProducer<DefaultProducerContext> = rdkafka::ClientConfig::new()
        .set("bootstrap.servers", cluster.bootstrap())
        .set("transactional.id", "a")
        .create()?;
    producer.init_transactions(wait::SOON)?;
    let mut values = spoken::values("t", 7);
    for (number, value) in values.iter().enumerate() {
        producer.begin_transaction()?;
        let record = BaseRecord::<(), _>::to("t").partition(0).payload(value);
        producer.send(record).map_err(|(error, _)| error)?;
        producer.flush(wait::SOON)?;
        match number % 2 {
            0 => producer.commit_transaction(wait::SOON)?,
            _ => producer.abort_transaction(wait::SOON)?,
        }
    }
    drop(producer);
    values = values.into_iter().step_by(2).collect();
    check_records(&cluster, "t", &values)?;
    let last = spoken::values("last", 1);
    spoken::write(&cluster.address(1), "t", -1, &last)?;
    values.extend(last);
    let crash = || {
        stop(&cluster, 1, Signal::KILL)?;
        cluster.restart(1)?;
        cluster.wait_until_whole()
    };
    // The first restart empties the journal, which has a copy of the markers.
    crash()?;
    stop(&cluster, 1, Signal::KILL)?;
    let segment = &files(&folder(&cluster, 1, "t"), ".log")[0];
    let (mut bytes, mut position) = (fs::read(segment)?, 0);
    for offset in 0..14 {
        let length = u32::from_be_bytes(bytes[position + 8..position + 12].try_into()?);
        let end = position + 12 + length as usize;
        if [3, 13].contains(&offset) {
            bytes[end - 20..end].fill(0xff);
        }
        position = end;
    }
    fs::write(segment, bytes)?;
    cluster.restart(1)?;
    cluster.wait_until_whole()?;
    expect(log_command(&cluster, 1, "verify")?, false, &["no_copy"])?;

    let skip = "skip --topic t --partition 0 --yes";
    let refusal = ["skipped offsets 3-3", "from offset 12", "--transactions"];
    expect(log_command(&cluster, 1, skip)?, false, &refusal)?;
    let skip = format!("{skip} --transactions commit");
    let skipped = ["will commit", "skipped offsets 13-13"];
    expect(log_command(&cluster, 1, &skip)?, true, &skipped)?;
    check_records(&cluster, "t", &values)?;
    crash()?;
    check_records(&cluster, "t", &values)
}

/// An older release opens and modifies the current release's files. The current release then opens them again and finds no damage.
fn rollback(older: &Path) -> Result<()> {
    let cluster = Cluster::upgraded(older, 1, &[])?;
    let (address, mut values) = (cluster.address(1), fill(&cluster, "t", &[1])?);
    for (round, signal) in [Signal::TERM, Signal::KILL].into_iter().enumerate() {
        stop(&cluster, 1, signal)?;
        let mut process = start_older(&cluster, older)?;
        let more = spoken::values(&format!("older{round}"), RECORDS);
        spoken::write(&address, "t", -1, &more)?;
        values.extend(more);
        values.drain(..20);
        let topics = json!([{"name": "t", "partitions": [{"offset": 20 * (round + 1)}]}]);
        settled(
            &address,
            "DeleteRecords",
            2,
            &json!({"topics": topics, "timeout_ms": 30_000}),
        )?;
        check_records(&cluster, "t", &values)?;
        process.stop(signal, wait::SOON)?;
        expect(
            log_command(&cluster, 1, "verify")?,
            true,
            &["stopped broker: no damage found"],
        )?;
        cluster.restart(1)?;
        cluster.wait_until_whole()?;
        check_records(&cluster, "t", &values)?;
        expect(
            log_command(&cluster, 1, "verify")?,
            true,
            &["no damage found"],
        )?;
    }
    Ok(())
}
