//! The metrics with Kafka's names equal a recording of Kafka's. The scenario and its recorder are in `clients/python/jmx`.

use std::process::Command;

use anyhow::Result;
use dohle_testkit::{ports, process};

use super::Test;
use crate::{binary, paths, prepare};

fn compare() -> Result<()> {
    let mut command = Command::new(prepare::python(
        "python-kafka",
        "requirements-kafka-python.txt",
    )?);
    command
        .arg("-B")
        .arg(paths::client_source("python").join("jmx/compare.py"))
        .arg(binary::dohle()?);
    for _ in 0..9 {
        command.arg(ports::free_port()?.to_string());
    }
    process::run(&mut command).map(drop)
}

pub fn listed() -> Vec<Test> {
    let test = Test::new(
        "dohle::kafka_metrics_equal_the_recording".to_owned(),
        |_| compare(),
    );
    vec![test.needs(&["python3"]).ours_only()]
}
