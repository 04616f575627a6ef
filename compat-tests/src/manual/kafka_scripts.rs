//! Provides the Kafka scripts that the manual's pages call. Starting a JVM for each call would take seconds, so all calls run in one
//! JVM on the page's first machine.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::thread::JoinHandle;

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use super::machines::{self, Machines};
use crate::driver::LineProcess;
use crate::{paths, tools};

/// The path of `kafka-tool`, which stands in for every script.
pub static KAFKA_TOOL: OnceLock<PathBuf> = OnceLock::new();

/// The scripts, with the classes that they run.
pub const NAMES: &[(&str, &str)] = &[
    ("kafka-acls.sh", tools::ACLS),
    ("kafka-broker-api-versions.sh", tools::API_VERSIONS),
    ("kafka-cluster.sh", tools::CLUSTER),
    ("kafka-configs.sh", tools::CONFIGS),
    ("kafka-console-consumer.sh", tools::CONSOLE_CONSUMER),
    ("kafka-console-producer.sh", tools::CONSOLE_PRODUCER),
    ("kafka-consumer-groups.sh", tools::CONSUMER_GROUPS),
    ("kafka-consumer-perf-test.sh", tools::CONSUMER_PERF),
    ("kafka-delegation-tokens.sh", tools::DELEGATION_TOKENS),
    ("kafka-delete-records.sh", tools::DELETE_RECORDS),
    ("kafka-dump-log.sh", tools::DUMP_LOG),
    ("kafka-get-offsets.sh", tools::GET_OFFSETS),
    ("kafka-leader-election.sh", tools::LEADER_ELECTION),
    ("kafka-log-dirs.sh", tools::LOG_DIRS),
    ("kafka-metadata-quorum.sh", tools::METADATA_QUORUM),
    ("kafka-producer-perf-test.sh", tools::PRODUCER_PERF),
    ("kafka-reassign-partitions.sh", tools::REASSIGN_PARTITIONS),
    ("kafka-topics.sh", tools::TOPICS),
    ("kafka-transactions.sh", tools::TRANSACTIONS),
];

/// Serves the scripts until it is dropped.
pub struct Scripts {
    socket: PathBuf,
    _dir: tempfile::TempDir,
    serving: Option<JoinHandle<()>>,
}

impl Scripts {
    pub fn put_into(programs: &Path, machines: &Machines) -> Result<Self> {
        Self::start(programs, machines.command(0, &tools::runner()?)?)
    }

    /// `jvm` is the command from `tools::runner`.
    pub fn start(programs: &Path, jvm: Command) -> Result<Self> {
        let tool = KAFKA_TOOL.get().context("kafka-tool is not known")?;
        // Unix socket paths must be short.
        let dir = tempfile::tempdir()?;
        let socket = dir.path().join("jvm");
        let listener = UnixListener::bind(&socket)?;
        for (name, _) in NAMES {
            let (tool, socket) = (tool.display(), socket.display());
            let script = format!("#!/bin/sh\nexec '{tool}' '{socket}' {name} \"$@\"\n");
            machines::script(programs, name, &script)?;
        }
        let mut jvm = LineProcess::start(&paths::unique("manual"), jvm)?;
        let serving = std::thread::spawn(move || {
            for caller in listener.incoming().map_while(Result::ok) {
                let answer = match answer(&mut jvm, &caller) {
                    Ok(Some(answer)) => answer,
                    Ok(None) => break,
                    Err(error) => {
                        json!({"exit": 1, "stdout": "", "stderr": format!("{error:#}\n")})
                            .to_string()
                    }
                };
                let _ = writeln!(&caller, "{answer}");
            }
        });
        Ok(Self {
            socket,
            _dir: dir,
            serving: Some(serving),
        })
    }
}

/// Returns `None` when the server should stop.
fn answer(jvm: &mut LineProcess, caller: &UnixStream) -> Result<Option<String>> {
    let mut line = String::new();
    if BufReader::new(caller).read_line(&mut line)? == 0 {
        return Ok(None);
    }
    let mut request: Value = serde_json::from_str(&line)?;
    let script = request["tool"].as_str().unwrap_or_default();
    let known = NAMES.iter().find(|(name, _)| *name == script);
    let (_, class) = known.with_context(|| format!("{script}: no such script"))?;
    request["tool"] = json!(class);
    jvm.ask(&request).map(Some)
}

impl Drop for Scripts {
    fn drop(&mut self) {
        // An empty request stops the server thread.
        drop(UnixStream::connect(&self.socket));
        if let Some(serving) = self.serving.take() {
            let _ = serving.join();
        }
    }
}
