//! Apache Kafka offloads a topic with Aiven's plugin, and dohle imports the cluster without copying the remote segments.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use dohle_testkit::wait;
use futures_executor::block_on;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::error::KafkaError;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use rdkafka::{ClientConfig, Message as _, Offset, TopicPartitionList};
use rustix::process::Signal;

use super::{Test, only_when_long};
use crate::broker::Broker;
use crate::kafka_release::KafkaRelease;
use crate::prepare;

const TOPIC: &str = "history";
const TIMEOUT: Duration = Duration::from_secs(180);
const ROUNDS: usize = 30;
const ROUND_RECORDS: usize = 500;
/// The plugin needs this class, which Kafka 4.4 no longer has.
const REMOVED_CLASS: &str = "org/apache/kafka/common/utils/ByteBufferInputStream.class";
const KAFKA_OPTIONS: &str = "log.retention.check.interval.ms=500\nlog.initial.task.delay.ms=500\n\
    remote.log.manager.task.interval.ms=500\nremote.log.metadata.manager.listener.name=PLAINTEXT\n\
    rlmm.config.remote.log.metadata.topic.replication.factor=1\nrlmm.config.remote.log.metadata.topic.min.isr=1\n\
    rlmm.config.remote.log.metadata.topic.num.partitions=2\n";

pub fn listed() -> Vec<Test> {
    let tests = [("plain", false), ("compressed", true)].map(|(name, is_compressed)| {
        let test = Test::new(format!("tiered_import::{name}"), move |_| {
            adopt(is_compressed)
        });
        only_when_long(test)
            .needs(&["java", "jar", "mvn"])
            .ours_only()
    });
    tests.into()
}

/// The plugin's class path. `dir` receives the removed class.
fn plugin_path(dir: &Path) -> Result<String> {
    let lib = prepare::java("aiven-plugin", "aiven-plugin", "4.3.1")?.join("lib");
    let mut jar = Command::new("jar");
    jar.arg("xf").arg(lib.join("kafka-clients-4.3.1.jar"));
    ensure!(jar.arg(REMOVED_CLASS).current_dir(dir).status()?.success());
    let mut path = vec![dir.display().to_string()];
    for entry in fs::read_dir(lib)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if !name.starts_with("kafka-clients") && !name.starts_with("slf4j") {
            path.push(entry.path().display().to_string());
        }
    }
    Ok(path.join(":"))
}

fn client(address: &str) -> ClientConfig {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", address);
    config
}

/// Aborts every third transaction, and one that spans all segments.
fn fill(address: &str) -> Result<()> {
    let topic = NewTopic::new(TOPIC, 1, TopicReplication::Fixed(1))
        .set("remote.storage.enable", "true")
        .set("segment.bytes", "6000000")
        .set("local.retention.bytes", "1");
    let admin: AdminClient<DefaultClientContext> = client(address).create()?;
    let created = block_on(admin.create_topics([&topic], &AdminOptions::new()))?;
    ensure!(created.iter().all(Result::is_ok), "{created:?}");
    let producer = |id: &str| -> Result<BaseProducer> {
        let mut config = client(address);
        config
            .set("transactional.id", id)
            .set("batch.size", "50000");
        let producer: BaseProducer = config.set("transaction.timeout.ms", "600000").create()?;
        producer.init_transactions(TIMEOUT)?;
        Ok(producer)
    };
    let send = |producer: &BaseProducer, label: &str, count: usize| -> Result<()> {
        producer.begin_transaction()?;
        for number in 0..count {
            let value = format!("{label} {number:01000}");
            let record = BaseRecord::<(), String>::to(TOPIC).payload(&value);
            producer.send(record).map_err(|(error, _)| error)?;
        }
        Ok(producer.flush(TIMEOUT)?)
    };
    let (long, short) = (producer("long")?, producer("short")?);
    send(&long, "aborted", 1)?;
    for round in 0..ROUNDS {
        if round % 3 == 1 {
            send(&short, "aborted", ROUND_RECORDS)?;
            short.abort_transaction(TIMEOUT)?;
        } else {
            send(&short, "committed", ROUND_RECORDS)?;
            short.commit_transaction(TIMEOUT)?;
        }
    }
    Ok(long.abort_transaction(TIMEOUT)?)
}

#[derive(Debug, PartialEq, Eq)]
struct History {
    /// The offset, the timestamp and the checksum of each record.
    records: Vec<(i64, i64, u32)>,
    /// The results of some lookups by time.
    found: Vec<Offset>,
}

fn read(address: &str, isolation: &str) -> Result<History> {
    let mut config = client(address);
    config
        .set("group.id", "reader")
        .set("enable.auto.commit", "false");
    config
        .set("isolation.level", isolation)
        .set("enable.partition.eof", "true");
    let consumer: BaseConsumer = config.create()?;
    let at = |offset: Offset| -> Result<TopicPartitionList> {
        let mut list = TopicPartitionList::new();
        list.add_partition_offset(TOPIC, 0, offset)?;
        Ok(list)
    };
    consumer.assign(&at(Offset::Beginning)?)?;
    let mut records = Vec::new();
    loop {
        match consumer.poll(TIMEOUT).context("no record arrived")? {
            Ok(record) => records.push((
                record.offset(),
                record.timestamp().to_millis().unwrap_or(-1),
                crc32c::crc32c(record.payload().unwrap_or_default()),
            )),
            Err(KafkaError::PartitionEOF(_)) => break,
            Err(error) => bail!(error),
        }
    }
    let mut found = Vec::new();
    for (_, timestamp, _) in records.iter().step_by(2_200) {
        let list = consumer.offsets_for_times(at(Offset::Offset(*timestamp))?, TIMEOUT)?;
        found.extend(list.elements().iter().map(|element| element.offset()));
    }
    Ok(History { records, found })
}

/// The checksums of the files whose paths contain Kafka's key prefix.
fn kafkas_objects(dir: &Path) -> Result<BTreeMap<PathBuf, u32>> {
    let mut objects = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            objects.extend(kafkas_objects(&path)?);
        } else if path.to_string_lossy().contains("/tier/kafka-") {
            let checksum = crc32c::crc32c(&fs::read(&path)?);
            objects.insert(path, checksum);
        }
    }
    Ok(objects)
}

/// Polls, because the files change meanwhile.
fn wait_for_objects(bucket: &Path, count: usize) -> Result<()> {
    wait::until("the number of Kafka's objects", TIMEOUT, || {
        Ok(kafkas_objects(bucket)
            .is_ok_and(|all| all.len() == count)
            .then_some(()))
    })
}

fn adopt(is_compressed: bool) -> Result<()> {
    let (bucket, classes) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let shared = format!(
        "remote.log.storage.system.enable=true\n\
         remote.log.storage.manager.class.name=io.aiven.kafka.tieredstorage.RemoteStorageManager\n\
         rsm.config.chunk.size=300000\nrsm.config.compression.enabled={is_compressed}\nrsm.config.key.prefix=tier/kafka-\n\
         rsm.config.storage.backend.class=io.aiven.kafka.tieredstorage.storage.filesystem.FileSystemStorage\n\
         rsm.config.storage.root={}\n",
        bucket.path().display()
    );
    let path = plugin_path(classes.path())?;
    let options = format!("{KAFKA_OPTIONS}{shared}remote.log.storage.manager.class.path={path}\n");
    let mut kafka = KafkaRelease::start_with("4.4.0", 1, false, &options)?;
    let address = kafka.nodes.first().context("no node")?.address.clone();
    fill(&address)?;
    wait::until("Kafka has deleted its first local segment", TIMEOUT, || {
        let first = format!("{TOPIC}-0/{:020}.log", 0);
        Ok(kafka
            .data_dirs()
            .iter()
            .all(|dir| !dir.join(&first).exists())
            .then_some(()))
    })?;
    let expected = [
        read(&address, "read_committed")?,
        read(&address, "read_uncommitted")?,
    ];
    let counts = expected.each_ref().map(|history| history.records.len());
    ensure!(
        counts == [ROUNDS / 3 * 2 * ROUND_RECORDS, ROUNDS * ROUND_RECORDS + 1],
        "{counts:?}"
    );
    let data = kafka
        .stop()?
        .pop()
        .context("no directory")?
        .display()
        .to_string();
    let (objects, words) = (kafkas_objects(bucket.path())?, ["import", "--from", &data]);

    let refused = Broker::unstarted(&[])?.command(&words);
    let error = refused.err().context("imported without a bucket")?;
    ensure!(
        error.to_string().contains("has records in remote storage"),
        error
    );
    let mut ours = Broker::unstarted(&Vec::from_iter(shared.lines()))?;
    ours.set("remote.log.manager.task.interval.ms=200");
    let report = ours.command(&words)?;
    ensure!(report.contains("adopted without copying"), report);
    ours.launch()?;
    let served = [
        read(&ours.address, "read_committed")?,
        read(&ours.address, "read_uncommitted")?,
    ];
    ensure!(served == expected, "dohle serves other records than Kafka");

    let admin: AdminClient<DefaultClientContext> = client(&ours.address).create()?;
    let deleted = block_on(admin.delete_topics(&[TOPIC], &AdminOptions::new()))?;
    ensure!(deleted.iter().all(Result::is_ok), "{deleted:?}");
    ours.end(Signal::TERM)?;
    ensure!(
        kafkas_objects(bucket.path())? == objects,
        "Kafka's objects have changed"
    );
    ours.set("remote.log.storage.adopted.delete.enable=true");
    ours.launch()?;
    wait_for_objects(bucket.path(), 0)
}
