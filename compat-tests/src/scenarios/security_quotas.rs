//! Sets quotas with `kafka-configs`, and checks that clients are throttled.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::json;

use super::Test;
use super::tools::at;
use crate::broker::Broker;
use crate::client::CLIENTS;
use crate::{paths, tools};

pub fn listed() -> Vec<Test> {
    vec![
        Test::new("security::quotas", |_| quotas())
            .needs(super::tools::NEEDS)
            .ours_only(),
    ]
}

fn quotas() -> Result<()> {
    let broker = Broker::start(&[])?;
    let address = broker.address.as_str();
    let configs = |args: &[&str]| tools::ok(tools::CONFIGS, &at(address, args), "");
    let everybody = ["--entity-type", "users", "--entity-default"];
    let alice = [
        "--entity-type",
        "users",
        "--entity-name",
        "alice",
        "--entity-type",
        "clients",
        "--entity-name",
        "app",
    ];
    let host = ["--entity-type", "ips", "--entity-name", "10.1.2.3"];
    for (entity, quotas) in [
        (
            &everybody[..],
            "producer_byte_rate=50000,request_percentage=200",
        ),
        (&alice, "consumer_byte_rate=1000,controller_mutation_rate=5"),
        (&host, "connection_creation_rate=50"),
    ] {
        configs(&[&["--alter", "--add-config", quotas], entity].concat())?;
        let described = configs(&[&["--describe"], entity].concat())?;
        for quota in quotas.split(',') {
            ensure!(described.contains(quota), "no {quota} in {described}");
        }
    }
    configs(
        &[
            &["--alter", "--delete-config", "connection_creation_rate"][..],
            &host,
        ]
        .concat(),
    )?;
    let described = configs(&[&["--describe"][..], &host].concat())?;
    ensure!(
        !described.contains("connection_creation_rate"),
        "{described}"
    );
    // 900 kB at 50 kB/s, with a burst of up to ten seconds' worth.
    let client = &CLIENTS[0];
    let mut driver = client.new_driver(&paths::unique("throttled"), address)?;
    let topic = paths::unique("throttled");
    driver.call("create_topic", json!({"topic": topic, "partitions": 1}))?;
    let records = vec![json!({"key": null, "value": "A".repeat(40_000)}); 30];
    let started = Instant::now();
    driver.call("produce", json!({"topic": topic, "records": records}))?;
    let took = started.elapsed();
    let expected = Duration::from_secs(3)..Duration::from_secs(25);
    ensure!(expected.contains(&took), "{took:?}");
    Ok(())
}
