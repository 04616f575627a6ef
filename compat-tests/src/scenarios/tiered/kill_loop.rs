//! Kills the leaders of three replicas while they upload. Every acknowledged record must remain readable, and the store must end up with no
//! orphaned object and no unfinished upload.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use dohle_testkit::wait;

use super::fixture::{
    ALL_BROKERS, COPY_QUOTA, EARLIEST, EARLIEST_LOCAL, LARGE_SEGMENT_RECORDS, LATEST, Topic, alter,
    is_stored_at, metric, new_producer, wait_for, with_options,
};
use crate::ensemble::{Cluster, Nodes as _};
use crate::object_stores::Store;
use crate::spoken::{is_fine, shown};

const REPLICAS: [u16; 3] = [1, 2, 3];
const SEGMENT: (&str, &str) = ("internal.segment.bytes", "3000");
const SEGMENT_RECORDS: i64 = 4;
/// Leaders change only when a broker is killed.
const NO_REBALANCING: [&str; 2] = [
    "auto.rebalance.enable=false",
    "auto.leader.rebalance.enable=false",
];

/// Waits until all replicas are in sync.
fn leader(cluster: &Cluster, topic: &Topic) -> Result<u16> {
    let mut leader = None;
    for node in REPLICAS {
        let partition = shown(&cluster.address(node), &topic.name, |partition| {
            partition.in_sync == REPLICAS.len() && partition.leader.is_some()
        })?;
        leader = partition.leader;
    }
    leader.context("no leader")
}

/// A quota of one byte per second admits the first part and holds back the second, so the kill always interrupts the upload.
fn kill_during_multipart_upload(cluster: &Cluster, store: &Store) -> Result<Topic> {
    let topic = Topic::create_large(&cluster.address(1), &REPLICAS)?;
    alter(&topic.at, ALL_BROKERS, &[(COPY_QUOTA, "1")])?;
    topic.write(0..LARGE_SEGMENT_RECORDS + 1)?;
    wait_for("an upload is unfinished", true, || {
        let keys = topic.keys(store)?;
        Ok(keys.iter().any(|key| key.ends_with(".upload")))
    })?;
    cluster.kill(1)?;
    let partition = shown(&cluster.address(2), &topic.name, |partition| {
        partition.leader.is_some_and(|node| node != 1)
    })?;
    let topic = topic.via(cluster.address(partition.leader.context("no leader")?));
    alter(&topic.at, ALL_BROKERS, &[(COPY_QUOTA, "1000000000")])?;
    topic.wait_for_offset(EARLIEST_LOCAL, LARGE_SEGMENT_RECORDS)?;
    cluster.restart(1)?;
    cluster.wait_until_whole()?;
    Ok(topic)
}

#[derive(Default)]
struct Progress {
    acknowledged: AtomicI64,
    is_done: AtomicBool,
}

/// An idempotent producer, whose sequence numbers equal the offsets. It tries each broker until one accepts the record.
fn produce(cluster: &Cluster, topic: &Topic, progress: &Progress) -> Result<()> {
    let producer = new_producer(&topic.at)?;
    let brokers = REPLICAS.map(|node| topic.via(cluster.address(node)));
    while !progress.is_done.load(Relaxed) {
        let offset = progress.acknowledged.load(Relaxed);
        let mut results = Vec::new();
        let accepted = wait::until("a record is acknowledged", wait::SOON, || {
            let send = |broker: &Topic| broker.produce_as(&producer, offset, offset).ok();
            results = brokers.iter().filter_map(send).collect();
            Ok(results.iter().find(|result| is_fine(result)).cloned())
        });
        let result = accepted.with_context(|| format!("offset {offset}: {results:?}"))?;
        ensure!(is_stored_at(&result, offset), "offset {offset}: {result}");
        progress.acknowledged.store(offset + 1, Relaxed);
        // Limits the load on a small machine.
        thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}

fn kill_leaders(
    cluster: &Cluster,
    store: &Store,
    topic: &Topic,
    progress: &Progress,
) -> Result<()> {
    let is_long = std::env::var_os("DOHLE_COMPAT_LONG").is_some();
    let wait_for_a_segment = || {
        let wanted = progress.acknowledged.load(Relaxed) + SEGMENT_RECORDS + 1;
        wait_for("the producer makes progress", true, || {
            Ok(progress.acknowledged.load(Relaxed) >= wanted)
        })
    };
    for _ in 0..if is_long { 40 } else { 2 } {
        let node = leader(cluster, topic)?;
        let requests = store.proxy.counts().requests + rand::random_range(1..10u64);
        wait_for_a_segment()?;
        wait_for("the leader uses the store", true, || {
            Ok(store.proxy.counts().requests >= requests)
        })?;
        cluster.kill(node)?;
        wait_for_a_segment()?;
        cluster.restart(node)?;
        cluster.wait_until_whole()?;
    }
    Ok(())
}

fn check(cluster: &Cluster, store: &Store, topic: &Topic, end: i64) -> Result<()> {
    let node = leader(cluster, topic)?;
    let topic = topic.via(cluster.address(node));
    wait_for("the closed segments are offloaded", true, || {
        Ok(topic.offset(EARLIEST_LOCAL)? >= end - SEGMENT_RECORDS)
    })?;
    topic.expect_offset(EARLIEST, 0)?;
    topic.expect_offset(LATEST, end)?;
    let sample = format!("dohle_remote_log_segments{{topic=\"{}\"", topic.name);
    topic.wait_for_objects(store, || {
        Ok(metric(&cluster.http_get(node, "/metrics")?, &sample) as usize)
    })?;
    topic.read(0..end)
}

pub fn run(store: &Store) -> Result<()> {
    let cluster = with_options(store, |options| {
        let mut all = options.to_vec();
        all.extend(NO_REBALANCING);
        Cluster::start(3, &all)
    })?;
    let large = kill_during_multipart_upload(&cluster, store)?;
    let topic = Topic::create(&cluster.address(1), "t", &REPLICAS, &[SEGMENT])?;
    // Keeps the leader in an upload most of the time, and lets requests reach the store after their sender has died.
    store.proxy.set_delay(Duration::from_millis(50));
    let progress = Progress::default();
    thread::scope(|scope| {
        let producer = scope.spawn(|| produce(&cluster, &topic, &progress));
        let killed = kill_leaders(&cluster, store, &topic, &progress);
        progress.is_done.store(true, Relaxed);
        let produced = producer.join();
        produced.map_err(|_| anyhow!("the producer panicked"))??;
        killed
    })?;
    store.proxy.set_delay(Duration::ZERO);
    check(&cluster, store, &topic, progress.acknowledged.load(Relaxed))?;
    check(&cluster, store, &large, LARGE_SEGMENT_RECORDS + 1)?;
    let unfinished = store.unfinished_uploads()?;
    ensure!(unfinished == 0, "{unfinished} uploads are unfinished");
    Ok(())
}
