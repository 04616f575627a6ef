//! Starts the servers for `clients/python/tables_driver.py`, whose checks read tables with Iceberg Java, pyiceberg and DuckDB.
//!
//! The checks form one test, so that the JVM and the interpreter start only once. A failed check does not prevent the others.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use dohle_testkit::process::log_tail;
use serde_json::{Value, json};

use crate::broker::Broker;
use crate::driver::Driver;
use crate::object_stores::Store;
use crate::{paths, prepare};

/// A check runs dozens of queries in three readers, on processors that other tests share.
const CHECK_TIMEOUT: Duration = Duration::from_secs(600);
const BUILT_IN_CHECKS: [&str; 8] = [
    "avro",
    "protobuf",
    "json_schema",
    "transforms",
    "evolution",
    "merges",
    "debezium",
    "pasted_query",
];

pub fn run() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let mut driver = start_driver()?;
    let seed: u64 = std::env::var("DOHLE_COMPAT_SEED").map_or(Ok(1), |seed| seed.parse())?;
    let mut failures = Vec::new();
    let mut run_checks = |driver: &mut Driver,
                          checks: &[&str],
                          options: Vec<(String, String)>|
     -> Result<()> {
        let mut broker = Broker::unstarted(&[
            "offsets.topic.num.partitions=1",
            "transaction.state.log.num.partitions=1",
        ])?;
        for (name, value) in &options {
            broker.set(&format!("{name}={value}"));
        }
        broker.launch()?;
        let http = broker.http_address()?;
        for check in checks {
            let request: Value = json!({"name": check, "seed": seed, "bootstrap": broker.address, "http": http, "options": options});
            if let Err(error) = driver.call("check", request) {
                let failure = format!("{check}: {error:#}\n{}", log_tail(&broker.log()));
                ensure!(!driver.is_broken(), failure);
                failures.push(failure);
            }
        }
        Ok(())
    };
    run_checks(&mut driver, &BUILT_IN_CHECKS, Vec::new())?;
    for authentication in ["oauth", "sigv4"] {
        let options = driver.get(
            "start_catalog",
            json!({"directory": directory.path(), "authentication": authentication}),
            "options",
        )?;
        run_checks(&mut driver, &["outside_catalog"], options)?;
    }
    let store = Store::minio()?;
    run_checks(&mut driver, &["object_store"], store.broker_options())?;
    ensure!(failures.is_empty(), "seed {seed}:\n{}", failures.join("\n"));
    Ok(())
}

fn start_driver() -> Result<Driver> {
    let java = prepare::jvm(&prepare::java("iceberg", "iceberg", "")?, "384m");
    let mut command = Command::new(prepare::python("python-tables", "requirements-tables.txt")?);
    command
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .arg(paths::client_source("python").join("tables_driver.py"))
        .arg(java.get_program())
        .args(java.get_args())
        .arg("dohle.compat.Iceberg");
    Ok(Driver::start("python-tables", command)?.with_timeout(CHECK_TIMEOUT))
}
