//! Tests with kcat: producing, consuming, offsets, a group of three, and reading the Java client's records with kcat's older
//! librdkafka.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::wait;
use serde_json::json;

use super::records::{expected, varied};
use super::{Run, Test};
use crate::client::CLIENTS;
use crate::kcat::{self, Member};
use crate::wire::Blob;
use crate::{binary, paths};

const CODECS: [&str; 5] = ["none", "gzip", "snappy", "lz4", "zstd"];

pub fn listed() -> Vec<Test> {
    let mut tests: Vec<_> = CODECS
        .iter()
        .map(|codec| {
            Test::new(format!("kcat::records_{codec}"), move |address| {
                records(address, codec)
            })
            .needs(&["kcat"])
        })
        .collect();
    tests.push(Test::new("kcat::lists_topics_and_offsets", lists).needs(&["kcat"]));
    tests.push(Test::new("kcat::dohle_consume_prints_the_same", same_output).needs(&["kcat"]));
    tests.push(Test::new("kcat::groups_three_members", three_members).needs(&["kcat"]));
    tests.push(
        Test::new("kcat::reads_what_java_wrote", reads_java)
            .needs(&["kcat", "java", "javac", "mvn"]),
    );
    tests
}

/// A topic with one partition is created by its first record. Larger topics are created by another client.
fn topic(address: &str, what: &str, partitions: i32) -> Result<String> {
    let client = CLIENTS
        .iter()
        .find(|client| client.name == "rdkafka")
        .context("no rdkafka")?;
    let mut guard = client.driver(address)?;
    Run::new(client, guard.get()?, address).create_topic(what, partitions)
}

fn records(address: &str, codec: &str) -> Result<()> {
    let topic = topic(address, &format!("kcat-{codec}"), 2)?;
    let lines = "a:first\nb:second\na:\n:third\na:Wert — 值\n".repeat(20);
    let headers = ["-H", "trace=1", "-H", "trace=2", "-H", "empty="];
    let mut args = vec!["-P", "-t", &topic, "-p", "1", "-z", codec, "-K", ":", "-Z"];
    args.extend(headers);
    kcat::run(address, &args, lines.as_bytes())?;
    let read = kcat::read(address, &topic, 1, "beginning")?;
    ensure!(read.len() == 100, "{} of 100 records came", read.len());
    for (index, record) in read.iter().enumerate() {
        let (key, value) = match index % 5 {
            0 => (Some("a"), Some("first")),
            1 => (Some("b"), Some("second")),
            2 => (Some("a"), None),
            3 => (None, Some("third")),
            _ => (Some("a"), Some("Wert — 值")),
        };
        ensure!(record.offset == index as i64, "{record:?}");
        ensure!(
            record.key == key.map(Blob::from) && record.value == value.map(Blob::from),
            "{record:?}"
        );
        let header = |name: &str, value: &str| (name.to_owned(), Some(Blob::from(value)));
        ensure!(
            record.headers[..2] == [header("trace", "1"), header("trace", "2")],
            "{record:?}"
        );
    }
    ensure!(
        kcat::read(address, &topic, 0, "beginning")?.is_empty(),
        "records in the other partition"
    );
    let tail = kcat::read(address, &topic, 1, "97")?;
    ensure!(
        tail.iter().map(|record| record.offset).eq(97..100),
        "{tail:?}"
    );
    let last = kcat::read(address, &topic, 1, "-2")?;
    ensure!(
        last.iter().map(|record| record.offset).eq(98..100),
        "{last:?}"
    );
    Ok(())
}

fn dohle(address: &str, args: &[&str]) -> Result<Vec<u8>> {
    let output = Command::new(binary::dohle()?)
        .args(args)
        .args(["--bootstrap-server", address])
        .output()?;
    ensure!(output.status.success(), "dohle {args:?}: {output:?}");
    Ok(output.stdout)
}

/// `dohle consume` accepts kcat's arguments and prints the same bytes.
fn same_output(address: &str) -> Result<()> {
    const ALL_TOKENS: &str = r"%t [%p] %o %T %K:%k %S:%s %R %h\n";
    let topic = topic(address, "kcat-formats", 1)?;
    let headers = json!([
        {"name": "a", "value": "1"},
        {"name": "a", "value": null},
        {"name": "empty", "value": ""},
    ]);
    let records = [
        json!({"key": "k", "value": "值\n%s", "headers": headers}),
        json!({"key": null, "value": null}),
        json!({"key": "", "value": ""}),
        json!({"key_base64": "AAAAKg==", "value_base64": "AP8b"}),
    ];
    let now = std::time::UNIX_EPOCH.elapsed()?.as_secs() * 1000;
    for (timestamp, mut record) in (now..).zip(records) {
        record["timestamp"] = json!(timestamp);
        dohle(address, &["produce", &topic, "--json", &record.to_string()])?;
    }
    let (start, stop) = (format!("s@{}", now + 1), format!("e@{}", now + 3));
    let cases: [&[&str]; 7] = [
        &["-f", ALL_TOKENS],
        &["-f", ALL_TOKENS, "-Z"],
        &[
            "-f",
            r"\t\r\n \x41 \x041 \65 \0101 \0x41 \q \\n 100%%s \%o\",
        ],
        &["-f", "%o,", "-o", "beginning", "-c", "2"],
        &["-f", "%o,", "-o", "-3"],
        &["-f", "%o,", "-o", "2", "-p", "0"],
        &["-f", "%o,", "-o", &start, "-o", &stop],
    ];
    for case in cases {
        let args = [&["-C", "-t", topic.as_str(), "-e", "-q"][..], case].concat();
        let theirs = kcat::run(address, &args, b"")?;
        let ours = dohle(address, &[&["consume"][..], args.as_slice()].concat())?;
        ensure!(
            !ours.is_empty() && ours == theirs,
            "{case:?}: dohle printed {}, kcat printed {}",
            ours.escape_ascii(),
            theirs.escape_ascii()
        );
    }
    Ok(())
}

fn lists(address: &str) -> Result<()> {
    let topic = topic(address, "kcat-list", 3)?;
    let listed = String::from_utf8(kcat::run(address, &["-L", "-t", &topic], b"")?)?;
    ensure!(
        listed.contains(&format!("topic \"{topic}\" with 3 partitions")),
        "{listed}"
    );
    ensure!(
        listed.contains(&format!("at {address} (controller)")),
        "{listed}"
    );
    kcat::run(
        address,
        &["-P", "-t", &topic, "-p", "0"],
        b"one\ntwo\nthree\n",
    )?;
    let read = kcat::read(address, &topic, 0, "beginning")?;
    ensure!(read.len() == 3, "{read:?}");
    let found = kcat::run(
        address,
        &["-Q", "-t", &format!("{topic}:0:{}", read[0].timestamp)],
        b"",
    )?;
    let found = String::from_utf8(found)?;
    ensure!(found.trim() == format!("{topic} [0] offset 0"), "{found}");
    let since = kcat::read(address, &topic, 0, &format!("s@{}", read[0].timestamp))?;
    ensure!(since.len() == 3, "{since:?}");
    Ok(())
}

fn settled(members: &[Member]) -> bool {
    let owned: Vec<_> = members
        .iter()
        .map(|member| member.seen().owned.clone())
        .collect();
    owned.iter().all(|owned| owned.len() * members.len() == 6)
        && owned.iter().flatten().collect::<BTreeSet<_>>().len() == 6
}

fn three_members(address: &str) -> Result<()> {
    let topic = topic(address, "kcat-group", 6)?;
    let group = paths::unique("kcat-group");
    for round in 0..2 {
        let mut members = (0..3)
            .map(|_| Member::open(address, &group, &topic))
            .collect::<Result<Vec<_>>>()?;
        wait::soon("three members share six partitions", || {
            Ok(settled(&members))
        })?;
        for partition in 0..6 {
            let lines: String = (0..20)
                .map(|index| format!("{partition}/{}\n", round * 20 + index))
                .collect();
            kcat::run(
                address,
                &[
                    "-P",
                    "-t",
                    &topic,
                    "-p",
                    &partition.to_string(),
                    "-z",
                    "snappy",
                ],
                lines.as_bytes(),
            )?;
        }
        wait::soon("120 records came", || {
            let came: usize = members
                .iter()
                .map(|member| member.seen().records.len())
                .sum();
            Ok(came >= 120)
        })?;
        let mut offsets: BTreeMap<i32, Vec<i64>> = BTreeMap::new();
        for member in &members {
            let seen = member.seen();
            for (partition, offset, value) in &seen.records {
                ensure!(
                    *value == format!("{partition}/{offset}"),
                    "partition {partition}, offset {offset}: {value}"
                );
                ensure!(
                    seen.owned.contains(partition),
                    "partition {partition} came to one who does not own it"
                );
                offsets.entry(*partition).or_default().push(*offset);
            }
        }
        // The second round resumes at the first round's commit, without loss or duplicates.
        let wanted: Vec<i64> = (round * 20..round * 20 + 20).collect();
        ensure!(
            offsets.len() == 6 && offsets.values().all(|offsets| *offsets == wanted),
            "round {round}: {offsets:?}"
        );
        // kcat can leave without a commit if it is stopped during a rebalance.
        while let Some(member) = members.pop() {
            member.close()?;
            wait::soon("the other members share the partitions", || {
                Ok(members.is_empty() || settled(&members))
            })?;
        }
    }
    Ok(())
}

fn reads_java(address: &str) -> Result<()> {
    let client = CLIENTS
        .iter()
        .find(|client| client.name == "java-4.4.0")
        .context("no Java")?;
    for codec in CODECS {
        let mut guard = client.driver(address)?;
        let mut run = Run::new(client, guard.get()?, address);
        let topic = run.create_topic(&format!("kcat-reads-{codec}"), 1)?;
        let mut sent = varied(client, 100, 1);
        for record in &mut sent {
            // kcat prints headers as unescaped text, so omit those that it cannot show.
            record
                .headers
                .retain(|(name, value)| name != "empty" && value.is_some());
        }
        let request = json!({"topic": topic, "compression": codec, "records": sent});
        let placed: Vec<(i32, i64)> = run.driver.get("produce", request, "placed")?;
        drop(guard);
        let read = kcat::read(address, &topic, 0, "beginning")?;
        let wanted: Vec<_> = expected(&sent, &placed).into_values().collect();
        for (read, wanted) in read.iter().zip(&wanted) {
            ensure!(read == wanted, "{codec}: sent {wanted:#?}\nread {read:#?}");
        }
        ensure!(
            read.len() == wanted.len(),
            "{codec}: {} of {} came",
            read.len(),
            wanted.len()
        );
    }
    Ok(())
}
