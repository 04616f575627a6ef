//! Runs Apache Kafka's log implementation on partition directories, by sending commands to `clients/kafka-log` over standard input.

use std::path::Path;

use anyhow::{Result, bail};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::driver::LineProcess;
use crate::prepare;

/// The Kafka version whose log code is used.
const VERSION: &str = "4.4.0";

/// How a log is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Opening {
    pub clean: bool,
    pub recovery_point: i64,
    pub log_start: i64,
}

#[derive(Deserialize)]
struct Answer {
    ok: bool,
    #[serde(default)]
    lines: Vec<String>,
    #[serde(default)]
    error: String,
}

pub struct KafkaLog {
    process: LineProcess,
    configs: Value,
}

impl KafkaLog {
    /// `configs` has the topic configs for every log.
    pub fn start(configs: Value) -> Result<Self> {
        let prepared = prepare::java("kafka-log", "kafka-log", VERSION)?;
        let mut command = prepare::jvm(&prepared, "192m");
        command.arg("dohle.compat.KafkaLog");
        Ok(Self {
            process: LineProcess::start("kafka-log", command)?,
            configs,
        })
    }

    /// Writes a log. Unless it is closed, it is left as after a broker crash.
    pub fn write(
        &mut self,
        dir: &Path,
        seed: u64,
        steps: usize,
        close: bool,
    ) -> Result<Vec<String>> {
        self.ask(json!({"op": "write", "dir": dir, "seed": seed, "steps": steps, "close": close}))
    }

    /// Opens a log, closes it cleanly, and returns a description of its contents.
    pub fn open(&mut self, dir: &Path, opening: Opening) -> Result<Vec<String>> {
        let Opening {
            clean,
            recovery_point,
            log_start,
        } = opening;
        self.ask(json!({
            "op": "open", "dir": dir, "clean": clean, "recovery_point": recovery_point, "log_start": log_start
        }))
    }

    fn ask(&mut self, mut request: Value) -> Result<Vec<String>> {
        request["configs"] = self.configs.clone();
        let response = self.process.ask(&request)?;
        let response: Answer = serde_json::from_str(&response)?;
        if !response.ok {
            bail!("Kafka's log code: {}", response.error);
        }
        Ok(response.lines)
    }
}
