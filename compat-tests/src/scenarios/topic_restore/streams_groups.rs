//! The offsets of a streams group (KIP-1071) return with its source and repartition topics.

use anyhow::{Result, ensure};
use dohle_testkit::wait;
use serde_json::json;

use super::{OnBroker, ensure_refused, run, start, values};
use crate::broker::Broker;
use crate::object_stores::Store;
use crate::spoken;

pub(super) const SCENARIOS: [(&str, OnBroker); 2] = [
    ("a_streams_group_follows_kept_files", from_files),
    ("a_streams_group_follows_the_backup", from_backup),
];

const GROUP: &str = "application";
const JOINS: i64 = 0;
const LEAVES: i64 = -1;

fn from_files(_shared: &str) -> Result<()> {
    let broker = Broker::start(&[
        "offsets.topic.num.partitions=1",
        "auto.create.topics.enable=false",
    ])?;
    delete_and_restore(&broker, &[])
}

fn from_backup(_shared: &str) -> Result<()> {
    let store = Store::folder()?;
    let broker = start(&store, &[])?;
    delete_and_restore(&broker, &[("remote.storage.enable", "true")])
}

/// Returns the member's next epoch.
fn heartbeat(broker: &Broker, epoch: i64) -> Result<i64> {
    let request = match epoch {
        JOINS => json!({
            "group_id": GROUP, "member_id": "a", "rebalance_timeout_ms": 30_000, "process_id": "p",
            "topology": {"subtopologies": [
                {"subtopology_id": "0", "source_topics": ["source"], "repartition_sink_topics": ["internal"]},
                {"subtopology_id": "1", "repartition_source_topics": [{"name": "internal"}]},
            ]},
            "active_tasks": [], "standby_tasks": [], "warmup_tasks": [],
        }),
        _ => json!({"group_id": GROUP, "member_id": "a", "member_epoch": epoch}),
    };
    let response = spoken::settled(&broker.address, "StreamsGroupHeartbeat", 1, &request)?;
    Ok(spoken::number(&response["member_epoch"]))
}

fn ensure_restored(broker: &Broker, topic: &str, line: &str) -> Result<()> {
    let output = run(broker, line)?;
    let request = spoken::offset_fetch(GROUP, topic);
    let response = spoken::settled(&broker.address, "OffsetFetch", 7, &request)?;
    ensure!(spoken::committed_in(&response) == 2, "{output}: {response}");
    Ok(())
}

fn delete_and_restore(broker: &Broker, configs: &[(&str, &str)]) -> Result<()> {
    let address = &broker.address;
    spoken::coordinator(address, 0, GROUP)?;
    for topic in ["source", "internal"] {
        spoken::create(address, topic, &[1], configs)?;
        spoken::write(address, topic, -1, &values(topic))?;
        spoken::commit(address, GROUP, topic, 2)?;
    }
    heartbeat(broker, JOINS)?;
    heartbeat(broker, LEAVES)?;
    run(broker, "topics delete source")?;
    ensure_restored(broker, "source", "topics restore source")?;

    for (topic, line) in [
        ("source", "topics restore source"),
        ("internal", "topics restore internal --merge --yes"),
    ] {
        let mut epoch = heartbeat(broker, JOINS)?;
        run(broker, &format!("topics delete {topic}"))?;
        // The coordinator creates a missing internal topic again.
        wait::soon("the repartition topic exists", || {
            epoch = heartbeat(broker, epoch)?;
            Ok(run(broker, "topics describe internal").is_ok())
        })?;
        ensure_refused(broker, line, "stop the consumers of group application")?;
        heartbeat(broker, LEAVES)?;
        ensure_restored(broker, topic, line)?;
    }
    Ok(())
}
