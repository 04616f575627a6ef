//! The console reports lag and traffic for the whole cluster from any broker, and never reports an unknown value as 0.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::ensure;
use dohle::Embedded;
use dohle_base::types::{PartitionId, TopicPartition};
use dohle_broker::Broker;
use dohle_testkit::wait;
use serde_json::{Value, json};

use crate::TestNode;
use crate::http_names::{await_text, create};
use crate::http_rights::ask;

const DEADLINE: Duration = Duration::from_secs(120);

/// Polls a JSON route until `is_expected` accepts the response.
async fn await_json(broker: &Broker, path: &str, is_expected: &dyn Fn(&Value) -> bool) -> Value {
    wait::until_ok(DEADLINE, async || {
        let (status, response) = ask(broker, &format!("GET {path}"), "", "").await;
        let (_, body) = response.split_once("\r\n\r\n").unwrap();
        let value: Value = serde_json::from_str(body).unwrap_or_default();
        ensure!(status == 200 && is_expected(&value), "{path}: {response}");
        Ok(value)
    })
    .await
}

/// The records have old timestamps, so `explain` expects the group to have committed them.
async fn write(broker: &Broker, topic: &str, partition: i32, count: usize) {
    let record = json!({"value": "v", "partition": partition, "timestamp": 1000});
    let records = format!("{record}\n").repeat(count);
    let (status, response) = ask(
        broker,
        &format!("POST /topics/{topic}/messages"),
        "",
        &records,
    )
    .await;
    assert_eq!(status, 200, "{response}");
}

async fn commit(broker: &Broker, topic: &str, partition: i32, offset: i64) {
    let offsets = BTreeMap::from([(TopicPartition::new(topic, partition), offset)]);
    broker
        .node
        .client()
        .unwrap()
        .commit("g", &offsets)
        .await
        .unwrap();
}

fn topic_row(response: &Value, name: &str) -> Value {
    let mut rows = response["topics"].as_array().unwrap().iter();
    rows.find(|row| row["topic"] == name)
        .cloned()
        .unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_records_count_as_skipped_and_not_as_lag() {
    let broker = TestNode::start(&[
        ("http.listen", "127.0.0.1:0"),
        ("log.retention.ms", "-1"),
        ("offsets.topic.num.partitions", "1"),
    ]);
    create(&broker, &["orders"]).await;
    write(&broker, "orders", 0, 20).await;
    commit(&broker, "orders", 0, 2).await;
    let client = broker.node.client().unwrap();
    let offsets = BTreeMap::from([(TopicPartition::new("orders", 0), 15)]);
    let deleted = dohle_client::delete_records::delete_before(&client, &offsets);
    deleted.await.unwrap();

    for (name, value) in [("lag", 5), ("skipped_records", 13)] {
        let labels = r#"{group="g",topic="orders",partition="0"}"#;
        let series = format!("dohle_group_{name}{labels} {value}\n");
        await_text(&broker, "/metrics", "", &series).await;
    }
    await_json(&broker, "/groups/g", &|group| group["lag"] == 5).await;
    await_json(&broker, "/traffic", &|traffic| {
        traffic["groups"][0]["lag"] == 5
    })
    .await;
    await_text(
        &broker,
        "/explain/group/g",
        "",
        "up to 13 records were deleted",
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_without_a_commit_makes_the_lag_unknown() {
    let broker = TestNode::start(&[
        ("http.listen", "127.0.0.1:0"),
        ("num.partitions", "3"),
        ("log.retention.ms", "-1"),
        ("offsets.topic.num.partitions", "1"),
    ]);
    create(&broker, &["orders"]).await;
    write(&broker, "orders", 0, 5).await;
    write(&broker, "orders", 1, 20).await;
    commit(&broker, "orders", 0, 2).await;

    // Partition 2 has no commit either, but it is empty.
    let is_partial = |group: &Value| {
        group["lag"].is_null() && group["lag_at_least"] == 3 && group["unknown_partitions"] == 1
    };
    await_json(&broker, "/groups/g", &is_partial).await;
    await_json(&broker, "/groups", &|list| is_partial(&list["groups"][0])).await;
    await_json(&broker, "/traffic", &|traffic| {
        is_partial(&traffic["groups"][0])
    })
    .await;
    await_text(&broker, "/console/groups", "", "≥ 3").await;
    await_text(
        &broker,
        "/explain/group/g",
        "",
        "no committed offset for orders-1,",
    )
    .await;
    let metric = r#"dohle_group_lag_unknown_partitions{group="g",topic="orders"} 1"#;
    await_text(&broker, "/metrics", "", metric).await;

    commit(&broker, "orders", 1, 10).await;
    await_json(&broker, "/groups/g", &|group| group["lag"] == 13).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn any_broker_reports_the_cluster_and_names_a_missing_broker() {
    let mut cluster = Embedded::builder()
        .brokers(3)
        .set("http.listen", "127.0.0.1:0")
        .set("default.replication.factor", 1)
        .set("log.retention.ms", -1)
        .set("min.insync.replicas", 1)
        .set("offsets.topic.num.partitions", 1)
        .set("offsets.topic.replication.factor", 3)
        .start()
        .unwrap();
    let first = cluster.broker(1).unwrap();
    create(first, &["other", "solo"]).await;
    write(first, "solo", 0, 50).await;
    commit(first, "solo", 0, 0).await;
    let leader = first
        .node
        .metadata()
        .partition("solo", PartitionId(0))
        .unwrap()
        .leader
        .0;
    let other = leader % 3 + 1;

    let viewer = cluster.broker(other).unwrap();
    let deadline = Instant::now() + DEADLINE;
    // The rate covers only the last seconds, so the topic needs new records until it is reported.
    loop {
        write(viewer, "other", 0, 1).await;
        let traffic = await_json(viewer, "/traffic", &|_| true).await;
        if topic_row(&traffic, "other")["records_in"].as_f64() > Some(0.0) {
            break;
        }
        assert!(Instant::now() < deadline, "{traffic}");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    write(viewer, "solo", 0, 5000).await;
    await_json(viewer, "/topics?sort=size", &|list| {
        list["topics"][0]["topic"] == "solo"
    })
    .await;
    await_json(viewer, "/topics?sort=groups", &|list| {
        list["topics"][0]["groups"] == 1
    })
    .await;
    await_json(viewer, "/topics/solo/activity", &|topic| {
        topic["groups"][0]["lag"] == 5050
    })
    .await;
    for id in 1..=3 {
        let broker = cluster.broker(id).unwrap();
        await_json(broker, "/groups/g", &|group| {
            group["lag_past"].as_array().unwrap().contains(&json!(5050))
        })
        .await;
    }
    await_json(viewer, "/traffic/history", &|history| {
        let mut points = history["requests"].as_array().unwrap().iter();
        points.any(|point| point["value"].is_number())
    })
    .await;
    await_text(viewer, "/console", "", "data-points").await;

    cluster.kill(leader).unwrap();
    check_without_leader(cluster.broker(other).unwrap(), leader).await;
}

/// `leader` held the only replica of `solo`, and is down.
async fn check_without_leader(viewer: &Broker, leader: i32) {
    let traffic = await_json(viewer, "/traffic", &|traffic| {
        traffic["missing_brokers"][0]["broker"] == leader
    })
    .await;
    assert_eq!(
        topic_row(&traffic, "solo").get("size_bytes"),
        Some(&Value::Null)
    );
    await_json(viewer, "/groups", &|list| {
        list["groups"][0]["unknown_partitions"] == 1 && list["groups"][0]["lag"].is_null()
    })
    .await;
    let group = await_json(viewer, "/groups/g", &|group| {
        let latest = group["lag_history"].as_array().unwrap().last();
        latest.is_some_and(|point| point["value"].is_null())
    })
    .await;
    assert!(
        !group["lag_past"].as_array().unwrap().contains(&json!(0)),
        "{group}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_group_list_is_incomplete_while_a_coordinator_is_unavailable() {
    let mut cluster = Embedded::builder()
        .brokers(3)
        .set("http.listen", "127.0.0.1:0")
        .set("min.insync.replicas", 1)
        .set("offsets.topic.num.partitions", 3)
        .set("offsets.topic.replication.factor", 1)
        .start()
        .unwrap();
    let first = cluster.broker(1).unwrap();
    create(first, &["t"]).await;
    commit(first, "t", 0, 0).await;
    let list = await_json(first, "/groups", &|list| {
        list["complete"] == true && list["groups"][0]["group"] == "g"
    })
    .await;
    let coordinator = i32::try_from(list["groups"][0]["coordinator"].as_i64().unwrap()).unwrap();

    cluster.kill(coordinator % 3 + 1).unwrap();
    await_json(cluster.broker(coordinator).unwrap(), "/groups", &|list| {
        list["complete"] == false && list["groups"][0]["group"] == "g"
    })
    .await;
}
