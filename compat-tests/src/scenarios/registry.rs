//! The schema registry: real clients, the `dohle schemas` commands, the console, validation, foreign topics and failovers.

mod commands;
mod decoding;
mod failover;

use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use dohle_testkit::{http, ports, requests, wait};
use serde_json::{Value, json};

use super::{OnBroker, Test};
use crate::broker::Broker;
use crate::{paths, prepare};

const BIRD: &str = r#"{"name":"jackdaw","weight":220}"#;
const BIRD_SCHEMA: &str = r#"{"type":"record","name":"Bird","fields":[{"name":"name","type":"string"},{"name":"weight","type":"int"}]}"#;

pub fn listed() -> Vec<Test> {
    let scenarios: [(&str, &[&str], OnBroker); 12] = [
        ("python", &["python3"], python),
        ("node", &["node", "npm"], node),
        ("franz_go", &["go"], franz_go),
        ("validation", &[], validation),
        ("foreign_topic", &[], foreign_topic),
        ("the_topic_grows_with_the_cluster", &[], growth),
        ("commands", &[], commands::lifecycle),
        ("import", &[], commands::import),
        ("console", &[], commands::console),
        ("external_decoding", &[], decoding::values),
        ("external_addresses", &[], decoding::addresses),
        ("ids_survive_kills", &[], failover::ids_survive_kills),
    ];
    let tests = scenarios.into_iter().map(|(name, programs, scenario)| {
        let test = Test::new(format!("registry::{name}"), scenario);
        test.needs(programs).ours_only()
    });
    tests.collect()
}

/// Returns the status and the body.
fn http(address: &str, request: &str, body: &str) -> Result<(u16, String)> {
    http::call(address, request, "", body, wait::SOON)
}

/// A request that must succeed.
fn call(address: &str, request: &str, body: &str) -> Result<Value> {
    let (status, response) = http(address, request, body)?;
    ensure!(status == 200, "{request}: {status} {response}");
    Ok(serde_json::from_str(&response)?)
}

fn register(address: &str, subject: &str, schema: &str) -> Result<i64> {
    let request = format!("POST /subjects/{subject}/versions");
    let response = call(address, &request, &json!({"schema": schema}).to_string())?;
    response["id"].as_i64().context("no id")
}

/// Runs a client command whose arguments contain no spaces.
fn dohle(broker: &Broker, line: &str) -> Result<String> {
    broker.client_command(&line.split(' ').collect::<Vec<_>>())
}

fn contains(text: &str, part: &str) -> Result<()> {
    ensure!(text.contains(part), "{part:?} is missing from:\n{text}");
    Ok(())
}

/// Returns the output of a command that must fail.
fn failure(broker: &Broker, line: &str) -> Result<String> {
    let error = dohle(broker, line).err();
    Ok(error
        .with_context(|| format!("{line} succeeded"))?
        .to_string())
}

fn produce(broker: &Broker, topic: &str, value: &[u8]) -> Result<String> {
    let record = json!({"value_base64": BASE64.encode(value)});
    dohle(broker, &format!("produce {topic} --create --json {record}"))
}

/// A driver prints topics and values that it has encoded and decoded itself. `dohle consume` must decode them too.
fn run_driver(mut driver: Command, count: usize) -> Result<()> {
    let broker = Broker::start(&[])?;
    let url = format!("http://{}", broker.http_address()?);
    let output = driver.arg(url).arg(&broker.address).output()?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "the driver failed:\n{error}");
    let lines = String::from_utf8(output.stdout)?;
    ensure!(lines.lines().count() == count, "{lines}");
    for line in lines.lines() {
        let (topic, value) = line.split_once(' ').context("no value")?;
        produce(&broker, topic, &BASE64.decode(value)?)?;
        contains(&dohle(&broker, &format!("consume {topic} -n 1"))?, BIRD)?;
    }
    Ok(())
}

fn python(_: &str) -> Result<()> {
    let interpreter = prepare::python("python-registry", "requirements-registry.txt")?;
    let mut driver = Command::new(interpreter);
    driver.arg(paths::client_source("python").join("registry_driver.py"));
    run_driver(driver, 3)
}

fn node(_: &str) -> Result<()> {
    let mut driver = Command::new("node");
    driver.arg(prepare::node("node-registry", None)?.join("driver.js"));
    run_driver(driver, 5)
}

fn franz_go(_: &str) -> Result<()> {
    run_driver(Command::new(prepare::go()?.join("registry")), 3)
}

fn validation(_: &str) -> Result<()> {
    let broker = Broker::start(&[])?;
    let id = register(broker.http_address()?, "birds-value", BIRD_SCHEMA)?;
    let other = register(broker.http_address()?, "other-value", r#""int""#)?;
    let framed = |id: i64| [0, 0, 0, 0, id as u8, 2];
    dohle(
        &broker,
        "topics create birds --config confluent.value.schema.validation=true",
    )?;
    dohle(
        &broker,
        &format!("produce birds --value-schema birds-value {BIRD}"),
    )?;
    dohle(&broker, r#"produce birds --json {"value":null}"#)?;
    produce(&broker, "birds", &framed(id))?;
    for value in [&b"text"[..], &framed(other), &framed(99)] {
        ensure!(
            produce(&broker, "birds", value).is_err(),
            "{value:?} was accepted"
        );
    }
    ensure!(dohle(&broker, "consume birds --json")?.lines().count() == 3);
    dohle(
        &broker,
        "configs set topic/birds schema.payload.validation=true",
    )?;
    wait::until("a truncated value is rejected", wait::SOON, || {
        Ok(produce(&broker, "birds", &framed(id)).err().map(drop))
    })?;
    dohle(
        &broker,
        &format!("produce birds --value-schema birds-value {BIRD}"),
    )
    .map(drop)
}

/// The registry's topic is created while the cluster has a single broker.
fn growth(_: &str) -> Result<()> {
    use crate::ensemble::{Cluster, Nodes as _};

    let cluster = Cluster::start(1, &[])?;
    let at = cluster.address(1);
    register(&cluster.http(1), "orders-value", r#""string""#)?;
    let rebalance =
        |is_on| requests::set_broker_config(&at, 1, "auto.rebalance.enable", is_on, wait::SOON);
    ensure!(rebalance("false")? == 0, "rebalancing is still enabled");
    let second = cluster.join(2, ports::free_port()?, &[])?;
    let explain = || dohle(&second, "explain").unwrap_or_else(|error| format!("{error:#}"));
    wait::soon("the missing replica is reported", || {
        Ok(explain().contains("_schemas has only 1 of 3 replicas"))
    })?;
    rebalance("true")?;
    crate::spoken::shown(&second.address, "_schemas", |partition| {
        partition.in_sync == 2
    })?;
    // A finding about a full disk would also name the topic.
    wait::soon("the finding is gone", || {
        Ok(!explain().contains("_schemas has only"))
    })
}

fn foreign_topic(_: &str) -> Result<()> {
    let keys = [
        r#"{"keytype":"SCHEMA","subject":"s0","version":1,"magic":1}"#,
        r#"{"subject":"s1","version":1,"magic":1,"keytype":"SCHEMA"}"#,
        r#"{"keytype":"SCHEMA","subject":"s2","version":1,"magic":1,"seq":2,"node":0}"#,
    ];
    let types = [r#""int""#, r#""long""#, r#""string""#];
    let broker = Broker::start(&[])?;
    let address = broker.http_address()?;
    dohle(
        &broker,
        "topics create _schemas --partitions 1 --config cleanup.policy=compact",
    )?;
    for (number, (key, schema)) in keys.into_iter().zip(types).enumerate() {
        let subject = format!("s{number}");
        let value = json!({"subject": subject, "version": 1, "id": 40 + number, "schema": schema, "deleted": false});
        dohle(&broker, &format!("produce _schemas --key {key} {value}"))?;
    }
    for (number, schema) in types.into_iter().enumerate() {
        let found = call(address, &format!("GET /schemas/ids/{}", 40 + number), "")?;
        ensure!(found["schema"] == schema, "{found}");
    }
    let error = register(address, "new", BIRD_SCHEMA).err();
    contains(
        &error.context("a foreign topic was written")?.to_string(),
        "take-over",
    )?;
    dohle(&broker, "schemas take-over")?;
    ensure!(register(address, "new", BIRD_SCHEMA)? > 42);
    for (number, key) in keys.into_iter().enumerate() {
        dohle(&broker, &format!("schemas delete s{number}"))?;
        dohle(&broker, &format!("schemas delete s{number} --permanent"))?;
        let records = dohle(&broker, "consume _schemas --json")?;
        contains(&records, &format!(r#""key":{},"value":null"#, json!(key)))?;
    }
    Ok(())
}
