//! Tests `delivery.delay.ms` through Kafka's protocol, on a cluster that loses its leader.

use std::process::Command;

use dohle::Embedded;
use dohle_base::types::{Offset, PartitionId, TimestampMs};
use dohle_host::wall_clock;
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::BatchBuilder;
use dohle_testkit::kafka::{Connection, succeeded};
use dohle_testkit::messages::{self, topic_name};
use dohle_testkit::process::Process;
use dohle_testkit::wait::{SOON, eventually};
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{DeleteRecordsRequest, ListOffsetsRequest};

use crate::advice::scenes::{self, Scene};
use crate::http_rights::ask;
use crate::process::BINARY;

const TOPIC: &str = "retries";
const HOUR_MS: i64 = 3_600_000;

fn connect(cluster: &Embedded, id: i32) -> Connection {
    crate::connect(cluster.broker(id).unwrap().listeners[0].address)
}

/// The leader in the metadata of broker `id`.
fn leader(cluster: &Embedded, id: i32) -> i32 {
    let image = cluster.broker(id).unwrap().node.metadata();
    image.partition(TOPIC, PartitionId(0)).unwrap().leader.0
}

fn set_delay(connection: &mut Connection, delay_ms: i64) {
    let set = messages::set_config(2, TOPIC, "delivery.delay.ms", &delay_ms.to_string());
    eventually("the new delay", || {
        succeeded(connection.call(1, &set)?.responses[0].error_code)
    })
    .unwrap();
}

/// Writes a record that the delay of one hour releases at `due`.
fn write(connection: &mut Connection, due: i64) {
    let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None);
    batch.append(TimestampMs(due - HOUR_MS), None, Some(b"retry"), &[]);
    let request = messages::produce(TOPIC, &[0], &batch.build().into());
    // The leader may not have opened the new partition yet.
    eventually("the write", || {
        succeeded(connection.call(9, &request)?.responses[0].partition_responses[0].error_code)
    })
    .unwrap();
}

/// Waits until the broker reports this high watermark and last stable offset. Returns whether it has a record at `offset`.
fn read_with_end(connection: &mut Connection, offset: i64, end: i64) -> bool {
    let request = messages::fetch(TOPIC, &[0], offset, 1 << 20);
    let read = eventually("the visible end", || {
        let partition = connection.call(12, &request)?.responses[0].partitions[0].clone();
        let ends = (partition.high_watermark, partition.last_stable_offset);
        anyhow::ensure!(ends == (end, end), "{partition:?}");
        Ok(partition.records.is_some_and(|records| !records.is_empty()))
    });
    read.unwrap()
}

fn latest_offset(connection: &mut Connection) -> i64 {
    let topic = ListOffsetsTopic::default()
        .with_name(topic_name(TOPIC))
        .with_partitions(vec![ListOffsetsPartition::default().with_timestamp(-1)]);
    let request = ListOffsetsRequest::default()
        .with_replica_id((-1).into())
        .with_topics(vec![topic]);
    let offset = eventually("the latest offset", || {
        let partition = connection.call(7, &request)?.topics[0].partitions[0].clone();
        succeeded(partition.error_code).map(|()| partition.offset)
    });
    offset.unwrap()
}

fn start(brokers: u8, configs: &[(&str, &str)]) -> Embedded {
    let builder = crate::builder(&["http.listen=127.0.0.1:0"], &[]);
    let cluster = builder.brokers(brokers).start().unwrap();
    let configs = [configs, &[("delivery.delay.ms", "3600000")]].concat();
    cluster.control().create_topic(TOPIC, 1, &configs).unwrap();
    cluster
}

#[test]
fn no_replica_delivers_early_before_or_after_a_failover() {
    fail_over(start(3, &[]));
}

#[test]
fn no_replica_delivers_early_with_quorum_acks() {
    fail_over(start(
        3,
        &[("quorum.acks", "true"), ("min.insync.replicas", "2")],
    ));
}

fn fail_over(mut cluster: Embedded) {
    let (first, now) = (leader(&cluster, 1), wall_clock().0);
    for due in [now, now + HOUR_MS, now] {
        write(&mut connect(&cluster, first), due);
    }
    for id in 1..=3 {
        assert!(read_with_end(&mut connect(&cluster, id), 0, 1));
        assert!(!read_with_end(&mut connect(&cluster, id), 2, 1));
    }
    cluster.stop(first).unwrap();
    let second = eventually("a new leader", || {
        let id = leader(&cluster, first % 3 + 1);
        anyhow::ensure!(id > 0 && id != first);
        Ok(id)
    });
    let mut connection = connect(&cluster, second.unwrap());
    assert_eq!(latest_offset(&mut connection), 1);
    cluster.restart(first).unwrap();
    assert!(!read_with_end(&mut connect(&cluster, first), 1, 1));
    for (delay_ms, end) in [(2 * HOUR_MS, 0), (0, 3), (HOUR_MS, 1), (-1, 3)] {
        set_delay(&mut connection, delay_ms);
        for id in 1..=3 {
            assert_eq!(read_with_end(&mut connect(&cluster, id), 0, end), end > 0);
        }
    }
}

#[test]
fn a_waiting_session_is_woken_when_its_record_is_due() {
    let cluster = start(1, &[]);
    let mut connection = connect(&cluster, 1);
    for isolation in [0, 1] {
        let open = messages::fetch(TOPIC, &[0], isolation.into(), 1 << 20)
            .with_isolation_level(isolation)
            .with_session_epoch(0);
        let session_id = connection.call(12, &open).unwrap().session_id;
        let due = wall_clock().0 + 200;
        write(&mut connection, due);
        // The connection times out before this fetch does.
        let wait = open
            .with_session_id(session_id)
            .with_session_epoch(1)
            .with_min_bytes(1)
            .with_max_wait_ms(60_000);
        let response = connection.call(12, &wait).unwrap();
        assert!(wall_clock().0 >= due);
        let records = response.responses[0].partitions[0].records.as_ref();
        assert!(!records.unwrap().is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pending_records_are_counted_and_survive_a_deletion_up_to_the_high_watermark() {
    let cluster = start(1, &[]);
    let (mut connection, now) = (connect(&cluster, 1), wall_clock().0);
    for due in [now, now + HOUR_MS, now] {
        write(&mut connection, due);
    }
    assert!(read_with_end(&mut connection, 0, 1));
    let broker = cluster.broker(1).unwrap();
    let series = r#"dohle_pending_records{topic="retries",partition="0"} 2"#;
    assert!(broker.node.metrics.render().contains(series));
    let node = &broker.node;
    let lag = (node.group_lag).lag_of(&node.replicas, TOPIC, PartitionId(0), Offset::ZERO);
    assert_eq!(lag, Some((1, 0)));
    let (_, described) = ask(broker, "GET /topics/retries", "", "").await;
    assert!(described.contains(r#""end":1,"pending":2"#), "{described}");
    for (before, start, end) in [(-1, 1, 1), (2, 2, 3)] {
        let topic = DeleteRecordsTopic::default()
            .with_name(topic_name(TOPIC))
            .with_partitions(vec![DeleteRecordsPartition::default().with_offset(before)]);
        let request = DeleteRecordsRequest::default()
            .with_topics(vec![topic])
            .with_timeout_ms(20_000);
        let response = connection.call(2, &request).unwrap();
        assert_eq!(response.topics[0].partitions[0].low_watermark, start);
        assert_eq!(read_with_end(&mut connection, start, end), start < end);
    }
}

#[test]
fn commands_account_for_pending_records() {
    let broker = crate::process::BrokerProcess::start("offsets.topic.num.partitions=1");
    let run = |line: &str| {
        let mut command = Command::new(BINARY);
        let arguments = line.split(' ').chain(["-b", broker.kafka.as_str()]);
        dohle_testkit::process::run(command.args(arguments))
    };
    let expect = |line: &str, text: &str| {
        let found = eventually(line, || {
            let output = run(line)?;
            anyhow::ensure!(output.contains(text), "{output}");
            Ok(())
        });
        found.unwrap();
    };
    run("topics create q --partitions 1").unwrap();
    run("produce q a b c").unwrap();
    expect(
        "groups reset g --topic q --to end --yes --json",
        r#""after":3"#,
    );
    run("configs set topic/q delivery.delay.ms=1h").unwrap();
    expect("topics describe q --json", r#""end":0"#);
    expect("groups reset g --to end --yes --json", r#""after":3"#);
    expect("log trim q --before 1 --yes --json", r#""start":1"#);
    expect("topics truncate q --yes --json", r#""start":3"#);
}

#[test]
fn the_delay_is_not_removed_while_it_protects_records() {
    let configs = "delivery.delay.ms=3600000 message.timestamp.type=LogAppendTime";
    let scene = scenes::single(
        "log.retention.check.interval.ms=50 log.deletion.grace.ms=0",
        configs,
    );
    scene.run("produce t pending", "");
    for change in [
        "set topic/t delivery.delay.ms=-1 retention.ms=1ms",
        "set topic/t retention.bytes=1B",
        "set broker log.retention.ms=1ms",
    ] {
        let error = scene.try_run(&format!("configs {change}")).unwrap_err();
        assert!(error.to_string().contains("--yes"), "{error}");
    }
    scene.run("configs set broker log.retention.ms=1ms --yes", "");
    scene.run("configs describe broker/1", "log.retention.ms");
    let release = "configs set topic/t delivery.delay.ms=-1";
    let error = scene.try_run(release).unwrap_err().to_string();
    assert!(error.contains("Also set retention.ms=7200000"), "{error}");
    scene.run(&format!("{release} retention.ms=7200000"), "");
    scene.run("consume t --raw", "pending");
}

#[test]
fn a_reverse_link_waits_for_pending_records_and_counts_them_on_the_source() {
    let (source, scene) = (Scene::start(1, ""), Scene::start(2, ""));
    let set_delay = |scene: &Scene, delay: &str| {
        scene.run(
            &format!("configs set topic/t delivery.delay.ms={delay}"),
            "",
        );
    };
    source.run("topics create t --partitions 1", "");
    scene.run(
        &format!("link create old --from {}", source.nodes[0].kafka),
        "",
    );
    scene.run("link promote old", "");
    // Node 1 checks the link, and must ask the leader for the end offset.
    scene.run("reassign move t --to 2 --replicas 1", "");
    scene.run("topics describe t --json", r#""replicas":[2]"#);
    scene.run("link reverse old", "");
    set_delay(&source, "1h");
    for count in 1..=2 {
        scene.write(b"copied", 0);
        source.nodes[0].wait_for("/topics/t", &format!(r#""pending":{count}"#));
    }
    set_delay(&scene, "1h");
    scene.nodes[1].wait_for("/topics/t", r#""pending":2"#);
    scene.write(b"pending", 0);
    let mut command = Command::new(BINARY);
    command.args([
        "link",
        "reverse",
        "old",
        "--finish",
        "-b",
        &scene.nodes[0].kafka,
    ]);
    let mut finish =
        Process::start(&mut command, &scene.nodes[0].dir.path().join("finish")).unwrap();
    scene.run("link status", "not yet due");
    set_delay(&scene, "-1");
    assert!(finish.wait_for_exit(SOON).unwrap().success());
    set_delay(&source, "-1");
    source.run("consume t --raw", "copied\ncopied\npending\n");
}
