//! Replicas that start empty copy only the local part of a partition, and can then lead all of it.

use std::fs;

use anyhow::{Result, ensure};
use dohle_testkit::wait;
use serde_json::{Value, json};

use super::fixture::{EARLIEST, LATEST, Topic, is_stored_at, new_producer, wait_for, with_options};
use crate::ensemble::{Cluster, Nodes as _};
use crate::object_stores::Store;
use crate::scenarios::staying::brokers;
use crate::spoken::{ask, is_fine, settled, shown};

/// Writes twelve records. The returned producer wrote only the first two, which are no longer local.
fn fill(cluster: &Cluster, on: &[u16]) -> Result<(Topic, Value)> {
    let options = [("min.insync.replicas", "1")];
    let topic = Topic::create(&cluster.address(1), "t", on, &options)?;
    let producer = new_producer(&topic.at)?;
    for offset in 0..2 {
        let result = topic.produce_as(&producer, offset, offset)?;
        ensure!(is_stored_at(&result, offset), "{result}");
    }
    topic.write_and_offload(2..12)?;
    Ok((topic, producer))
}

fn check_is_light(cluster: &Cluster, topic: &Topic, node: u16) -> Result<()> {
    let segments = topic.local_segments(&cluster.data_dir(node))?;
    let is_light = matches!(segments.as_slice(), [(10, _)]);
    ensure!(is_light, "broker {node} has the segments {segments:?}");
    Ok(())
}

fn check_new_leader(topic: &Topic, producer: &Value) -> Result<()> {
    // A consumer that was in the middle of the remote tier keeps its position.
    topic.read(3..12)?;
    topic.expect_offset(EARLIEST, 0)?;
    let retried = topic.produce_as(producer, 1, 1)?;
    ensure!(is_stored_at(&retried, 1), "{retried}");
    topic.expect_offset(LATEST, 12)?;
    let next = topic.produce_as(producer, 2, 12)?;
    ensure!(is_stored_at(&next, 12), "{next}");
    topic.write_and_offload(13..16)?;
    topic.read(0..16)
}

fn reassign(topic: &Topic, replicas: &[u16]) -> Result<()> {
    let topics = json!([{"name": topic.name, "partitions": [{"replicas": replicas}]}]);
    let request = json!({"topics": topics});
    settled(&topic.at, "AlterPartitionReassignments", 0, &request)?;
    shown(&topic.at, &topic.name, |partition| {
        partition.replicas == replicas && partition.in_sync == replicas.len()
    })
    .map(drop)
}

/// The replica is added while the store is down.
pub fn new_replica() -> Result<()> {
    let mut store = Store::folder()?;
    let cluster = with_options(&store, |options| brokers(2, options))?;
    let (topic, producer) = fill(&cluster, &[1])?;
    store.stop()?;
    reassign(&topic, &[1, 2])?;
    check_is_light(&cluster, &topic, 2)?;
    store.start()?;
    reassign(&topic, &[2])?;
    let topic = topic.via(cluster.address(2));
    check_new_leader(&topic, &producer)?;
    topic.wait_for_objects(&store, || Ok(7))
}

pub fn replaced_disk() -> Result<()> {
    let store = Store::folder()?;
    let cluster = with_options(&store, |options| brokers(2, options))?;
    let (topic, producer) = fill(&cluster, &[1, 2])?;
    cluster.kill(2)?;
    shown(&topic.at, "t", |partition| partition.in_sync == 1)?;
    fs::remove_dir_all(cluster.data_dir(2))?;
    cluster.restart(2)?;
    shown(&topic.at, "t", |partition| partition.in_sync == 2)?;
    check_is_light(&cluster, &topic, 2)?;
    cluster.kill(1)?;
    let topic = topic.via(cluster.address(2));
    check_new_leader(&topic, &producer)?;
    topic.wait_for_objects(&store, || Ok(7))
}

/// A consumer with `client.rack` reads from a follower that no longer has the records locally.
pub fn follower_fetch() -> Result<()> {
    let store = Store::folder()?;
    let racks = [
        "broker.rack=near",
        "replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector",
    ];
    let cluster = with_options(&store, |options| {
        let mut all = options.to_vec();
        all.extend(racks);
        brokers(2, &all)
    })?;
    let (topic, _) = fill(&cluster, &[1, 2])?;
    wait_for("the follower's first segment", Some(10), || {
        let segments = topic.local_segments(&cluster.data_dir(2))?;
        Ok(segments.first().map(|(base_offset, _)| *base_offset))
    })?;
    for offset in 0..12 {
        let partitions = json!([{"fetch_offset": offset, "partition_max_bytes": 1 << 20}]);
        let topics = json!([{"topic": topic.name, "partitions": partitions}]);
        let request =
            json!({"max_wait_ms": 100, "min_bytes": 1, "rack_id": "near", "topics": topics});
        let result = wait::until("the follower returns records", wait::SOON, || {
            let mut response = ask(&cluster.address(2), "Fetch", 11, &request)?;
            let result = response["responses"][0]["partitions"][0].take();
            // Any other error would make the consumer stop or reset its offset.
            let is_retriable = result["error_code"] == "NOT_LEADER_OR_FOLLOWER";
            ensure!(
                is_fine(&result) || is_retriable,
                "offset {offset}: {result}"
            );
            Ok(result["records"].is_array().then_some(result))
        })?;
        let value = &result["records"][0]["records"][0]["value"];
        ensure!(*value == topic.value(offset), "offset {offset}: {result}");
    }
    Ok(())
}
