//! After a restore, topics keep their retention, and nothing expires until the operator resumes retention.

use std::fs;

use anyhow::{Result, ensure};
use dohle_testkit::{requests, wait};
use rustix::process::Signal;

use super::damage::{Outcome, outcome};
use super::metadata_recovery::{expect, run};
use super::restore::wait_for_backup;
use super::{OnBroker, Test};
use crate::broker::{Broker, run_dohle};
use crate::ensemble::{Cluster, Nodes as _};
use crate::object_stores::Store;

const RECORDS: usize = 3;

pub fn listed() -> Vec<Test> {
    let scenarios: [(&str, OnBroker); 3] = [
        ("a_restore_keeps_inherited_retention", inherited),
        ("nothing_expires_until_it_is_resumed", held),
        ("a_survivor_resumes_without_the_other_brokers", survivor),
    ];
    let test =
        |(name, scenario)| Test::new(format!("retention_hold::{name}"), scenario).ours_only();
    scenarios.into_iter().map(test).collect()
}

fn node(store: &Store, retention: &str) -> Result<Broker> {
    let mut broker = Broker::unstarted(&[
        "remote.log.backup.interval.ms=200",
        "remote.log.owner.heartbeat.interval.ms=500",
        "remote.log.manager.task.interval.ms=50",
        "log.retention.check.interval.ms=50",
        "log.cleaner.backoff.ms=50",
        retention,
    ])?;
    for (name, value) in store.broker_options() {
        broker.set(&format!("{name}={value}"));
    }
    Ok(broker)
}

/// Creates a topic with one segment for each record.
fn fill(broker: &Broker, topic: &str, option: &str) -> Result<()> {
    run(
        broker,
        &format!(
            "topics create {topic} --partitions 1 --config internal.segment.bytes=1024 --config {option}"
        ),
    )?;
    for _ in 0..RECORDS {
        run(
            broker,
            &format!("produce {topic} --key k {}", "x".repeat(700)),
        )?;
    }
    Ok(())
}

fn count(broker: &Broker, topic: &str) -> Result<usize> {
    Ok(run(broker, &format!("consume {topic} --raw"))?
        .lines()
        .count())
}

fn inherited(_shared: &str) -> Result<()> {
    let store = Store::folder()?;
    let mut lost = node(&store, "log.retention.hours=-1")?;
    lost.launch()?;
    fill(&lost, "ledger", "remote.storage.enable=true")?;
    wait_for_backup(&lost)?;
    lost.end_anyhow(Signal::KILL)?;

    let mut restored = node(&store, "log.retention.ms=1ms")?;
    let report = restored.command(&["restore"])?;
    ensure!(report.contains("dohle retention resume"), "{report}");
    restored.launch()?;
    expect(&restored, "retention status", "retention is on hold")?;
    expect(
        &restored,
        "retention status --json",
        r#""option":"retention.ms","value":"-1","set_by":"the topic""#,
    )?;
    run(&restored, "retention resume --yes")?;
    ensure!(count(&restored, "ledger")? == RECORDS);
    Ok(())
}

fn held(_shared: &str) -> Result<()> {
    const TOPICS: [&str; 4] = ["local", "sized", "table", "tiered"];
    let store = Store::folder()?;
    let mut broker = node(&store, "log.retention.ms=1ms")?;
    broker.launch()?;
    broker.end(Signal::TERM)?;
    // Take over the bucket, because a cluster with read-only access to its bucket keeps its local segments.
    broker.command(&["standalone", "--yes", "--take-over", "--force"])?;
    broker.launch()?;
    let options = [
        "cleanup.policy=delete",
        "retention.bytes=1B",
        "cleanup.policy=compact",
        "remote.storage.enable=true",
    ];
    for (topic, option) in TOPICS.into_iter().zip(options) {
        fill(&broker, topic, option)?;
    }
    // These deletions are not affected by the retention hold, so they prove that the retention check has run on the topics.
    fill(&broker, "trimmed", "retention.ms=-1")?;
    run(&broker, "log trim trimmed --before end")?;
    for topic in ["trimmed", "tiered"] {
        let first = broker
            .data_dir()
            .join(format!("{topic}-0/00000000000000000000.log"));
        wait::soon("a local segment is deleted", || Ok(!first.exists()))?;
    }
    for topic in TOPICS {
        ensure!(
            count(&broker, topic)? == RECORDS,
            "{topic} has lost records"
        );
    }
    expect(
        &broker,
        "retention status",
        "log.retention.ms in the file of broker 1",
    )?;
    expect(&broker, "retention status", "all 3 records")?;
    expect(&broker, "explain", "retention is on hold")?;
    ensure!(
        broker
            .http_get("/metrics")?
            .contains("dohle_retention_hold 1")
    );
    ensure!(fs::read_to_string(broker.log())?.contains("retention is on hold"));
    ensure!(run(&broker, "retention resume").is_err(), "it did not ask");
    run(&broker, "retention resume --yes")?;
    for topic in TOPICS {
        wait::soon("records expire", || {
            Ok(count(&broker, topic).is_ok_and(|count| count < RECORDS))
        })?;
    }
    Ok(())
}

/// The other broker's address may still belong to the original cluster. Clients of the copy must not write to that cluster.
fn survivor(_shared: &str) -> Result<()> {
    let cluster = Cluster::start(2, &["broker.session.timeout.ms=4000"])?;
    let dohle = |line: &str| -> Result<String> {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let Outcome { is_success, text } = outcome(&run_dohle(&cluster.node_dir(1), &words)?);
        ensure!(is_success, "{line}: {text}");
        Ok(text)
    };
    let address = cluster.address(1);
    dohle(&format!("topics create t --partitions 2 -b {address}"))?;
    cluster.kill_all()?;
    dohle("standalone --config dohle.toml --yes")?;
    cluster.restart(1)?;
    let leaders = wait::until("the survivor responds", wait::SOON, || {
        Ok(requests::leaders(&address, "t", wait::SOON).ok())
    })?;
    ensure!(
        leaders.iter().all(|(leader, _)| *leader != 2),
        "{leaders:?}"
    );
    let resume = format!("retention resume --yes -b {address}");
    let text = wait::until("retention resumes", wait::SOON, || Ok(dohle(&resume).ok()))?;
    ensure!(text.contains("retention has resumed"), "{text}");
    Ok(())
}
