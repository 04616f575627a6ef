//! Following a finding's advice ends the finding.
//!
//! Each case provokes a finding on real processes, takes the command from the text that `dohle explain` prints, runs it, and waits for the finding to end.
//! `every_command_has_a_case` compares the table with the sources, so new advice fails that test until it is listed here.

pub(crate) mod scenes;

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use dohle_testkit::process::run;
use dohle_testkit::wait;
use serde_json::Value;

use crate::process::BINARY;
use scenes::Scene;

struct Case {
    /// The file with the advice.
    source: &'static str,
    /// The first words of the command.
    command: &'static str,
    /// The arguments of `dohle explain`.
    target: &'static str,
    /// A part of the finding's cause.
    cause: &'static str,
    /// Stands for the answer to the command's prompt.
    consent: &'static str,
}

macro_rules! cases {
    ($($name:ident: $scene:expr, $source:literal, $command:literal, $target:literal, $cause:literal, $consent:literal;)*) => {
        const FOLLOWED: &[(&str, &str)] = &[$(($source, $command)),*];
        $(#[test]
        fn $name() {
            let case = Case { source: $source, command: $command, target: $target, cause: $cause, consent: $consent };
            follow(&case, $scene);
        })*
    };
}

cases! {
    removing_a_dead_broker: scenes::dead_follower(), "common/explain/broker.rs", "dohle brokers remove", "", "broker 2 is down", "--yes";
    replacing_a_dead_follower: scenes::dead_follower(), "common/explain/partition.rs", "dohle reassign move", "t", "t-0 is under-replicated", "";
    electing_one_replica: scenes::dead_leader(), "common/explain/partition.rs", "dohle elect unclean", "t", "t-0 has no leader", "--yes";
    electing_after_a_lost_disk: scenes::dead_leader().with_new_disk(), "common/explain/partition.rs", "dohle elect unclean", "", "as after a restore", "--yes";
    accepting_a_lost_disk: scenes::placed(2, "2").with_new_disk(), "common/explain/partition.rs", "dohle brokers replace", "t", "t-0 has no leader", "--yes";
    removing_a_drained_broker: scenes::drained(), "common/explain/moves.rs", "dohle brokers remove", "", "broker 2 is drained", "--yes";
    canceling_a_drain: scenes::drained(), "common/explain/moves.rs", "dohle drain", "", "broker 2 is drained", "";
    adding_replicas: scenes::placed(2, "1"), "common/explain/unreplicated.rs", "dohle reassign move", "", "t has only one replica", "";
    resuming_the_balancer: scenes::grown(), "common/explain/internal_topics.rs", "dohle balance --resume", "", "internal topic __consumer_offsets", "";
    resuming_retention: scenes::held(), "common/explain/retention_hold.rs", "dohle retention resume", "", "retention is on hold", "--yes";
    deleting_compacted_records: scenes::single("", "cleanup.policy=compact"), "common/explain/retention.rs", "dohle configs set", "retention t", "t is compacted", "--yes";
    limiting_retention: scenes::single("", "retention.ms=-1"), "common/explain/retention.rs", "dohle configs set", "retention t", "unlimited retention", "--yes";
    trimming_a_future_record: scenes::future_record(), "common/explain/retention.rs", "dohle log trim", "retention t", "blocks retention", "--yes";
    resetting_an_expired_offset: scenes::committed_at(0), "common/explain/group/out_of_range.rs", "dohle groups reset", "group g", "before the start of the log", "";
    resetting_an_offset_past_the_end: scenes::committed_at(9), "common/explain/group/out_of_range.rs", "dohle groups reset", "group g", "past the end of the log", "";
    skipping_a_bad_record: scenes::stuck_consumer(), "common/explain/group/stuck.rs", "dohle groups reset", "group g", "t-0 is stuck at offset 0, whose record is", "";
    aborting_a_hanging_transaction: scenes::hanging_transaction(), "common/explain/hanging.rs", "kafka-transactions abort", "", "consumers of t-0 at offset 2", "";
    renaming_a_dead_letter_topic: scenes::dead_letters("other", None), "common/explain/dead_letters.rs", "dohle configs set", "group g", "does not start with", "";
    creating_a_dead_letter_topic: scenes::dead_letters("dlq.g", None), "common/explain/dead_letters.rs", "dohle topics create", "group g", "does not exist", "";
    enabling_a_dead_letter_topic: scenes::dead_letters("dlq.g", Some("")), "common/explain/dead_letters.rs", "dohle configs set", "group g", "is not enabled", "";
    keeping_dead_letters: scenes::dead_letters("dlq.g", Some(scenes::COMPACTED_QUEUE)), "common/explain/dead_letters.rs", "dohle configs set", "group g", "is compacted", "--yes";
    trimming_a_blocking_record: scenes::blocking_record(), "common/explain/delivery.rs", "dohle log trim", "t", "later records wait behind it", "--yes";
    skipping_damaged_records: scenes::damaged(), "common/explain/damage.rs", "dohle log skip", "t", "no replica has a good copy", "--yes";
    promoting_a_stopped_mirror: scenes::recreated_source(), "services/links/service/findings.rs", "dohle link promote", "t", "has stopped mirroring", "";
    deleting_a_diverged_link: scenes::late_source_write(), "services/links/service/forgotten_producers.rs", "dohle link delete", "t", "lacks records", "";
    taking_the_bucket_over: scenes::copied_beside_a_bucket(), "services/tiered/service/findings/advice.rs", "dohle bucket take-over", "t", "the bucket is read-only", "--yes --force";
}

/// The advice without a case: its file, its command, how often the file has it, and why no case follows it.
#[rustfmt::skip]
const NOT_FOLLOWED: &[(&str, &str, usize, &str)] = &[
    ("common/explain/client.rs", "dohle quotas set", 1, "the operator chooses the quota and its value"),
    ("common/explain/damage.rs", "dohle log skip", 2, "needs several damaged replicas; see the compatibility test damage_commands"),
    ("common/explain/disk.rs", "dohle configs set", 1, "needs a full file system"),
    ("common/explain/disk.rs", "dohle reassign move", 2, "needs a full file system"),
    ("common/explain/group.rs", "dohle topics alter", 1, "needs a consumer with a steady, slow rate"),
    ("common/explain/group.rs", "dohle topics create", 1, "needs a Kafka Streams application"),
    ("common/explain/legacy_clients.rs", "dohle configs set", 1, "needs a Kafka 0.10 consumer; see the compatibility test old_clients"),
    ("common/explain/retention.rs", "dohle configs set", 1, "applies only to new records, as the advice states"),
    ("common/explain/running.rs", "dohle drain", 1, "one of several steps that change a node's roles"),
    ("common/explain/slow_replicas.rs", "dohle elect unclean", 1, "needs a leader that no replica confirms"),
    ("common/explain/storage.rs", "dohle log adopt", 3, "runs on a separate node"),
    ("server/broker/option_drift/omissions.rs", "dohle drain", 1, "one of several steps that change a node's roles"),
    ("services/iceberg/logic/status/findings.rs", "dohle tables drop", 1, "a warning against the command"),
    ("services/iceberg/logic/status/findings.rs", "dohle topics truncate", 1, "a possible cause, not a remedy"),
    ("services/tiered/service/backup_report.rs", "dohle backup now", 3, "the next backup ends these findings of `dohle backup status` too"),
    ("services/tiered/service/backup_report.rs", "dohle bucket take-over", 1, "`dohle backup status` repeats the advice of `taking_the_bucket_over`"),
    ("services/tiered/service/backup_report.rs", "dohle upgrade finish", 1, "needs the previous release"),
    ("services/tiered/service/findings/advice.rs", "dohle log trim", 1, "the operator chooses the offset"),
];

/// The commands that only show something, like every `dohle explain`.
const READ_ONLY: &str = "backup|balance|bucket status|check|configs describe|consume|groups|link status|log verify|quotas list|retention status|\
    schemas|tables list|topics|transactions list";

/// The commands between backticks in `text`.
fn commands(text: &str) -> impl Iterator<Item = &str> {
    let quoted = text.split('`').skip(1).step_by(2);
    quoted.filter(|text| text.starts_with("dohle ") || text.starts_with("kafka-"))
}

/// The program and its subcommands.
fn first_words(command: &str) -> String {
    let is_plain = |word: &&str| word.chars().all(|c| c.is_ascii_lowercase() || c == '-');
    let count = if command.starts_with("dohle") { 3 } else { 2 };
    Vec::from_iter(command.split(' ').take(count).take_while(is_plain)).join(" ")
}

/// Counts the commands that change something, in the files that create findings.
fn count_advice(root: &Path, dir: &Path, counts: &mut BTreeMap<(String, String), usize>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            count_advice(root, &path, counts);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let source = std::fs::read_to_string(&path).unwrap();
            let code = source.split("#[cfg(test)]\nmod tests").next().unwrap();
            let name = path.strip_prefix(root).unwrap().to_str().unwrap();
            if !code.contains("Finding::new") || name.contains("tests") {
                continue;
            }
            let lines = code.lines().filter(|line| !line.trim().starts_with("//"));
            for words in lines.flat_map(commands).map(first_words) {
                let rest = words.trim_start_matches("dohle ");
                if !rest.starts_with("explain") && READ_ONLY.split('|').all(|known| known != rest) {
                    *counts.entry((name.to_owned(), words)).or_default() += 1;
                }
            }
        }
    }
}

#[test]
fn every_command_has_a_case() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let (mut found, mut listed) = (BTreeMap::new(), BTreeMap::new());
    count_advice(&root, &root, &mut found);
    let followed = FOLLOWED
        .iter()
        .map(|&(source, command)| (source, command, 1, ""));
    for (source, command, count, _) in followed.chain(NOT_FOLLOWED.iter().copied()) {
        *listed
            .entry((source.to_owned(), command.to_owned()))
            .or_default() += count;
    }
    let mut differences = Vec::from_iter(found.keys().chain(listed.keys()));
    differences.retain(|key| found.get(*key) != listed.get(*key));
    assert!(
        differences.is_empty(),
        "the cases differ from the advice in the sources: {differences:?}"
    );
}

/// The advice of the case's finding, if `dohle explain` reports it.
fn advice(case: &Case, scene: &Scene) -> anyhow::Result<(Option<String>, String)> {
    let text = scene.try_run(&format!("explain {} --json", case.target))?;
    let mut findings = text.lines().map(|line| line.parse::<Value>().unwrap());
    let found = findings.find(|finding| finding["cause"].as_str().unwrap().contains(case.cause));
    Ok((
        found.map(|finding| finding["next"].as_str().unwrap().to_owned()),
        text,
    ))
}

fn follow(case: &Case, mut scene: Scene) {
    let command = wait::eventually(case.cause, || {
        let (next, text) = advice(case, &scene)?;
        let next = next.unwrap_or_default();
        let command = commands(&next).find(|command| command.starts_with(case.command));
        command
            .map(str::to_owned)
            .with_context(|| format!("{}: {text}", case.source))
    });
    // The only placeholder is the name of a dead-letter topic.
    let line = format!(
        "{} {}",
        command.unwrap().replace("=TOPIC", "=dlq.g"),
        case.consent
    );
    scene.stop_consumer();
    let words = Vec::from_iter(line.split_whitespace());
    // A command may be rejected until the controller has noticed a failure.
    let followed = wait::eventually(&line, || {
        let address = ["--bootstrap-server", scene.nodes[0].kafka.as_str()];
        let mut command = Command::new(BINARY);
        match words[0] {
            "dohle" => command.args(&words[1..]).args(address),
            script => command.arg0(script).args(address).args(&words[1..]),
        };
        run(&mut command)
    });
    followed.unwrap();
    let ended = wait::eventually("the end of the finding", || {
        let (next, text) = advice(case, &scene)?;
        // Stopping a consumer would only replace its finding with this one.
        let has_lag = scene.had_consumer && text.contains("has no members");
        ensure!(next.is_none() && !has_lag, "after `{line}`: {text}");
        Ok(())
    });
    ended.unwrap();
}
