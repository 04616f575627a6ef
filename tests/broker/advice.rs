//! Following a finding's advice ends the finding.
//!
//! Each case provokes a finding on real processes, takes the command from the text that `dohle explain` prints, runs it, and waits for the finding to end.
//! `every_command_has_a_case` compares the table with the sources, so new advice fails that test until it is listed here.

mod backups;
mod procedures;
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
    /// The command that reports the finding.
    diagnosis: &'static str,
    /// A part of the finding's cause.
    cause: &'static str,
    /// The arguments that the advice leaves to the operator, and the answer to the command's prompt.
    consent: &'static str,
}

macro_rules! cases {
    ($($name:ident: $scene:expr, $source:literal, $command:literal, $diagnosis:literal, $cause:literal, $consent:literal;)*) => {
        const FOLLOWED: &[(&str, &str)] = &[$(($source, $command)),*];
        $(#[test]
        fn $name() {
            let case = Case { source: $source, command: $command, diagnosis: $diagnosis, cause: $cause, consent: $consent };
            follow(&case, $scene);
        })*
    };
}

cases! {
    removing_a_dead_broker: scenes::dead_follower(), "common/explain/broker.rs", "dohle brokers remove", "explain", "broker 2 is down", "--yes";
    replacing_a_dead_follower: scenes::dead_follower(), "common/explain/partition.rs", "dohle reassign move", "explain t", "t-0 is under-replicated", "";
    electing_one_replica: scenes::dead_leader(), "common/explain/partition.rs", "dohle elect unclean", "explain t", "t-0 has no leader", "--yes";
    electing_after_a_lost_disk: scenes::dead_leader().with_new_disk(), "common/explain/partition.rs", "dohle elect unclean", "explain", "as after a restore", "--yes";
    accepting_a_lost_disk: scenes::placed(2, "2").with_new_disk(), "common/explain/partition.rs", "dohle brokers replace", "explain t", "t-0 has no leader", "--yes";
    removing_a_drained_broker: scenes::drained(), "common/explain/moves.rs", "dohle brokers remove", "explain", "broker 2 is drained", "--yes";
    canceling_a_drain: scenes::drained(), "common/explain/moves.rs", "dohle drain", "explain", "broker 2 is drained", "";
    adding_replicas: scenes::placed(2, "1"), "common/explain/unreplicated.rs", "dohle reassign move", "explain", "t has only one replica", "";
    resuming_the_balancer: scenes::grown(), "common/explain/internal_topics.rs", "dohle balance --resume", "explain", "internal topic __consumer_offsets", "";
    resuming_retention: scenes::held(), "common/explain/retention_hold.rs", "dohle retention resume", "explain", "retention is on hold", "--yes";
    deleting_compacted_records: scenes::single("", "cleanup.policy=compact"), "common/explain/retention.rs", "dohle configs set", "explain retention t", "t is compacted", "--yes";
    limiting_retention: scenes::single("", "retention.ms=-1"), "common/explain/retention.rs", "dohle configs set", "explain retention t", "unlimited retention", "--yes";
    trimming_a_future_record: scenes::future_record(), "common/explain/retention.rs", "dohle log trim", "explain retention t", "blocks retention", "--yes";
    resetting_an_expired_offset: scenes::committed_at(0), "common/explain/group/out_of_range.rs", "dohle groups reset", "explain group g", "before the start of the log", "";
    resetting_an_offset_past_the_end: scenes::committed_at(9), "common/explain/group/out_of_range.rs", "dohle groups reset", "explain group g", "past the end of the log", "";
    skipping_a_bad_record: scenes::stuck_consumer(), "common/explain/group/stuck.rs", "dohle groups reset", "explain group g", "t-0 is stuck at offset 0, whose record is", "";
    aborting_a_hanging_transaction: scenes::hanging_transaction(), "common/explain/hanging.rs", "kafka-transactions abort", "explain", "consumers of t-0 at offset 2", "";
    renaming_a_dead_letter_topic: scenes::dead_letters("other", None), "common/explain/dead_letters.rs", "dohle configs set", "explain group g", "does not start with", "";
    creating_a_dead_letter_topic: scenes::dead_letters("dlq.g", None), "common/explain/dead_letters.rs", "dohle topics create", "explain group g", "does not exist", "";
    enabling_a_dead_letter_topic: scenes::dead_letters("dlq.g", Some("")), "common/explain/dead_letters.rs", "dohle configs set", "explain group g", "is not enabled", "";
    keeping_dead_letters: scenes::dead_letters("dlq.g", Some(scenes::COMPACTED_QUEUE)), "common/explain/dead_letters.rs", "dohle configs set", "explain group g", "is compacted", "--yes";
    releasing_a_scheduled_record: scenes::blocking_record(), "common/explain/delivery.rs", "dohle configs set", "explain t", "offset 1 of t-0 is not due for at least 30 min", "";
    skipping_damaged_records: scenes::damaged(), "common/explain/damage.rs", "dohle log skip", "explain t", "no replica has a good copy", "--yes";
    promoting_a_stopped_mirror: scenes::recreated_source(), "services/links/service/findings.rs", "dohle link promote", "explain t", "has stopped mirroring", "";
    deleting_a_diverged_link: scenes::late_source_write(), "services/links/service/forgotten_producers.rs", "dohle link delete", "explain t", "lacks records", "";
    taking_the_bucket_over: scenes::copied_beside_a_bucket(), "services/tiered/service/findings/advice.rs", "dohle bucket take-over", "explain t", "the bucket is read-only", "--yes --force";
    trimming_lost_remote_records: backups::lost_segment(), "services/tiered/service/findings/advice.rs", "dohle log trim", "explain t", "damaged or missing objects", "--yes";
    resuming_the_backup: scenes::copied_beside_a_bucket(), "services/tiered/service/backup_report.rs", "dohle bucket take-over", "backup status", "does not own its bucket", "--yes --force";
    starting_the_first_backup: backups::not_started(), "services/tiered/service/backup_report.rs", "dohle backup now", "backup status", "no complete backup", "";
    backing_up_a_new_topic: backups::added_topic(), "services/tiered/service/backup_report.rs", "dohle backup now", "backup status", "only just been added", "";
    agreeing_on_a_backup_key: backups::different_keys(), "services/tiered/service/backup_report.rs", "dohle backup now", "backup status", "different backup keys", "";
    finishing_the_upgrade: backups::unfinished_upgrade(), "services/tiered/service/backup_report.rs", "dohle upgrade finish", "backup status", "the upgrade is not finished", "--yes";
    stamping_new_records: scenes::without_timestamp(), "common/explain/retention.rs", "dohle configs set", "explain retention t", "have no timestamp", "";
    creating_a_source_topic: scenes::streams_group(), "common/explain/group.rs", "dohle topics create", "explain group g", "source topics are missing", "";
    forcing_an_unconfirmed_leader: procedures::unconfirmed_leader(), "common/explain/slow_replicas.rs", "dohle elect unclean", "explain broker 1", "is the unconfirmed leader", "--topic t --partition 0 --yes";
    dedicating_a_controller: procedures::without_broker_role(), "common/explain/running.rs", "dohle drain", "explain", "without the broker role", "";
    restoring_a_controller: procedures::without_roles(), "server/broker/option_drift/omissions.rs", "dohle drain", "explain", "has started without process.roles", "";
    adopting_after_a_rollback: procedures::unknown_stray(), "common/explain/storage.rs", "dohle log adopt", "explain", "was probably rolled back", "--yes";
    adopting_an_unknown_topic: procedures::unknown_stray(), "common/explain/storage.rs", "dohle log adopt", "explain", "of stray logs in", "--yes";
    adopting_lost_records: procedures::diverged_stray(), "common/explain/storage.rs", "dohle log adopt", "explain", "of stray logs in", "--yes";
}

/// The advice that other tests follow: its file, its command, and the file and the function of the test.
#[rustfmt::skip]
const FOLLOWED_ELSEWHERE: &[(&str, &str, &str, &str)] = &[
    ("common/explain/client.rs", "dohle quotas set", "compat-tests/src/scenarios/explain_groups.rs", "throttled"),
    ("common/explain/group.rs", "dohle topics alter", "compat-tests/src/scenarios/explain_groups.rs", "crowded"),
    ("common/explain/damage.rs", "dohle log skip", "compat-tests/src/scenarios/damage_commands.rs", "skip_with_lagging_replica"),
    ("common/explain/damage.rs", "dohle log skip", "compat-tests/src/scenarios/damage_commands.rs", "skip_in_one_of_two_logs"),
    ("common/explain/disk.rs", "dohle configs set", "compat-tests/src/scenarios/explain_disks.rs", "old_records"),
    ("common/explain/disk.rs", "dohle reassign move", "compat-tests/src/scenarios/explain_disks.rs", "new_records"),
    ("common/explain/disk.rs", "dohle reassign move", "compat-tests/src/scenarios/explain_disks.rs", "compacted_records"),
    ("common/explain/legacy_clients.rs", "dohle configs set", "compat-tests/src/scenarios/old_clients.rs", "java_0_10_2"),
    ("common/explain/running.rs", "kafka-cluster unregister", "tests/broker/advice/procedures.rs", "dedicate"),
    ("server/broker/option_drift/omissions.rs", "kafka-cluster unregister", "tests/broker/advice/procedures.rs", "dedicate"),
];

/// A warning against a command, and a command as a possible cause.
#[rustfmt::skip]
const NO_ADVICE: &[(&str, &str)] = &[
    ("services/iceberg/logic/status/findings.rs", "dohle tables drop"),
    ("services/iceberg/logic/status/findings.rs", "dohle topics truncate"),
];

/// The values that an operator would choose in the scenes.
const PLACEHOLDERS: [(&str, &str); 3] = [("=TOPIC", "=dlq.g"), (" TOPIC", " t"), (" OFFSET", " 1")];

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
    let elsewhere = FOLLOWED_ELSEWHERE
        .iter()
        .map(|&(source, command, file, test)| {
            let code = std::fs::read_to_string(root.with_file_name(file)).unwrap();
            assert!(code.contains(&format!("fn {test}(")), "{file} lacks {test}");
            (source, command)
        });
    for (source, command) in elsewhere.chain([FOLLOWED, NO_ADVICE].concat()) {
        *listed
            .entry((source.to_owned(), command.to_owned()))
            .or_default() += 1;
    }
    let mut differences = Vec::from_iter(found.keys().chain(listed.keys()));
    differences.retain(|key| found.get(*key) != listed.get(*key));
    assert!(
        differences.is_empty(),
        "the cases differ from the advice in the sources: {differences:?}"
    );
}

/// The advice of the case's finding, if it is reported, and the whole report.
fn advice(case: &Case, scene: &Scene) -> anyhow::Result<(Option<String>, String)> {
    let words = case.diagnosis.split(' ');
    let arguments = words.chain(["--json", "-b", &scene.nodes[0].kafka]);
    let output = Command::new(BINARY).args(arguments).output()?;
    ensure!(matches!(output.status.code(), Some(0 | 3)), "{output:?}");
    let text = String::from_utf8(output.stdout)?;
    let rows = text.lines().map(|line| line.parse::<Value>().unwrap());
    let mut findings =
        rows.flat_map(|row| row["problems"].as_array().cloned().unwrap_or(vec![row]));
    let found = findings.find(|finding| finding["cause"].as_str().unwrap().contains(case.cause));
    let next = found.map(|finding| finding["next"].as_str().unwrap().to_owned());
    // Such a finding only describes a state that ends by itself.
    Ok((
        next.filter(|next| !next.starts_with("no action is needed")),
        text,
    ))
}

/// Runs a command of the advice. It may be rejected until the controller has noticed a failure.
fn type_in(scene: &Scene, line: &str) {
    let words = Vec::from_iter(line.split_whitespace());
    let followed = wait::eventually(line, || {
        let address = ["--bootstrap-server", scene.nodes[0].kafka.as_str()];
        let mut command = Command::new(BINARY);
        match words[0] {
            "dohle" => command.args(&words[1..]).args(address),
            // Only `kafka-cluster` expects the address after its subcommand.
            "kafka-cluster" => command.arg0(words[0]).args(&words[1..]).args(address),
            script => command.arg0(script).args(address).args(&words[1..]),
        };
        run(&mut command)
    });
    followed.unwrap();
}

fn follow(case: &Case, mut scene: Scene) {
    let found = wait::eventually(case.cause, || {
        let (next, text) = advice(case, &scene)?;
        let next = next.unwrap_or_default();
        let command = commands(&next).find(|command| command.starts_with(case.command));
        let command = command.with_context(|| format!("{}: {text}", case.source))?;
        Ok((command.to_owned(), next))
    });
    let (command, next) = found.unwrap();
    let command = PLACEHOLDERS
        .iter()
        .fold(command, |command, (from, to)| command.replace(from, to));
    let line = format!("{command} {}", case.consent);
    scene.stop_consumer();
    match scene.procedure {
        Some(procedure) => procedure(&mut scene, &line, &next),
        None => type_in(&scene, &line),
    }
    let ended = wait::eventually("the end of the finding", || {
        let (next, text) = advice(case, &scene)?;
        // Stopping a consumer would only replace its finding with this one.
        let has_lag = scene.had_consumer && text.contains("has no members");
        ensure!(next.is_none() && !has_lag, "after `{line}`: {text}");
        Ok(())
    });
    ended.unwrap();
}
