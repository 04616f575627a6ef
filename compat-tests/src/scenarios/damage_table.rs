//! Damages every kind of file in a log directory in every way. Clients must notice nothing, and the node must repair itself without help.
//!
//! A round fills new topics, stops one of three nodes, damages its files and starts it again. A cell is one combination of a file, a fault, and
//! whether the damaged node is the leader. For the files of a partition, each cell has its own topic, so one round covers all cells. A file that
//! belongs to the whole log directory needs one round for each fault.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::wait;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer as _, ThreadedProducer};
use rdkafka::{Message as _, Offset, TopicPartitionList};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::damage::{Fault, Outcome, files, log_command, metric, stop};
use super::{Test, only_when_long};
use crate::ensemble::{Cluster, Nodes as _};
use crate::spoken::{self, each, number, settled};

const VICTIM: u16 = 1;
const HEALED: &str = "clients noticed nothing, healed without help";
const NO_FILE: &str = "no such file, or empty";
/// Every second transaction is aborted. A segment holds two transactions.
const TRANSACTIONS: usize = 8;
const RECORDS_PER_TRANSACTION: usize = 3;
const VALUE_BYTES: usize = 300;
const SEGMENT_BYTES: &str = "2700";
/// DeleteRecords removes the records below this offset.
const LOG_START: i64 = 6;

const ACTIVE_SEGMENT: &str = "active .log";
const FOLDER: &str = "partition folder";
const PARTITION_FILES: [&str; 10] = [
    ".log",
    ACTIVE_SEGMENT,
    ".index",
    ".timeindex",
    ".txnindex",
    ".snapshot",
    "leader-epoch-checkpoint",
    "partition.metadata",
    "segments.manifest",
    FOLDER,
];
/// `FOLDER/TEXT` stands for the first file in that folder with the text in its name.
const DIRECTORY_FILES: [&str; 9] = [
    "recovery-point-offset-checkpoint",
    "replication-offset-checkpoint",
    "log-start-offset-checkpoint",
    "log-start-offset-checkpoint.copy",
    "cleaner-offset-checkpoint",
    "./.journal",
    ".kafka_cleanshutdown",
    "meta.properties",
    "meta.properties.copy",
];
const METADATA_FILES: [&str; 5] = [
    "zab/log.",
    "zab/snapshot.",
    "zab/currentEpoch",
    "zab/acceptedEpoch",
    "zab/extent",
];
const STOPS: [(Signal, &str); 2] = [(Signal::TERM, "clean stop"), (Signal::KILL, "kill -9")];

pub fn listed() -> Vec<Test> {
    let long = |name: &str, files: &'static [&'static str]| {
        only_when_long(Test::new(name, move |_| table(files)).ours_only())
    };
    vec![
        Test::new("damage::files_of_partitions", |_| table(&[])).ours_only(),
        long("damage::full_table::log_directory", &DIRECTORY_FILES),
        long("damage::full_table::metadata", &METADATA_FILES),
    ]
}

struct Cell {
    topic: String,
    file: &'static str,
    fault: Fault,
    leads: bool,
    result: String,
}

impl Cell {
    /// Keeps the first failure.
    fn fail(&mut self, reason: &str) {
        if self.result == HEALED || self.result == NO_FILE {
            self.result = format!("FAILED: {reason}");
        }
    }

    fn path(&self, data: &Path) -> Option<PathBuf> {
        let folder = data.join(format!("{}-0", self.topic));
        match self.file {
            FOLDER => Some(folder),
            ACTIVE_SEGMENT => files(&folder, ".log").pop(),
            ".log" | ".index" | ".timeindex" | ".txnindex" => {
                files(&folder, self.file).into_iter().nth(1)
            }
            ".snapshot" => files(&folder, self.file).pop(),
            // Take the first match. After a clean stop, the newer of the two manifests sorts first.
            name if PARTITION_FILES.contains(&name) => files(&folder, name).into_iter().next(),
            name => match name.split_once('/') {
                Some((dir, part)) => files(&data.join(dir), part)
                    .into_iter()
                    .find(|path| path.is_file()),
                None => Some(data.join(name)),
            },
        }
    }
}

fn cells(round: usize, faults: &[(&'static str, Fault)]) -> Vec<Cell> {
    let roles = faults
        .iter()
        .flat_map(|fault| [(*fault, true), (*fault, false)]);
    let cells = roles.enumerate().map(|(at, ((file, fault), leads))| Cell {
        topic: format!("round{round}.cell{at}"),
        file,
        fault,
        leads,
        result: HEALED.to_owned(),
    });
    cells.collect()
}

fn with_faults(files: &[&'static str]) -> Vec<(&'static str, Fault)> {
    let all = files
        .iter()
        .flat_map(|file| Fault::ALL.map(|fault| (*file, fault)));
    all.filter(|(file, fault)| *file != FOLDER || *fault == Fault::Missing)
        .collect()
}

fn table(directory_files: &[&'static str]) -> Result<()> {
    let mut options = vec![
        "auto.rebalance.enable=false",
        "log.scrub.max.bytes.per.second=1GiB",
        "transaction.state.log.num.partitions=1",
        "offsets.topic.num.partitions=1",
    ];
    if directory_files == METADATA_FILES {
        options.push("metadata.log.max.record.bytes.between.snapshots=1024");
    }
    let cluster = Cluster::start(3, &options)?;
    let alone = with_faults(directory_files).into_iter();
    let mut rounds: Vec<_> = alone.map(|fault| vec![fault]).collect();
    if rounds.is_empty() {
        rounds.push(with_faults(&PARTITION_FILES));
    }
    let rounds = rounds
        .iter()
        .flat_map(|faults| STOPS.map(|stop| (faults, stop)));
    let mut failures = Vec::new();
    for (at, (faults, (signal, stopped_by))) in rounds.enumerate() {
        let mut cells = cells(at, faults);
        round(&cluster, &mut cells, signal).with_context(|| {
            format!(
                "{faults:?} after {stopped_by}\n{}",
                cluster.log_tail(VICTIM)
            )
        })?;
        for Cell {
            topic,
            file,
            fault,
            leads,
            result,
        } in cells
        {
            let (fault, role) = (
                format!("{fault:?}").to_lowercase(),
                if leads { "leader" } else { "follower" },
            );
            let line = format!("{file:34}{fault:11}{role:10}{stopped_by:12}{result}");
            println!("{line}");
            if result != HEALED && (result != NO_FILE || PARTITION_FILES.contains(&file)) {
                failures.push(format!("{line} ({topic})"));
            }
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

fn round(cluster: &Cluster, cells: &mut [Cell], signal: Signal) -> Result<()> {
    cluster.wait_until_whole()?;
    create(cluster, cells)?;
    let first_timestamp = fill(cluster, cells)?;
    delete_first_records(cluster, cells)?;
    // An active segment could otherwise be empty, with nothing to damage.
    if signal == Signal::KILL && cells.iter().any(|cell| cell.file == ACTIVE_SEGMENT) {
        cluster.wait_for_segment_files()?;
    }
    stop(cluster, VICTIM, signal)?;
    let mut damaged = BTreeMap::new();
    let data = cluster.data_dir(VICTIM);
    let paths: Vec<_> = cells.iter().map(|cell| cell.path(&data)).collect();
    for (cell, path) in cells.iter_mut().zip(paths) {
        // A file that belongs to the whole log directory is shared by two cells, so damage it only once.
        let is_damaged = match path {
            Some(path) if damaged.contains_key(&path) => damaged[&path],
            Some(path) => *damaged
                .entry(path.clone())
                .or_insert(cell.fault.apply(&path)?),
            None => false,
        };
        if !is_damaged {
            NO_FILE.clone_into(&mut cell.result);
        }
    }
    if cells.iter().any(|cell| cell.file.ends_with(".journal")) {
        std::fs::write(data.join("accept-lost-records"), "")?;
    }
    cluster.restart(VICTIM)?;
    cluster.wait_until_whole()?;
    consume(cluster, cells, "after the restart")?;
    make_victim_lead(cluster, cells)?;
    consume(cluster, cells, "from the damaged node")?;
    look_up_offsets(cluster, cells, first_timestamp)?;
    wait::soon("the scrubber completes a pass, and all repairs end", || {
        let metrics = cluster.http_get(VICTIM, "/metrics")?;
        let has_passed = metric(&metrics, "dohle_log_scrub_last_pass_time_seconds")? > 0.0;
        Ok(has_passed && cluster.http_get(VICTIM, "/health/in-sync").is_ok())
    })?;
    let Outcome {
        is_success: is_clean,
        text: found,
    } = log_command(cluster, VICTIM, "verify")?;
    for cell in cells
        .iter_mut()
        .filter(|cell| found.contains(&format!("{}-0", cell.topic)))
    {
        cell.fail("`dohle log verify` finds damage");
    }
    ensure!(is_clean, "{found}");
    let names: Vec<&str> = cells.iter().map(|cell| cell.topic.as_str()).collect();
    let request = json!({"topic_names": names, "timeout_ms": 30_000});
    settled(&cluster.address(2), "DeleteTopics", 5, &request).map(drop)
}

fn replicas(leads: bool) -> [u16; 3] {
    if leads {
        [VICTIM, 2, 3]
    } else {
        [2, VICTIM, 3]
    }
}

fn create(cluster: &Cluster, cells: &[Cell]) -> Result<()> {
    let configs = [
        ("internal.segment.bytes", SEGMENT_BYTES),
        ("index.interval.bytes", "100"),
        ("min.insync.replicas", "2"),
    ];
    let configs = configs.map(|(name, value)| json!({"name": name, "value": value}));
    let topics = cells.iter().map(|cell| {
        let assignments = json!([{"broker_ids": replicas(cell.leads)}]);
        json!({"name": cell.topic, "num_partitions": -1, "replication_factor": -1, "assignments": assignments, "configs": configs})
    });
    let request = json!({"topics": topics.collect::<Vec<_>>(), "timeout_ms": 30_000});
    settled(&cluster.address(2), "CreateTopics", 7, &request).map(drop)
}

fn value(record: usize) -> String {
    format!("{record:0VALUE_BYTES$}")
}

/// Each transaction ends with a marker.
fn offset_of(record: usize) -> i64 {
    (record + record / RECORDS_PER_TRANSACTION) as i64
}

fn is_committed(record: usize) -> bool {
    (record / RECORDS_PER_TRANSACTION) % 2 == 1
}

/// Returns the timestamp of the first record. Each further record is a millisecond later.
fn fill(cluster: &Cluster, cells: &[Cell]) -> Result<i64> {
    let producer: ThreadedProducer<DefaultProducerContext> = ClientConfig::new()
        .set("bootstrap.servers", cluster.bootstrap())
        .set("transactional.id", "damage")
        .set("linger.ms", "1000")
        .create()?;
    producer.init_transactions(wait::SOON)?;
    // Use timestamps later than those of the transaction markers, so that the records determine the time index.
    let later = SystemTime::now() + Duration::from_secs(600);
    let first_timestamp = i64::try_from(later.duration_since(UNIX_EPOCH)?.as_millis())?;
    for first in (0..TRANSACTIONS).map(|at| at * RECORDS_PER_TRANSACTION) {
        producer.begin_transaction()?;
        for record in first..first + RECORDS_PER_TRANSACTION {
            for cell in cells {
                let value = value(record);
                let sent = BaseRecord::<(), _>::to(&cell.topic)
                    .partition(0)
                    .payload(&value)
                    .timestamp(first_timestamp + record as i64);
                producer.send(sent).map_err(|(error, _)| error)?;
            }
        }
        producer.flush(wait::SOON)?;
        match is_committed(first) {
            true => producer.commit_transaction(wait::SOON)?,
            false => producer.abort_transaction(wait::SOON)?,
        }
    }
    let end = offset_of(TRANSACTIONS * RECORDS_PER_TRANSACTION);
    for cell in cells {
        let leader = cluster.address(replicas(cell.leads)[0]);
        wait::soon("the last marker is replicated", || {
            Ok(spoken::stable(&leader, &cell.topic)? == end)
        })?;
    }
    Ok(first_timestamp)
}

fn delete_first_records(cluster: &Cluster, cells: &[Cell]) -> Result<()> {
    for leads in [true, false] {
        let led = cells.iter().filter(|cell| cell.leads == leads);
        let topics =
            led.map(|cell| json!({"name": cell.topic, "partitions": [{"offset": LOG_START}]}));
        let request = json!({"topics": topics.collect::<Vec<_>>(), "timeout_ms": 30_000});
        settled(
            &cluster.address(replicas(leads)[0]),
            "DeleteRecords",
            2,
            &request,
        )?;
    }
    Ok(())
}

/// Reads all topics with librdkafka's defaults, which include `read_committed` and no CRC check.
fn consume(cluster: &Cluster, cells: &mut [Cell], when: &str) -> Result<()> {
    let records = (0..TRANSACTIONS * RECORDS_PER_TRANSACTION)
        .filter(|record| is_committed(*record) && offset_of(*record) >= LOG_START);
    let expected: Vec<(i64, Vec<u8>)> = records
        .map(|record| (offset_of(record), value(record).into_bytes()))
        .collect();
    let last = expected.last().context("no records")?.0;
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", cluster.bootstrap())
        .set("group.id", "damage")
        .set("enable.auto.commit", "false")
        .create()?;
    let mut assignment = TopicPartitionList::new();
    for cell in cells.iter() {
        assignment.add_partition_offset(&cell.topic, 0, Offset::Beginning)?;
    }
    consumer.assign(&assignment)?;
    let (mut read, mut complete) = (BTreeMap::<String, Vec<_>>::new(), BTreeSet::new());
    let deadline = Instant::now() + wait::SOON;
    while complete.len() < cells.len() && Instant::now() < deadline {
        let Some(record) = consumer.poll(Duration::from_millis(100)) else {
            continue;
        };
        let record = record.with_context(|| format!("the consumer got an error {when}"))?;
        let value = record.payload().unwrap_or_default().to_vec();
        read.entry(record.topic().to_owned())
            .or_default()
            .push((record.offset(), value));
        complete.extend((record.offset() >= last).then(|| record.topic().to_owned()));
    }
    for cell in cells {
        let read = read.remove(&cell.topic).unwrap_or_default();
        if read != expected {
            let offsets: Vec<i64> = read.iter().map(|(offset, _)| *offset).collect();
            cell.fail(&format!("wrong records {when}, at offsets {offsets:?}"));
        }
    }
    Ok(())
}

/// Waits for each partition to satisfy `is_ready`, and fails the cells that never do.
fn wait_for(cluster: &Cluster, cells: &mut [Cell], what: &str, is_ready: impl Fn(&Value) -> bool) {
    let topics: Vec<Value> = cells
        .iter()
        .map(|cell| json!({"name": cell.topic}))
        .collect();
    let request = json!({"topics": topics, "allow_auto_topic_creation": false});
    let mut ready = Vec::new();
    let _ = wait::soon(what, || {
        let response =
            spoken::ask(&cluster.address(VICTIM), "Metadata", 12, &request).unwrap_or_default();
        let topics = each(&response["topics"]).filter(|topic| is_ready(&topic["partitions"][0]));
        ready = topics.map(|topic| topic["name"].clone()).collect();
        Ok(ready.len() == cells.len())
    });
    for cell in cells
        .iter_mut()
        .filter(|cell| !ready.contains(&json!(cell.topic)))
    {
        cell.fail(&format!("timed out until {what}"));
    }
}

fn make_victim_lead(cluster: &Cluster, cells: &mut [Cell]) -> Result<()> {
    wait_for(cluster, cells, "the node is in sync", |partition| {
        each(&partition["isr_nodes"]).count() == 3
    });
    let address = cluster.address(2);
    let topics = cells
        .iter()
        .map(|cell| json!({"name": cell.topic, "partitions": [{"replicas": replicas(true)}]}));
    let request = json!({"topics": topics.collect::<Vec<_>>(), "timeout_ms": 30_000});
    settled(&address, "AlterPartitionReassignments", 0, &request)?;
    let topics = cells
        .iter()
        .map(|cell| json!({"topic": cell.topic, "partitions": [0]}));
    let request = json!({"topic_partitions": topics.collect::<Vec<_>>(), "timeout_ms": 30_000});
    spoken::ask(&address, "ElectLeaders", 2, &request)?;
    wait_for(cluster, cells, "the node leads", |partition| {
        number(&partition["leader_id"]) == i64::from(VICTIM)
    });
    Ok(())
}

/// Asks the damaged node for the log start, and for a record of the second segment by its timestamp.
fn look_up_offsets(cluster: &Cluster, cells: &mut [Cell], first_timestamp: i64) -> Result<()> {
    const EARLIEST: i64 = -2;
    let record = 3 * RECORDS_PER_TRANSACTION + 1;
    for cell in cells.iter_mut().filter(|cell| cell.result == HEALED) {
        for (timestamp, expected) in [
            (EARLIEST, LOG_START),
            (first_timestamp + record as i64, offset_of(record)),
        ] {
            let topics = json!([{"name": cell.topic, "partitions": [{"timestamp": timestamp}]}]);
            let response = settled(
                &cluster.address(VICTIM),
                "ListOffsets",
                7,
                &json!({"replica_id": -1, "topics": topics}),
            )?;
            let found = number(&response["topics"][0]["partitions"][0]["offset"]);
            if found != expected {
                cell.fail(&format!(
                    "ListOffsets for timestamp {timestamp} returns {found}, not {expected}"
                ));
            }
        }
    }
    Ok(())
}
