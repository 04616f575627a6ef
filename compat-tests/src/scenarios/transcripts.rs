//! Runs the same commands with Apache Kafka's tools and with dohle's, and compares columns, values and exit status.
//!
//! In `transcripts/*.txt`, each command follows a `$`. Below it is the result of Kafka's tool on a dohle cluster: standard output,
//! standard error after `!`, and a nonzero exit status after `=`. dohle's tools must print the same lines, in any order.
//! `transcripts/differences` lists the exceptions, with the reason and dohle's output. `DOHLE_BLESS=1` runs Kafka's tools and records
//! their output again.
//!
//! With `DOHLE_COMPAT_LONG=1`, each set of tools also runs the commands on its own fresh Apache Kafka broker, and the results are
//! compared.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;

use anyhow::{Context as _, Result, ensure};
use regex::{Captures, Regex};
use serde_json::Value;

use super::Test;
use super::tools::NEEDS;
use crate::apache_kafka::ApacheKafka;
use crate::binary;
use crate::ensemble::{Cluster, Nodes as _};
use crate::manual::kafka_scripts::Scripts;

pub fn listed() -> Vec<Test> {
    let test = Test::new(
        "kafka-tools::ours_answer_as_they_do",
        |_| match std::env::var_os("DOHLE_BLESS").is_some() {
            true => record(),
            false => compare(),
        },
    );
    let test = match std::env::var_os("DOHLE_BLESS").is_some() {
        true => test.ours_only().needs(NEEDS),
        false => test.ours_only(),
    };
    let on_kafka = Test::new(
        "kafka-tools::ours_answer_as_they_do_on_apache_kafka",
        |_| on_apache_kafka(),
    );
    vec![
        test,
        super::only_when_long(on_kafka.ours_only().needs(NEEDS)),
    ]
}

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("transcripts")
}

/// A command and the lines of its output.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Exchange {
    command: String,
    answer: Vec<String>,
}

fn parse(text: &str) -> Vec<Exchange> {
    let mut exchanges: Vec<Exchange> = Vec::new();
    for line in text.lines().filter(|line| !line.starts_with("# ")) {
        if let Some(command) = line.strip_prefix("$ ") {
            exchanges.push(Exchange {
                command: command.to_owned(),
                answer: Vec::new(),
            });
        } else if let Some(last) = exchanges.last_mut() {
            last.answer.push(line.to_owned());
        }
    }
    for exchange in &mut exchanges {
        while exchange.answer.last().is_some_and(String::is_empty) {
            exchange.answer.pop();
        }
    }
    exchanges
}

/// The transcripts, sorted by name. Later ones depend on the state that earlier ones create.
fn transcripts() -> Result<Vec<PathBuf>> {
    let files = fs::read_dir(folder())?.map(|entry| Ok(entry?.path()));
    let mut files: Vec<PathBuf> = files.collect::<Result<_>>()?;
    files.retain(|file| file.extension().is_some_and(|extension| extension == "txt"));
    files.sort();
    ensure!(!files.is_empty(), "no transcripts");
    Ok(files)
}

const AUTHORIZER: [&str; 2] = [
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users=User:ANONYMOUS",
];

/// The cluster that the commands run against.
enum Servers {
    Ours(Cluster),
    Apache(ApacheKafka),
}

impl Servers {
    fn ours() -> Result<Self> {
        let options = [
            AUTHORIZER.as_slice(),
            &["group.initial.rebalance.delay.ms=0"],
        ];
        Cluster::start(3, &options.concat()).map(Self::Ours)
    }

    /// Each node's address and data directory.
    fn all(&self) -> Vec<(String, PathBuf)> {
        match self {
            Self::Ours(cluster) => {
                let nodes = 1..=cluster.nodes;
                nodes
                    .map(|node| (cluster.address(node), cluster.node_dir(node).join("data")))
                    .collect()
            }
            Self::Apache(kafka) => vec![(kafka.address.clone(), kafka.data_dir())],
        }
    }

    /// Adapts a command for Apache Kafka, which runs as a single broker and shows changes with a delay.
    fn fitted(&self, command: &str) -> String {
        match self {
            Self::Ours(_) => command.to_owned(),
            Self::Apache(_) => format!("sleep 0.1; {}", command.replace("1:2,2:3,3:1", "1,1,1")),
        }
    }
}

/// A shell with either dohle's or Kafka's tools first on its `PATH`.
struct Terminal {
    servers: Servers,
    dir: tempfile::TempDir,
    path: String,
    _programs: tempfile::TempDir,
    _scripts: Option<Scripts>,
}

impl Terminal {
    fn with_kafkas_tools(servers: Servers) -> Result<Self> {
        let (programs, dir) = (tempfile::tempdir()?, tempfile::tempdir()?);
        let mut jvm = crate::tools::runner()?;
        jvm.current_dir(&dir).env("TZ", "UTC");
        let scripts = Scripts::start(programs.path(), jvm)?;
        Self::new(servers, programs, Some(scripts), dir)
    }

    fn with_ours(servers: Servers) -> Result<Self> {
        let programs = tempfile::tempdir()?;
        let installed = Command::new(binary::dohle()?)
            .arg("install-tools")
            .arg(programs.path())
            .output()?;
        ensure!(
            installed.status.success(),
            "dohle install-tools: {installed:?}"
        );
        Self::new(servers, programs, None, tempfile::tempdir()?)
    }

    fn new(
        servers: Servers,
        programs: tempfile::TempDir,
        scripts: Option<Scripts>,
        dir: tempfile::TempDir,
    ) -> Result<Self> {
        Ok(Self {
            servers,
            dir,
            path: format!("{}:{}", programs.path().display(), std::env::var("PATH")?),
            _programs: programs,
            _scripts: scripts,
        })
    }

    fn types_all(&self, exchanges: &[Exchange]) -> Result<Vec<Exchange>> {
        exchanges
            .iter()
            .map(|known| self.types(&known.command))
            .collect()
    }

    /// Runs a command, with `$S` set to a broker's address and `$LOGS` to its data directory.
    fn types(&self, command: &str) -> Result<Exchange> {
        if let Servers::Ours(cluster) = &self.servers
            && command.contains("$LOGS/")
        {
            cluster.wait_for_segment_files()?;
        }
        let (address, data) = self.servers.all().swap_remove(0);
        let ended = Command::new("sh")
            .args(["-c", &self.servers.fitted(command)])
            .current_dir(&self.dir)
            .env("PATH", &self.path)
            .env("S", address)
            .env("LOGS", data)
            .env("TZ", "UTC")
            .stdin(Stdio::null())
            .output()?;
        let out = String::from_utf8_lossy(&ended.stdout).into_owned();
        let errors = String::from_utf8_lossy(&ended.stderr).into_owned();
        let status = ended.status.code().context("it was killed")?;
        let mut response = without_traces(&self.settled(&out));
        let errors = without_traces(&self.settled(&errors)).into_iter();
        let mut errors = errors
            .filter(|line| !line.is_empty())
            .map(|line| format!("! {line}"));
        // After a failure, keep only the first line, which has the cause. The rest is usage text and stack traces.
        match status {
            0 => response.extend(errors),
            _ => response.extend(errors.next()),
        }
        if status != 0 {
            response.push(format!("= {status}"));
        }
        Ok(Exchange {
            command: command.to_owned(),
            answer: response,
        })
    }

    /// Replaces the values that vary between runs: ports, directories, ids and times.
    fn settled(&self, text: &str) -> String {
        static CHANGING: LazyLock<Vec<(Regex, &str)>> = LazyLock::new(|| {
            let changing = [
                (r"\b1[0-9]{12}\b", "TIME"),
                (
                    r"((?:TopicId|ClusterId): *|directoryId\W+)[\w-]{22}",
                    "${1}ID",
                ),
                (r"CONTROLLER://[\w.]+:\d+", "CONTROLLER"),
            ];
            changing
                .into_iter()
                .map(|(pattern, with)| (Regex::new(pattern).unwrap(), with))
                .collect()
        });
        let mut text = text.to_owned();
        for ((address, data), node) in self.servers.all().into_iter().zip(1..) {
            text = text.replace(&address, &format!("server-{node}:9092"));
            text = text.replace(&data.display().to_string(), &format!("/data-{node}"));
        }
        for (pattern, with) in CHANGING.iter() {
            text = pattern.replace_all(&text, *with).into_owned();
        }
        if matches!(self.servers, Servers::Apache(_)) {
            // A record takes one more byte if the Java producer is slow to append it, and Apache Kafka lists SCRAM mechanisms in arbitrary order.
            text = text
                .replace("size: 86 ", "size: 85 ")
                .replace("\"size\":86,", "\"size\":85,");
            let (first, second) = (
                "SCRAM-SHA-256=iterations=8192",
                "SCRAM-SHA-512=iterations=4096",
            );
            text = text.replace(&format!("{second}, {first}"), &format!("{first}, {second}"));
        }
        text
    }
}

/// Removes Java stack traces and the client's notices.
fn without_traces(text: &str) -> Vec<String> {
    static NOISE: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r"^(\s+at |Caused by: |\s+\.\.\. \d+ more|\s+Suppressed: |[a-z]+(\.\w+)+(Exception|Error)\b|.*kafka\.apache\.org/documentation)").unwrap()
    });
    let lines = text.lines().filter(|line| !NOISE.is_match(line));
    let mut lines: Vec<String> = lines
        .map(|line| line.trim_end_matches('\r').to_owned())
        .collect();
    while lines.last().is_some_and(String::is_empty) {
        lines.pop();
    }
    lines
}

/// Normalizes the output for comparison. Java sets and the rows of most tools have no defined order.
fn comparable(exchange: &Exchange) -> Vec<String> {
    static SET: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\[([^\[\]]*)\]").unwrap());
    let line = |line: &String| {
        if line.starts_with("! usage:")
            || line.starts_with("! kafka-") && line.contains(": error: ")
        {
            return "! how it is used".to_owned();
        }
        if let Ok(value) = serde_json::from_str::<Value>(line) {
            return sorted(value).to_string();
        }
        let in_order = |set: &Captures<'_>| {
            let mut items: Vec<&str> = set[1].split(", ").collect();
            items.sort_unstable();
            format!("[{}]", items.join(", "))
        };
        SET.replace_all(line.trim(), in_order).into_owned()
    };
    let mut lines: Vec<String> = exchange.answer.iter().map(line).collect();
    lines.sort();
    lines
}

fn sorted(value: Value) -> Value {
    match value {
        Value::Array(items) => {
            let mut items: Vec<Value> = items.into_iter().map(sorted).collect();
            items.sort_by_cached_key(ToString::to_string);
            items.into()
        }
        Value::Object(fields) => {
            let fields = fields.into_iter();
            fields.map(|(name, value)| (name, sorted(value))).collect()
        }
        other => other,
    }
}

fn record() -> Result<()> {
    let terminal = Terminal::with_kafkas_tools(Servers::ours()?)?;
    for file in transcripts()? {
        let mut text = String::new();
        for Exchange { command, .. } in parse(&fs::read_to_string(&file)?) {
            let said = terminal.types(&command)?;
            let response = said.answer.iter().map(|line| format!("{line}\n"));
            text += &format!("$ {command}\n{}\n", response.collect::<String>());
        }
        fs::write(&file, text.trim_end().to_owned() + "\n")?;
    }
    Ok(())
}

fn recorded() -> Result<Vec<Exchange>> {
    let mut all = Vec::new();
    for file in transcripts()? {
        all.extend(parse(&fs::read_to_string(&file)?));
    }
    Ok(all)
}

fn compare() -> Result<()> {
    let theirs = recorded()?;
    let ours = Terminal::with_ours(Servers::ours()?)?.types_all(&theirs)?;
    judge(&theirs, &ours)
}

fn on_apache_kafka() -> Result<()> {
    let mut commands = recorded()?;
    // Kafka's tools wait for a minute if a broker does not exist.
    let needs_others = ["move.json", "--broker-id 2"];
    commands.retain(|known| !needs_others.iter().any(|part| known.command.contains(part)));
    let kafka = || ApacheKafka::start(&AUTHORIZER).map(Servers::Apache);
    let theirs = Terminal::with_kafkas_tools(kafka()?)?.types_all(&commands)?;
    let ours = Terminal::with_ours(kafka()?)?.types_all(&commands)?;
    judge(&theirs, &ours)
}

fn judge(theirs: &[Exchange], ours: &[Exchange]) -> Result<()> {
    let differences = parse(&fs::read_to_string(folder().join("differences"))?);
    let differences = differences
        .into_iter()
        .map(|known| (known.command.clone(), known));
    let mut differences: BTreeMap<String, Exchange> = differences.collect();
    let mut wrong = Vec::new();
    for (theirs, ours) in theirs.iter().zip(ours) {
        let difference = differences.remove(&theirs.command);
        let expected = difference.as_ref().unwrap_or(theirs);
        if comparable(ours) != comparable(expected) {
            let (ours, expected) = (ours.answer.join("\n"), expected.answer.join("\n"));
            let command = &theirs.command;
            wrong.push(format!(
                "$ {command}\n--- expected\n{expected}\n--- ours\n{ours}\n"
            ));
        } else if difference.is_some() && comparable(ours) == comparable(theirs) {
            wrong.push(format!("$ {}\nis no difference any more", theirs.command));
        }
    }
    let unknown = differences
        .into_keys()
        .map(|command| format!("$ {command}\nis in no transcript"));
    wrong.extend(unknown);
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transcript_is_read_and_compared_without_an_order() {
        let text = "$ a | b\nx\ny [2, 1]\n! z\n= 1\n\n$ c\n";
        let exchanges = parse(text);
        assert_eq!(exchanges[0].answer, ["x", "y [2, 1]", "! z", "= 1"]);
        assert_eq!(exchanges[1].answer, [""; 0]);
        let other = parse("$ a | b\ny [1, 2]\nx\n= 1\n! z");
        assert_eq!(comparable(&exchanges[0]), comparable(&other[0]));
        let less = parse("$ a | b\ny [1, 2]\n= 1\n! z");
        assert_ne!(comparable(&exchanges[0]), comparable(&less[0]));
    }
}
