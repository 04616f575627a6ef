//! Other programs that use the cluster: a topic operator, tools that inspect internal topics, and an application that leaks ids.
//!
//! They have almost no checks of their own. The other workloads must succeed, and the model must hold, in spite of them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dohle_base::internal_topics::{CONSUMER_OFFSETS, SHARE_GROUP_STATE, TRANSACTION_STATE};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use serde_json::json;

use super::registers::request;
use super::{Producer, Shared, Workload};
use crate::requests::look_up;
use crate::spoken::{each, produce};
use crate::swarm::client::{Client, EARLIEST, TIMEOUT};
use crate::swarm::model::Violation;
use crate::swarm::topics::{PLAIN, Topic};

const SCHEMAS: &str = "_schemas";
const INTERNAL_TOPICS: [&str; 4] = [
    CONSUMER_OFFSETS,
    TRANSACTION_STATE,
    SHARE_GROUP_STATE,
    SCHEMAS,
];
/// The prefixes of the configs that steps and workloads set and rely on. An operator would add them to the declaration.
const DECLARED_LATER: [&str; 6] = [
    "iceberg.",
    "leader.replication.",
    "local.retention.ms",
    "min.insync.replicas",
    "remote.storage.enable",
    "replication.transport",
];
/// This is far below the brokers' limits, also with the smallest memory budget.
const MAX_LEAKS: usize = 150;

/// Removes the topic configs that the run has not declared, as Terraform and Strimzi's topic operator do.
pub struct Reconciler;

fn is_declared(topic: &Topic, name: &str) -> bool {
    topic
        .configs
        .iter()
        .any(|config| config.split('=').next() == Some(name))
        || DECLARED_LATER.iter().any(|prefix| name.starts_with(prefix))
        || name == "retention.ms" && topic.declares_retention.load(Ordering::Relaxed)
}

fn reconcile(
    shared: &Shared,
    broker: &str,
    topic: &str,
    is_declared: impl Fn(&str) -> bool,
) -> Result<()> {
    const TOPIC_RESOURCE: i8 = 2;
    const TOPIC_SOURCE: i8 = 1;
    const DELETE: i8 = 1;
    let resource = json!({"resource_type": TOPIC_RESOURCE, "resource_name": topic, "configuration_keys": null});
    let described = request(
        broker,
        "DescribeConfigs",
        4,
        &json!({"resources": [resource]}),
    )?;
    let undeclared: Vec<_> = each(&described["results"][0]["configs"])
        .filter(|config| config["config_source"] == TOPIC_SOURCE)
        .filter_map(|config| config["name"].as_str())
        .filter(|name| !is_declared(name))
        .collect();
    if undeclared.is_empty() {
        return Ok(());
    }
    let configs: Vec<_> = undeclared
        .iter()
        .map(|name| json!({"name": name, "config_operation": DELETE, "value": null}))
        .collect();
    let resource =
        json!({"resource_type": TOPIC_RESOURCE, "resource_name": topic, "configs": configs});
    // The broker may reject the change, as it does for a mirror topic.
    if request(
        broker,
        "IncrementalAlterConfigs",
        1,
        &json!({"resources": [resource]}),
    )
    .is_ok()
    {
        shared.cluster.note(&format!(
            "  the reconciler removed {undeclared:?} from {topic}"
        ));
    }
    Ok(())
}

impl Workload for Reconciler {
    fn operate(&mut self, shared: &Shared, client: &mut Client, _: &mut StdRng) -> Result<()> {
        client.refresh();
        let broker = client.any_broker()?;
        for topic in &shared.topics {
            reconcile(shared, &broker, topic.name, |name| is_declared(topic, name))?;
        }
        if client.metadata()?.partition((SCHEMAS, 0)).is_ok() {
            reconcile(shared, &broker, SCHEMAS, |name| name == "cleanup.policy")?;
        }
        Ok(())
    }

    fn interval(&self, _: &Shared) -> Duration {
        Duration::from_secs(1)
    }
}

/// Requests the metadata of the internal topics, and allows their automatic creation.
pub fn look_up_internal_topics(client: &mut Client) -> Result<()> {
    look_up(&client.any_broker()?, &INTERNAL_TOPICS, TIMEOUT).map(drop)
}

/// Looks up and reads the internal topics, and tries to write to those of the coordinators.
pub struct Inspector;

impl Workload for Inspector {
    fn operate(&mut self, _: &Shared, client: &mut Client, random: &mut StdRng) -> Result<()> {
        client.refresh();
        look_up_internal_topics(client)?;
        let topic = *INTERNAL_TOPICS.choose(random).context("no topic")?;
        let place = (topic, 0);
        if client.metadata()?.partition(place).is_err() {
            return Ok(());
        }
        let (leader, start) = (
            client.leader(place)?,
            client.offset(place, EARLIEST, false)?,
        );
        client.fetch(&leader, place, start, "")?;
        if topic != SCHEMAS {
            let mut fields = produce(topic, 1, &["value".to_owned()]);
            // A compacted topic would reject a record without a key in any case.
            fields["topic_data"][0]["partition_data"][0]["records"]["records"][0]["key"] =
                json!("key");
            ensure!(
                request(&leader, "Produce", 9, &fields).is_err(),
                Violation::new("a client wrote to an internal topic", topic)
            );
        }
        Ok(())
    }

    fn interval(&self, _: &Shared) -> Duration {
        Duration::from_millis(700)
    }
}

/// Uses a new producer id, group id and transactional id for each job.
#[derive(Default)]
pub struct Leaker {
    jobs: usize,
}

impl Workload for Leaker {
    fn operate(&mut self, shared: &Shared, client: &mut Client, random: &mut StdRng) -> Result<()> {
        if self.jobs == MAX_LEAKS {
            return Ok(());
        }
        let mut producer = Producer::init(shared, client, None)?;
        self.jobs += 1;
        let batch = producer.batch(shared, (PLAIN, 0), None, random)?;
        producer.send(shared, client, &batch)?;
        let id = format!("job-{}", self.jobs);
        let commit = json!({"group_id": id, "topics": [{"name": PLAIN, "partitions": [{"committed_offset": 0}]}]});
        request(&client.coordinator(0, &id)?, "OffsetCommit", 8, &commit)?;
        let init = json!({"transactional_id": id, "transaction_timeout_ms": 60_000});
        request(&client.coordinator(1, &id)?, "InitProducerId", 4, &init).map(drop)
    }
}
