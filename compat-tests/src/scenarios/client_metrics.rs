//! Clients push their metrics when a subscription requests them (KIP-714), and `/metrics` exposes them.

use anyhow::{Result, ensure};
use dohle_testkit::wait;
use serde_json::json;

use super::Test;
use crate::broker::Broker;
use crate::client::{CLIENTS, Client};

const PREFIX: &str = "org.apache.kafka.consumer.";

fn is_shown(client: &'static Client) -> Result<()> {
    let broker = Broker::start(&[])?;
    let metrics = format!("metrics={PREFIX}");
    let watch = "client-metrics/watch";
    broker.client_command(&["configs", "set", watch, &metrics, "interval.ms=300"])?;
    let mut driver = client.new_driver(&format!("{}-pushes", client.name), &broker.address)?;
    driver.call("create_topic", json!({"topic": "t", "partitions": 1}))?;
    let member = json!({"member": "m", "group": "g", "topics": ["t"]});
    driver.call("member_open", member)?;
    let page = wait::until("a counter and a gauge of the client", wait::SOON, || {
        driver.call("member_poll", json!({"member": "m", "timeout_ms": 200}))?;
        let page = broker.http_get("/metrics")?;
        let kinds = ["\ndohle_client_metric{", "\ndohle_client_metric_total{"];
        Ok(kinds.iter().all(|kind| page.contains(kind)).then_some(page))
    })?;
    for line in page
        .lines()
        .filter(|line| line.contains("client_instance_id="))
    {
        ensure!(line.contains(&format!("name=\"{PREFIX}")), "{line}");
    }
    let made = format!("name=\"{PREFIX}connection.creation.total\"");
    ensure!(page.contains(&made), "no {made}");
    driver
        .call("member_close", json!({"member": "m"}))
        .map(drop)
}

pub fn listed() -> Vec<Test> {
    let push = |client: &&Client| ["java-4.4.0", "python-confluent"].contains(&client.name);
    let tests = CLIENTS.iter().filter(push).map(|client| {
        let name = format!("{}::its_own_metrics_are_shown", client.name);
        let test = Test::new(name, move |_| is_shown(client));
        test.needs(client.needs).ours_only()
    });
    tests.collect()
}
