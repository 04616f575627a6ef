//! Replicated topics: acknowledged records survive the loss of their leader, and all replicas are identical.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::ports::free_port;
use dohle_testkit::{requests, wait};
use futures_executor::block_on;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use rustix::process::Signal;
use serde_json::json;

use super::load::PARTITIONS;
use super::{Test, load};
use crate::client::CLIENTS;
use crate::ensemble::{Cluster, Nodes as _};
use crate::wire::{Blob, Outgoing};

pub fn listed() -> Vec<Test> {
    vec![
        Test::new(
            "replication::a_leader_is_killed_under_producers",
            leader_killed,
        )
        .needs(&["java", "javac", "mvn"])
        .ours_only(),
        Test::new("replication::an_observer_serves_its_rack", observer).ours_only(),
        Test::new(
            "replication::only_in_sync_followers_serve_their_rack",
            lagging_follower,
        )
        .ours_only(),
        Test::new(
            "replication::no_throttle_applies_below_min_insync_replicas",
            throttle_below_min_isr,
        )
        .ours_only(),
    ]
}

/// Creates a topic with three replicas and `min.insync.replicas=2`.
pub fn create(bootstrap: &str, name: &str, partitions: i32) -> Result<()> {
    create_with(bootstrap, name, partitions, 3)
}

pub fn create_with(bootstrap: &str, name: &str, partitions: i32, replicas: i32) -> Result<()> {
    let admin: AdminClient<DefaultClientContext> = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .create()?;
    let min_in_sync = if replicas > 1 { "2" } else { "1" };
    let topic = NewTopic::new(name, partitions, TopicReplication::Fixed(replicas))
        .set("min.insync.replicas", min_in_sync);
    let created = block_on(admin.create_topics([&topic], &AdminOptions::new()))?;
    let created = created.into_iter().next().context("no answer")?;
    created.map_err(|(name, error)| anyhow::anyhow!("{name}: {error}"))?;
    Ok(())
}

/// The leader of each partition, and how many replicas are in sync.
pub fn partitions(bootstrap: &str, topic: &str) -> Result<Vec<(i32, usize)>> {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .create()?;
    let metadata = consumer.fetch_metadata(Some(topic), wait::SOON)?;
    let topic = metadata.topics().first().context("no topic")?;
    let partitions = topic.partitions().iter();
    Ok(partitions.map(|p| (p.leader(), p.isr().len())).collect())
}

pub fn wait_until_in_sync(cluster: &Cluster, topic: &str) -> Result<()> {
    wait::soon("all replicas are in sync", || {
        let all = partitions(&cluster.bootstrap(), topic)?;
        Ok(all.iter().all(|(leader, isr)| *leader >= 0 && *isr == 3))
    })
}

fn leader_killed(_shared: &str) -> Result<()> {
    let cluster = Cluster::start(3, &[])?;
    cluster.wait_until_whole()?;
    let bootstrap = cluster.bootstrap();
    create(&bootstrap, load::TOPIC, PARTITIONS)?;
    create(&bootstrap, "by-java", PARTITIONS)?;
    let java = CLIENTS
        .iter()
        .find(|client| client.name == "java-4.4.0")
        .context("no client")?;
    let mut java = java.new_driver("replication", &bootstrap)?;
    let producer = load::producer(&bootstrap)?;
    let stop = AtomicBool::new(false);
    let (by_java, killed) = std::thread::scope(|scope| {
        let sending = scope.spawn(|| load::send_until(&producer, &stop));
        let by_java = scope.spawn(|| {
            let mut placed: Vec<(i32, i64)> = Vec::new();
            while !stop.load(Ordering::Relaxed) {
                let records: Vec<Outgoing> = (0..30)
                    .map(|number| Outgoing::without_key(number % PARTITIONS, Some(Blob(b"by Java".to_vec()))))
                    .collect();
                let request = json!({"topic": "by-java", "compression": "none", "idempotent": true, "records": records});
                placed.extend(java.get::<Vec<(i32, i64)>>("produce", request, "placed")?);
            }
            anyhow::Ok(placed)
        });
        let disturbed = disturb(&cluster);
        stop.store(true, Ordering::Relaxed);
        sending.join().expect("a producer's thread")?;
        let killed = disturbed?;
        anyhow::Ok((by_java.join().expect("a producer's thread")?, killed))
    })?;
    wait_until_in_sync(&cluster, load::TOPIC)?;
    wait_until_in_sync(&cluster, "by-java")?;
    producer.context().say_gaps(&killed);
    producer.context().check_all_read(&bootstrap)?;
    let java: BTreeSet<(i32, i64)> = by_java.into_iter().collect();
    let read = load::read_all(&bootstrap, "by-java", java.len())?;
    ensure!(
        read.keys().copied().collect::<BTreeSet<_>>() == java,
        "Java's records are not where they were acknowledged"
    );
    replicas_are_equal(&cluster, load::TOPIC, PARTITIONS)?;
    replicas_are_equal(&cluster, "by-java", PARTITIONS)
}

/// Kills and restarts leaders. Returns the time of each kill.
fn disturb(cluster: &Cluster) -> Result<Vec<Instant>> {
    let mut killed = Vec::new();
    std::thread::sleep(Duration::from_millis(500));
    for partition in 0..2 {
        let (leader, _) = partitions(&cluster.bootstrap(), load::TOPIC)?[partition];
        let leader = u16::try_from(leader)?;
        killed.push(Instant::now());
        cluster.kill(leader)?;
        std::thread::sleep(Duration::from_secs(1));
        cluster.restart(leader)?;
        wait_until_in_sync(cluster, load::TOPIC)?;
        wait_until_in_sync(cluster, "by-java")?;
    }
    Ok(killed)
}

fn lagging_follower(_shared: &str) -> Result<()> {
    use crate::spoken::{self, ask, shown};
    use serde_json::json;

    const THROTTLE: &str = "leader.replication.throttled.rate";
    let selector =
        "replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector";
    let cluster = Cluster::start(1, &[selector, "broker.rack=near"])?;
    let options = ["broker.rack=far", "replica.fetch.max.bytes=1000"];
    let mut follower = cluster.join(2, free_port()?, &options)?;
    let (leader, at_follower) = (cluster.address(1), follower.address.clone());
    let options = [
        ("min.insync.replicas", "1"),
        ("leader.replication.throttled.replicas", "*"),
    ];
    spoken::create(&leader, "t", &[1, 2], &options)?;
    let fetch = |address: &str, rack: &str| {
        let topics = json!([{"topic": "t", "partitions": [{"partition_max_bytes": 1000}]}]);
        let request = json!({"rack_id": rack, "topics": topics});
        anyhow::Ok(ask(address, "Fetch", 11, &request)?["responses"][0]["partitions"][0].take())
    };
    follower.end(Signal::TERM)?;
    shown(&leader, "t", |partition| partition.in_sync == 1)?;
    spoken::write(&leader, "t", -1, &vec!["x".repeat(2000); 30])?;
    requests::set_broker_config(&leader, 1, THROTTLE, "1", wait::SOON)?;
    follower.launch()?;
    wait::soon("the follower has the first record", || {
        Ok(fetch(&at_follower, "")?["records"].is_array())
    })?;
    let result = fetch(&leader, "far")?;
    ensure!(
        result["records"].is_array(),
        "the leader redirects: {result}"
    );
    let result = fetch(&at_follower, "far")?;
    ensure!(result["error_code"] == "NOT_LEADER_OR_FOLLOWER", "{result}");
    requests::set_broker_config(&leader, 1, THROTTLE, "1000000000", wait::SOON)?;
    wait::soon("the follower serves its rack", || {
        let is_preferred = fetch(&leader, "far")?["preferred_read_replica"] == 2;
        Ok(is_preferred && fetch(&at_follower, "far")?["records"].is_array())
    })
}

/// A rolling restart under a throttle that allows one record in 11 seconds.
fn throttle_below_min_isr(_shared: &str) -> Result<()> {
    use crate::spoken::{self, shown};

    let cluster = Cluster::start(1, &["leader.replication.throttled.rate=1"])?;
    let options = [
        "follower.replication.throttled.rate=1",
        "replica.fetch.max.bytes=1000",
    ];
    let mut second = cluster.join(2, free_port()?, &options)?;
    let mut third = cluster.join(3, free_port()?, &options)?;
    let leader = cluster.address(1);
    let options = [
        ("min.insync.replicas", "2"),
        ("leader.replication.throttled.replicas", "*"),
        ("follower.replication.throttled.replicas", "*"),
    ];
    spoken::create(&leader, "t", &[1, 2, 3], &options)?;
    second.end(Signal::TERM)?;
    shown(&leader, "t", |partition| partition.in_sync == 2)?;
    spoken::write(&leader, "t", -1, &vec!["x".repeat(2000); 100])?;
    second.launch()?;
    shown(&second.address, "t", |partition| partition.in_sync == 2)?;
    third.end(Signal::TERM)?;
    wait::soon("the throttled follower restores the ISR", || {
        Ok(spoken::write(&leader, "t", -1, &["x".to_owned()]).is_ok())
    })
}

/// A fourth node replicates all data for nearby consumers, and no write waits for it.
fn observer(_shared: &str) -> Result<()> {
    const RECORDS: usize = 300;
    let cluster = Cluster::start(3, &[])?;
    cluster.wait_until_whole()?;
    let bootstrap = cluster.bootstrap();
    create(&bootstrap, "observed", 3)?;
    let options = ["observer.topics=.*", "broker.rack=far"];
    let mut observer = cluster.join(4, free_port()?, &options)?;
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", &bootstrap)
        .create()?;
    let send = |count: usize| -> Result<()> {
        for number in 0..count {
            let payload = number.to_string();
            let record = BaseRecord::<(), str>::to("observed").payload(&payload);
            producer.send(record).map_err(|(error, _)| error)?;
        }
        Ok(producer.flush(wait::SOON)?)
    };
    send(RECORDS)?;
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", &bootstrap)
        .set("group.id", "far")
        .set("client.rack", "far")
        .set("auto.offset.reset", "earliest")
        .create()?;
    consumer.subscribe(&["observed"])?;
    let read = |wanted: usize| {
        let mut seen = 0;
        wait::soon("every record came", || {
            while let Some(message) = consumer.poll(Duration::from_millis(100)) {
                // The consumer also returns errors, such as the lost connection to the observer.
                seen += usize::from(message.is_ok());
            }
            Ok(seen >= wanted)
        })?;
        ensure!(seen == wanted, "{seen} records instead of {wanted}");
        anyhow::Ok(())
    };
    read(RECORDS)?;
    let read_there = || -> Result<f64> {
        let metrics = observer.http_get("/metrics")?;
        let line = metrics
            .lines()
            .find_map(|line| line.strip_prefix("dohle_topic_bytes_out_total{topic=\"observed\"} "));
        Ok(line.map_or(Ok(0.0), str::parse)?)
    };
    // The leader serves fetches itself until it knows about the observer's replica.
    wait::soon("the observer is read from", || {
        send(RECORDS)?;
        read(RECORDS)?;
        Ok(read_there()? > 0.0)
    })?;
    let placed = partitions(&bootstrap, "observed")?;
    ensure!(
        placed.iter().all(|(leader, isr)| *leader != 4 && *isr == 3),
        "{placed:?}"
    );
    observer.end_anyhow(Signal::KILL)?;
    send(RECORDS)?;
    read(RECORDS)
}

/// Checks that each partition's log files are identical on every node.
pub fn replicas_are_equal(cluster: &Cluster, topic: &str, partitions: i32) -> Result<()> {
    cluster.wait_for_segment_files()?;
    for partition in 0..partitions {
        let dir = |node| -> PathBuf {
            let data = cluster.node_dir(node).join("data");
            data.join(format!("{topic}-{partition}"))
                .join("00000000000000000000.log")
        };
        let first = fs::read(dir(1))?;
        ensure!(!first.is_empty(), "{topic}-{partition} is empty");
        for node in 2..=3 {
            ensure!(
                fs::read(dir(node))? == first,
                "{topic}-{partition} is another one on node {node}"
            );
        }
    }
    Ok(())
}
