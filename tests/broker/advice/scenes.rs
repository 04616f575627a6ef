//! Small clusters, each with one problem. Node 1 is the only voter, the topic is `t`, and the group is `g`.

use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{self, Sender, TryRecvError};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Result, ensure};
use dohle_base::types::{Offset, TimestampMs, TopicPartition};
use dohle_client::log_position::before_now;
use dohle_client::{Client, Member, NewRecord, Producer, ProducerOptions, To};
use dohle_protocol::compression::Compression;
use dohle_protocol::messages::streams_group_heartbeat_request::{
    StreamsGroupHeartbeatRequest, Subtopology, Topology,
};
use dohle_protocol::messages::{EndTxnRequest, GroupId, ShareGroupHeartbeatRequest, TopicName};
use dohle_protocol::record_batch::BatchBuilder;
use dohle_testkit::kafka::succeeded;
use dohle_testkit::messages::{self, text};
use dohle_testkit::process::run;
use dohle_testkit::wait::{self, until_some};

use crate::process::{BINARY, BrokerProcess, free_address};

const COMMON: &str = "auto.rebalance.enable=false auto.rebalance.disk.percent=100 offsets.topic.num.partitions=1 \
    transaction.state.log.num.partitions=1 share.coordinator.state.topic.num.partitions=1 group.initial.rebalance.delay.ms=0";
const HOUR_MS: i64 = 3_600_000;
pub(crate) const COMPACTED_QUEUE: &str =
    "cleanup.policy=compact errors.deadletterqueue.group.enable=true";

pub(crate) struct Scene {
    pub(crate) nodes: Vec<BrokerProcess>,
    pub(super) options: String,
    /// Follows advice that has further steps. It gets the command and the whole advice.
    pub(super) procedure: Option<fn(&mut Self, &str, &str)>,
    /// The consumer leaves its group when the sender is dropped.
    consumer: Option<(Sender<()>, JoinHandle<()>)>,
    pub(crate) had_consumer: bool,
    /// The source cluster of a link.
    source: Option<Box<Self>>,
}

fn with_client<T>(address: &str, work: impl AsyncFnOnce(&Client) -> T) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build().unwrap();
    runtime.block_on(async { work(&crate::client(address)).await })
}

async fn write(producer: &mut Producer<'_>, value: &[u8], age_ms: i64) {
    let record = NewRecord {
        value: Some(value),
        timestamp: Some(before_now(0) - age_ms),
        partition: Some(0),
        ..NewRecord::default()
    };
    producer.add(&record).unwrap();
    producer.flush(&mut Vec::new()).await.unwrap();
}

async fn producer(client: &Client) -> Producer<'_> {
    let producer = Producer::new(client, "t", ProducerOptions::default());
    producer.await.unwrap()
}

impl Scene {
    pub(crate) fn start(count: usize, options: &str) -> Self {
        let options = format!("{COMMON} ensemble.voters=1@{} {options}", free_address());
        let mut scene = Self {
            nodes: Vec::new(),
            options: options.trim().to_owned(),
            procedure: None,
            consumer: None,
            had_consumer: false,
            source: None,
        };
        (0..count).for_each(|_| scene.add_node());
        scene
    }

    pub(super) fn add_node(&mut self) {
        let options = format!("node.id={} {}", self.nodes.len() + 1, self.options);
        self.nodes.push(BrokerProcess::start(&options));
    }

    pub(crate) fn try_run(&self, line: &str) -> Result<String> {
        let arguments = line.split_whitespace().chain(["-b", &self.nodes[0].kafka]);
        run(Command::new(BINARY).args(arguments))
    }

    /// Repeats the command until it succeeds and prints `expected`.
    pub(crate) fn run(&self, line: &str, expected: &str) -> String {
        let printed = wait::eventually(line, || {
            let text = self.try_run(line)?;
            ensure!(text.contains(expected), "no {expected}: {text}");
            Ok(text)
        });
        printed.unwrap()
    }

    /// `configs` are separated by spaces.
    pub(super) fn create(&self, topic: &str, configs: &str) {
        let configs = configs
            .split_whitespace()
            .map(|one| format!(" --config {one}"));
        let configs = String::from_iter(configs);
        self.run(
            &format!("topics create {topic} --partitions 1 --replicas 1{configs}"),
            "",
        );
    }

    /// Creates `t` on these brokers.
    pub(crate) fn place(&self, replicas: &str) {
        self.create("t", "");
        self.run(&format!("reassign move t --to {replicas}"), "");
        self.run(
            "topics describe t --json",
            &format!("\"replicas\":[{replicas}]"),
        );
    }

    pub(crate) fn write(&self, value: &[u8], age_ms: i64) {
        with_client(&self.nodes[0].kafka, async |client| {
            write(&mut producer(client).await, value, age_ms).await;
        });
    }

    fn commit(&self, offset: i64) {
        let offsets = [(TopicPartition::new("t", 0), offset)].into();
        with_client(&self.nodes[0].kafka, async |client| {
            until_some("the commit", async || {
                client.commit("g", &offsets).await.ok()
            })
            .await;
        });
    }

    /// Restarts node 2 with an empty log directory.
    pub(crate) fn with_new_disk(mut self) -> Self {
        let node = &mut self.nodes[1];
        node.kill();
        std::fs::remove_dir_all(node.dir.path().join("data")).unwrap();
        node.restart(&format!("node.id=2 {}", self.options));
        node.wait_for("/health/ready", " 200 ");
        self
    }

    /// Stops a node cleanly, changes the files in its directory, and starts it with further options.
    pub(super) fn restart_after(&mut self, id: usize, options: &str, change: impl FnOnce(&Path)) {
        let node = &mut self.nodes[id - 1];
        assert!(node.stop());
        change(node.dir.path());
        node.restart(format!("node.id={id} {} {options}", self.options).trim());
        node.wait_for("/health/ready", " 200 ");
    }

    /// Adds a member that keeps its partition, but commits nothing.
    pub(crate) fn with_consumer(mut self) -> Self {
        let (address, (sender, stop)) = (self.nodes[0].kafka.clone(), mpsc::channel::<()>());
        let thread = std::thread::spawn(move || {
            with_client(&address, async |client| {
                let mut member = Member::new(client, "g");
                member.join(&["t"]).await.unwrap();
                while stop.try_recv() == Err(TryRecvError::Empty)
                    && member.is_current().await.is_ok()
                {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
                member.leave().await;
            });
        });
        (self.consumer, self.had_consumer) = (Some((sender, thread)), true);
        self
    }

    pub(crate) fn stop_consumer(&mut self) {
        if let Some((sender, thread)) = self.consumer.take() {
            drop(sender);
            thread.join().unwrap();
        }
    }
}

pub(crate) fn single(options: &str, configs: &str) -> Scene {
    let scene = Scene::start(1, options);
    scene.create("t", configs);
    scene
}

pub(crate) fn placed(nodes: usize, replicas: &str) -> Scene {
    let scene = Scene::start(nodes, "");
    scene.place(replicas);
    scene.run("produce t v", "");
    scene
}

pub(crate) fn dead_follower() -> Scene {
    let mut scene = placed(3, "1,2");
    scene.nodes[1].kill();
    scene
}

/// Broker 1 has a replica without the records.
pub(crate) fn dead_leader() -> Scene {
    let mut scene = placed(2, "2");
    scene.nodes[1].kill();
    scene.run("explain t", "t-0 has no leader");
    scene.run("reassign move t --to 2,1", "");
    scene
}

pub(crate) fn drained() -> Scene {
    let scene = placed(2, "2");
    scene.run("drain 2", "");
    scene
}

/// A second broker has joined after the offsets topic was created.
pub(crate) fn grown() -> Scene {
    let mut scene = single("", "");
    scene.commit(0);
    scene.add_node();
    scene
}

pub(crate) fn held() -> Scene {
    let scene = single("", "");
    scene.run("configs set broker log.retention.hold.enable=true", "");
    scene
}

pub(crate) fn future_record() -> Scene {
    let scene = single("", "message.timestamp.after.max.ms=9223372036854775807");
    scene.write(b"v", -24 * HOUR_MS);
    scene
}

/// The trimmed record has the largest timestamp.
pub(crate) fn blocking_record() -> Scene {
    let scene = single("", "delivery.delay.ms=0");
    scene.write(b"trimmed", -HOUR_MS + 60_000);
    scene.write(b"scheduled", -HOUR_MS / 2 - 59_000);
    scene.run("log trim t --before 1 --yes", "");
    scene.write(b"due", 0);
    scene
}

/// Returns the time that the broker has given the record, or -1.
fn write_without_timestamp(scene: &Scene) -> i64 {
    let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None);
    batch.append(TimestampMs(-1), None, Some(b"v"), &[]);
    let request = messages::produce("t", &[0], &batch.build().into());
    let mut connection = crate::connect(scene.nodes[0].kafka.parse().unwrap());
    let written = wait::eventually("the record is written", || {
        let written = connection.call(9, &request)?.responses[0].partition_responses[0].clone();
        succeeded(written.error_code).map(|()| written.log_append_time_ms)
    });
    written.unwrap()
}

pub(crate) fn without_timestamp() -> Scene {
    let mut scene = single("", "");
    assert_eq!(write_without_timestamp(&scene), -1);
    scene.procedure = Some(|scene, command, _| {
        super::type_in(scene, command);
        wait::soon("a new record gets a time", || {
            Ok(write_without_timestamp(scene) > 0)
        })
        .unwrap();
    });
    scene
}

/// Sends a heartbeat of the group's only member, which reads `t`.
fn streams_heartbeat(scene: &Scene) {
    let subtopology = Subtopology {
        subtopology_id: text("0"),
        source_topics: vec![TopicName(text("t"))],
        ..Subtopology::default()
    };
    let heartbeat = StreamsGroupHeartbeatRequest {
        group_id: GroupId(text("g")),
        member_id: text("m"),
        process_id: Some(text("p")),
        rebalance_timeout_ms: 60_000,
        topology: Some(Topology {
            subtopologies: vec![subtopology],
            ..Topology::default()
        }),
        active_tasks: Some(Vec::new()),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        ..StreamsGroupHeartbeatRequest::default()
    };
    with_client(&scene.nodes[0].kafka, async |client| {
        wait::until_ok(wait::SOON, async || {
            let coordinator = To::Broker(client.coordinator("g").await?);
            succeeded(client.call(coordinator, &heartbeat).await?.error_code)
        })
        .await;
    });
}

/// The group's source topic does not exist.
pub(crate) fn streams_group() -> Scene {
    let mut scene = Scene::start(1, "");
    streams_heartbeat(&scene);
    scene.procedure = Some(|scene, command, _| {
        super::type_in(scene, command);
        streams_heartbeat(scene);
    });
    scene
}

/// The log has only offset 1.
pub(crate) fn committed_at(offset: i64) -> Scene {
    let scene = single("", "");
    scene.run("produce t a b", "");
    scene.run("log trim t --before 1 --yes", "");
    scene.commit(offset);
    scene
}

/// The lag is one record.
pub(crate) fn stuck_consumer() -> Scene {
    let scene = single("", "");
    scene.write(b"bad", HOUR_MS);
    scene.commit(0);
    scene.with_consumer()
}

/// The log has an aborted record and its marker, and optionally a late record of the same producer.
fn aborted_transaction(has_late_record: bool) -> Scene {
    let scene = single("transaction.partition.verification.enable=false", "");
    let address = &scene.nodes[0].kafka;
    with_client(address, async |client| {
        let mut producer = producer(client).await;
        producer.in_transactions("tx").await.unwrap();
        write(&mut producer, b"v", HOUR_MS).await;
        // EndTxn v3 keeps the epoch, so the partition accepts a late record.
        let (_, state) = client.transaction("tx").await.unwrap();
        let end = EndTxnRequest::default()
            .with_transactional_id(state.transactional_id)
            .with_producer_id(state.producer_id)
            .with_producer_epoch(state.producer_epoch);
        let mut connection = crate::connect(address.parse().unwrap());
        assert_eq!(connection.call(3, &end).unwrap().error_code, 0);
        scene.run("transactions describe tx", "CompleteAbort");
        if has_late_record {
            write(&mut producer, b"v", HOUR_MS).await;
        }
    });
    scene
}

pub(crate) fn hanging_transaction() -> Scene {
    aborted_transaction(true)
}

/// The lag consists of an aborted record and its marker.
pub(crate) fn idle_consumer() -> Scene {
    let scene = aborted_transaction(false);
    scene.commit(0);
    scene.with_consumer()
}

/// A share group with this dead-letter topic, which exists if it has `configs`.
pub(crate) fn dead_letters(topic: &str, configs: Option<&str>) -> Scene {
    let scene = single("", "");
    if let Some(configs) = configs {
        scene.create(topic, configs);
    }
    scene.run(
        &format!("configs set group/g errors.deadletterqueue.topic.name={topic}"),
        "",
    );
    let heartbeat = ShareGroupHeartbeatRequest::default()
        .with_group_id(GroupId(text("g")))
        .with_member_id(text("m"))
        .with_subscribed_topic_names(Some(vec![TopicName(text("t"))]));
    with_client(&scene.nodes[0].kafka, async |client| {
        until_some("the group", async || {
            let coordinator = client.coordinator("g").await.ok()?;
            let response = client
                .call(To::Broker(coordinator), &heartbeat)
                .await
                .ok()?;
            (response.error_code == 0).then_some(())
        })
        .await;
    });
    scene
}

/// The only replica has a damaged first batch.
pub(crate) fn damaged() -> Scene {
    let mut scene = single("", "");
    scene.write(b"damaged", 0);
    scene.write(b"intact", 0);
    scene.restart_after(1, "", |dir| {
        let file = dir.join("data/t-0/00000000000000000000.log");
        let mut bytes = std::fs::read(&file).unwrap();
        bytes[70] ^= 1;
        std::fs::write(file, bytes).unwrap();
    });
    assert!(scene.try_run("log verify").is_err());
    scene
}

/// `change` gets the mirror and its source, after the link `old` has copied one record.
fn mirrored(change: impl FnOnce(&Scene, &Scene)) -> Scene {
    let (mut scene, source) = (Scene::start(1, ""), single("", ""));
    source.write(b"v", 0);
    scene.run(
        &format!("link create old --from {}", source.nodes[0].kafka),
        "",
    );
    scene.run("topics describe t --json", "\"end\":1");
    change(&scene, &source);
    scene.source = Some(Box::new(source));
    scene
}

pub(crate) fn recreated_source() -> Scene {
    mirrored(|_, source| {
        source.run("topics delete t", "");
        source.create("t", "");
    })
}

pub(crate) fn late_source_write() -> Scene {
    mirrored(|scene, source| {
        scene.run("link promote old", "");
        source.write(b"late", 0);
    })
}

/// The node has started from a copy of the files with which it owned the bucket.
pub(crate) fn copied_beside_a_bucket() -> Scene {
    let mut scene = Scene::start(1, "");
    let bucket = scene.nodes[0].dir.path().join("bucket");
    let options = format!(
        "remote.log.storage.system.enable=true remote.log.storage.url=file://{}",
        bucket.display()
    );
    scene.restart_after(1, &options, |_| ());
    scene.create("t", "remote.storage.enable=true local.retention.ms=1");
    scene.run("backup now", "");
    scene.restart_after(1, &options, |dir| {
        std::fs::rename(dir.join("data"), dir.join("original")).unwrap();
        run(Command::new("cp")
            .args(["-R", "-p", "original", "data"])
            .current_dir(dir))
        .unwrap();
    });
    scene.write(b"v", 0);
    scene
}
