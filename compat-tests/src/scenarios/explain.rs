//! Tests `dohle explain`. Each problem is reproduced on a real cluster, and the first line of the output must name its cause. A healthy
//! cluster must produce no findings.

use std::process::Command;
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::process::{has_completed, output_with_input};
use dohle_testkit::wait;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{Test, explain_disks, explain_stages};
use crate::binary;
use crate::ensemble::{Cluster, Nodes as _};

pub fn listed() -> Vec<Test> {
    let mut stages = Test::new("dohle::explain_names_the_stage_of_a_slow_produce", |_| {
        explain_stages::causes()
    });
    if let Err(error) = explain_stages::Disk::new() {
        stages.forbidden = Some(format!("no loop device can be mounted here ({error:#})"));
    }
    let tests = [
        Test::new("dohle::explain_names_each_cause", |_| causes()),
        Test::new("dohle::explain_names_why_a_group_lags", |_| {
            super::explain_groups::causes()
        }),
        Test::new("dohle::console_responds_while_a_broker_hangs", |_| {
            hanging_broker()
        }),
        stages,
    ];
    let tests = tests.into_iter().chain(explain_disks::listed());
    tests.map(Test::ours_only).collect()
}

/// The output for a healthy cluster.
const WELL: &str = "no problems found";
pub(super) const DAY_MS: i64 = 86_400_000;

pub(super) struct Asker {
    pub(super) address: String,
}

impl Asker {
    /// Runs a `dohle` command. `words` is split at spaces.
    pub(super) fn types(&self, words: &str) -> Result<String> {
        self.types_with(words, "")
    }

    pub(super) fn types_with(&self, words: &str, input: &str) -> Result<String> {
        let mut command = Command::new(binary::dohle()?);
        command.args(words.split_whitespace());
        command.args(["--bootstrap-server", &self.address]);
        let ended = output_with_input(&mut command, input.as_bytes())?;
        let out = String::from_utf8(ended.stdout)?;
        let error = String::from_utf8_lossy(&ended.stderr);
        ensure!(
            has_completed(&command, ended.status),
            "{words}: {out}{error}"
        );
        Ok(out)
    }

    /// Waits until the first sentence contains every part of `cause`. The parts are separated by `…`.
    pub(super) fn hears(&self, words: &str, cause: &str) -> Result<()> {
        self.hears_after(|| Ok(()), words, cause)
    }

    /// Like `hears`, but calls `make` before each attempt to reproduce the cause.
    pub(super) fn hears_after(
        &self,
        make: impl Fn() -> Result<()>,
        words: &str,
        cause: &str,
    ) -> Result<()> {
        let mut told = String::new();
        let heard = wait::soon(cause, || {
            make()?;
            let asked = self.types(&format!("explain {words}"));
            told = asked.unwrap_or_else(|error| error.to_string());
            let first = told.lines().next().unwrap_or_default();
            // The test machine's disk may be nearly full. That finding ranks below broker problems, so it cannot hide one.
            let is_full = cause == WELL && first.starts_with("the disk of ");
            let is_told = cause.split('…').all(|part| first.contains(part));
            let is_told = is_told || is_full && !told.contains("has no leader");
            if !is_told {
                thread::sleep(Duration::from_millis(250));
            }
            Ok(is_told)
        });
        heard.with_context(|| format!("explain {words}: {told}"))
    }

    /// The advice of the first finding whose cause contains `cause`.
    fn advice(&self, words: &str, cause: &str) -> Result<Option<String>> {
        let report = self.types(&format!("explain {words} --json"))?;
        let mut findings = report.lines().flat_map(serde_json::from_str::<Value>);
        let found = findings.find(|row| {
            row["cause"]
                .as_str()
                .is_some_and(|text| text.contains(cause))
        });
        Ok(found.and_then(|row| row["next"].as_str().map(str::to_owned)))
    }

    /// Waits until a finding advises a command that starts with `command`. Returns that command without the program.
    pub(super) fn advised(&self, words: &str, cause: &str, command: &str) -> Result<String> {
        wait::eventually(cause, || {
            let advice = self.advice(words, cause)?.context("no such finding")?;
            let mut commands = advice
                .split('`')
                .filter_map(|text| text.strip_prefix("dohle "));
            let found = commands.find(|text| text.starts_with(command));
            found.map(str::to_owned).with_context(|| advice.clone())
        })
    }

    pub(super) fn await_end(&self, words: &str, cause: &str) -> Result<()> {
        wait::eventually(&format!("the end of \"{cause}\""), || {
            let advice = self.advice(words, cause)?;
            ensure!(advice.is_none(), "{advice:?}");
            Ok(())
        })
    }
}

/// The first sentence of an `/explain` response.
pub(super) fn first_sentence(response: &str) -> Result<String> {
    let response: Value = serde_json::from_str(response).with_context(|| response.to_owned())?;
    let first = response["findings"][0]["cause"].as_str();
    Ok(first
        .or(response["well"].as_str())
        .context("no sentence")?
        .to_owned())
}

fn causes() -> Result<()> {
    // A retention check would delete the records that the test asks about.
    let cluster = Cluster::start(3, &["log.retention.check.interval.ms=3600000"])?;
    let asker = Asker {
        address: cluster.address(1),
    };
    let over_http = |path: &str, cause: &str| {
        let told = first_sentence(&cluster.http_get(1, &format!("/explain{path}"))?)?;
        ensure!(told.starts_with(cause), "/explain{path}: {told}");
        let page = cluster.http_get(1, &format!("/console/explain{path}"))?;
        ensure!(page.contains(cause), "/console/explain{path}: {page}");
        Ok(())
    };
    asker.types("topics create logs --partitions 3 --replicas 3")?;
    asker.hears("", WELL)?;
    over_http("/partition/logs", "logs has a leader")?;
    asker.types("topics create alone --partitions 1 --replicas 1")?;
    asker.types("reassign move alone --to 3")?;
    wait::soon("the topic has moved", || {
        let described = asker.types("topics describe alone --json")?;
        Ok(described.contains("\"replicas\":[3]"))
    })?;
    cluster.tell(&["kill", "3"])?;
    let leaderless = "alone-0 has no leader: only broker 3 has all of its records";
    for (words, path, cause) in [
        ("broker 3", "/broker/3", "broker 3 is down"),
        (
            "logs-0",
            "/partition/logs-0",
            "logs-0 is under-replicated: no replica is available on broker 3",
        ),
        ("alone", "/partition/alone", leaderless),
        ("", "", "broker 3 is down"),
    ] {
        asker.hears(words, cause)?;
        over_http(path, cause)?;
    }
    let overview = cluster.http_get(1, "/console")?;
    ensure!(overview.contains(leaderless), "{overview}");
    cluster.tell(&["restart", "3"])?;
    asker.hears("", "topic alone has only one replica")?;
    asker.types("topics delete alone")?;
    asker.hears("", WELL)?;
    slow_replica(&cluster, &asker)?;
    retention(&asker)?;
    over_http("/retention/future", "the record at offset 1")?;
    copying(&asker)?;
    cluster.tell(&["kill", "2", "3"])?;
    for words in ["", "logs"] {
        asker.hears(words, "broker 1 has lost the quorum")?;
    }
    over_http("", "broker 1 has lost the quorum")
}

fn hanging_broker() -> Result<()> {
    let cluster = Cluster::start(3, &[])?;
    let asker = Asker {
        address: cluster.address(1),
    };
    asker.types("topics create spread --partitions 3 --replicas 1")?;
    for partition in 0..3 {
        asker.types(&format!("produce spread -p {partition} payload"))?;
    }
    let leader = cluster.leader()?;
    cluster.signal(if leader == 3 { 2 } else { 3 }, Signal::STOP)?;
    // Each request fails after ten seconds without a response.
    let records = cluster.http_get(leader, "/console/topics/spread");
    let groups = cluster.http_get(leader, "/groups");
    (1..=3).try_for_each(|node| cluster.signal(node, Signal::CONT))?;
    let (records, groups) = (records?, groups?);
    ensure!(
        records.contains("payload") && records.contains("Skipped partitions"),
        "{records}"
    );
    ensure!(groups.contains("\"groups\""), "{groups}");
    Ok(())
}

/// Producers wait for a follower that is paused for a second.
fn slow_replica(cluster: &Cluster, asker: &Asker) -> Result<()> {
    asker.types("topics create waits --partitions 1 --replicas 3")?;
    let described = asker.types("topics describe waits --json")?;
    let leads = |node: &u16| described.contains(&format!("\"leader\":{node}"));
    let leader = (1..=3).find(leads).context("no leader")?;
    let follower = if leader == 3 { 2 } else { 3 };
    let asker = Asker {
        address: cluster.address(leader),
    };
    asker.types("produce waits first")?;
    let wait = || {
        cluster.signal(follower, Signal::STOP)?;
        thread::scope(|scope| {
            let producers = [(); 6].map(|()| scope.spawn(|| asker.types("produce waits late")));
            thread::sleep(Duration::from_secs(1));
            cluster.signal(follower, Signal::CONT)?;
            producers
                .into_iter()
                .try_for_each(|producer| producer.join().unwrap().map(drop))
        })
    };
    asker.hears_after(
        wait,
        &format!("broker {leader}"),
        "produce requests take…waiting for slow replicas",
    )
}

/// A new replica that a throttle keeps from catching up.
fn copying(asker: &Asker) -> Result<()> {
    asker.types("topics create large --partitions 1 --replicas 1")?;
    asker.types("reassign move large --to 1")?;
    wait::soon("the topic has moved", || {
        let described = asker.types("topics describe large --json")?;
        Ok(described.contains("\"replicas\":[1]"))
    })?;
    asker.types("configs set broker/2 follower.replication.throttled.rate=1000")?;
    asker.types("configs set topic/large follower.replication.throttled.replicas=*")?;
    asker.types_with(
        "produce large",
        &format!("{}\n", "x".repeat(100_000)).repeat(40),
    )?;
    asker.types("reassign move large --to 1,2")?;
    asker.hears("large", "large-0 is being copied to broker 2")?;
    wait::soon("the throttle is named", || {
        Ok(asker
            .types("explain large")?
            .contains("broker 2 has follower.replication.throttled.rate=1000"))
    })?;
    asker.hears(
        "broker 2",
        "broker 2 is copying 1 new replica for a reassignment",
    )
}

/// A line for `dohle produce --json`, with a timestamp `ago_ms` in the past.
pub(super) fn dated(value: &str, ago_ms: i64) -> Result<String> {
    let now = i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis())?;
    Ok(format!(
        "{}\n",
        json!({"value": value, "timestamp": now - ago_ms})
    ))
}

/// Writes records with the given ages in days to a topic with one day of retention.
fn write_dated(asker: &Asker, topic: &str, ages: &[i64]) -> Result<()> {
    asker.types(&format!(
        "topics create {topic} --partitions 1 --config retention.ms={DAY_MS} \
         --config message.timestamp.after.max.ms=9223372036854775807"
    ))?;
    let lines: Result<String> = ages.iter().map(|age| dated("v", age * DAY_MS)).collect();
    asker
        .types_with(
            &format!("produce {topic} --json --keep-timestamps"),
            &lines?,
        )
        .map(drop)
}

fn retention(asker: &Asker) -> Result<()> {
    write_dated(asker, "fresh", &[0])?;
    asker.hears("retention fresh", "fresh has no records older")?;
    write_dated(asker, "future", &[0, -400, 0])?;
    let cause = "the record at offset 1 of future-0 blocks retention";
    asker.hears("retention future", cause)?;
    write_dated(asker, "mixed", &[3, 2, 0])?;
    let cause = "expired records in mixed-0 are retained until their whole segment expires: the record at offset 2";
    asker.hears("retention mixed", cause)
}
