//! A command that recognizes a mistake fails before it changes anything, and shows the form for a user who means it.

use std::fs;
use std::process::Command;

use dohle_client::log_position::before_now;

use super::User;

/// Writes three records that are two hours old, and two new ones.
fn fill(user: &User, topic: &str) {
    let line = |ago_ms| format!("{{\"value\":\"v\",\"timestamp\":{}}}\n", before_now(ago_ms));
    let input = line(7_200_000).repeat(3) + &line(0).repeat(2);
    user.stdout(&format!("produce {topic} --json"), input.as_bytes());
}

#[test]
fn a_retention_without_a_unit_is_rejected_except_by_kafkas_tool() {
    let user = User::new();
    user.text("topics create t");
    for (line, form) in [
        ("topics create u -c retention.ms=30", "30ms"),
        ("topics alter t -c retention.bytes=10 --yes", "10B"),
        ("configs set broker log.retention.ms=7", "7d"),
    ] {
        assert!(user.error(line, b"").contains(form), "{line}");
    }
    user.text("topics alter t -c retention.ms=30ms");
    user.tool(
        "kafka-configs",
        "--alter --topic t --add-config retention.ms=31",
    );
}

#[test]
fn a_change_that_deletes_records_shows_them_and_needs_confirmation() {
    let user = User::with(&[("log.retention.hours", "1")]);
    user.text("topics create t -c retention.ms=7d");
    fill(&user, "t");
    let before = user.text("configs describe topic/t");
    for (line, expected) in [
        ("topics alter t -c retention.ms=1h", "up to 3 of 5 records"),
        ("configs reset topic/t retention.ms", "up to 3 of 5 records"),
        (
            "configs set topic/t cleanup.policy=compact",
            "all but the latest",
        ),
        (
            "configs set broker log.cleanup.policy=compact",
            "all but the latest",
        ),
        ("configs set broker/1 log.retention.bytes=1B", "up to"),
    ] {
        let error = user.error(line, b"");
        assert!(
            error.contains(expected) && error.contains("--yes"),
            "{line}: {error}"
        );
    }
    assert_eq!(user.text("configs describe topic/t"), before);
    for harmless in [
        "topics alter t -c retention.ms=1d",
        "topics alter t -c retention.ms=unlimited",
        "configs set broker log.retention.ms=1min",
        "configs set topic/t retention.bytes=1GiB",
    ] {
        user.text(harmless);
    }
    assert!(
        user.text("topics alter t -c retention.ms=1h --yes")
            .contains("3 of 5")
    );
}

#[test]
fn a_broker_default_counts_the_records_of_the_topics_that_inherit_it() {
    let user = User::with(&[("log.retention.hours", "1")]);
    user.text("configs set broker log.retention.ms=7d");
    user.text("topics create inherits");
    user.text("topics create own -c retention.ms=7d");
    fill(&user, "inherits");
    fill(&user, "own");
    for line in [
        "configs reset broker log.retention.ms",
        "configs set broker/1 log.retention.ms=1h",
    ] {
        let error = user.error(line, b"");
        assert!(
            error.contains("inherits") && error.contains("3 of 5"),
            "{error}"
        );
        assert!(!error.contains("own"), "{error}");
    }
    user.text("configs set broker log.retention.hold.enable=true");
    user.text("topics alter own -c retention.ms=1h --yes");
    let error = user.error("configs reset broker log.retention.hold.enable", b"");
    assert!(error.contains("3 of 5"), "{error}");
}

#[test]
fn an_unknown_broker_option_is_rejected_unless_it_is_stored_and_reset() {
    let user = User::new();
    for (line, expected) in [
        ("set broker retention.ms=90d", "mean log.retention.ms?"),
        (
            "set broker/1 log.retension.ms=90d",
            "mean log.retention.ms?",
        ),
        ("reset broker retention.ms", "mean log.retention.ms?"),
        ("set broker num.network.threads=8", "no effect"),
    ] {
        let error = user.error(&format!("configs {line}"), b"");
        assert!(error.contains(expected), "{line}: {error}");
    }
    user.tool(
        "kafka-configs",
        "--alter --entity-type brokers --entity-default --add-config acme.x=1",
    );
    user.error("configs set broker acme.x=2", b"");
    user.text("configs reset broker acme.x");
}

#[test]
fn a_record_of_an_open_transaction_is_not_copied() {
    let user = User::new();
    let line = br#"{"value":"v","transaction":"pending"}"#;
    assert!(
        user.error("produce t --json --create", line)
            .contains("--committed")
    );
    assert_eq!(user.text("consume t --json"), "");
}

#[test]
fn deleting_an_internal_topic_needs_a_flag() {
    let user = User::new();
    user.text("topics create t");
    user.text("groups reset g -t t --to 0 --yes");
    assert!(
        user.error("topics delete t __consumer_offsets", b"")
            .contains("--internal")
    );
    user.text("topics describe t __consumer_offsets");
    user.text("topics delete __consumer_offsets --internal");
}

#[test]
fn lowering_the_replication_factor_needs_a_flag() {
    let cluster = dohle::Embedded::builder().brokers(2).start().unwrap();
    let user = User::new();
    let run = |line: &str| user.run(&format!("{line} -b {}", cluster.bootstrap_servers()), b"");
    assert!(run("topics create t -r 2").status.success());
    let rejected = run("reassign move t --to 2");
    assert!(String::from_utf8_lossy(&rejected.stderr).contains("add --replicas 1"));
    assert!(!rejected.status.success());
    assert!(run("reassign move t --to 2 --replicas 1").status.success());
}

#[test]
fn an_acl_without_its_apparent_effect_needs_a_flag() {
    let user = User::with(&[
        (
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        ),
        ("super.users", "User:ANONYMOUS"),
    ]);
    let line = "acls deny user:a read topic/t";
    assert!(user.error(line, b"").contains("--force"));
    assert_eq!(user.text("acls list --json"), "");
    user.text(&format!("{line} --force"));
}

#[test]
fn explain_has_its_own_exit_status_for_a_problem() {
    let user = User::new();
    user.text("topics create t");
    let status = |line| user.run(line, b"").status.code();
    assert_eq!(status("explain t"), Some(0));
    assert_eq!(status("explain missing"), Some(1));
    user.text("produce t a");
    user.text("groups reset g -t t --to start --yes");
    assert_eq!(status("explain group g"), Some(3));
    assert_eq!(status("explain group g --json"), Some(3));
}

#[test]
fn check_fails_for_every_mistake_and_a_start_for_the_dangerous_ones() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir_all(dir.path().join("occupied/reports")).unwrap();
    for (line, prevents_start) in [
        ("ensemble.secret=${SECRET}", true),
        ("log.retention.ms=6M", true),
        ("retention.ms=-1", true),
        ("super.users=User:a", false),
        ("log.dirs=occupied", false),
    ] {
        fs::write(dir.path().join("a.properties"), line).unwrap();
        // `dohle config` rejects the same mistakes as a start, which the chart's preflight relies on.
        for (command, fails) in [("check", true), ("config", prevents_start)] {
            let output = Command::new(env!("CARGO_BIN_EXE_dohle"))
                .args([command, "a.properties"])
                .current_dir(dir.path())
                .output()
                .unwrap();
            assert_eq!(
                !output.status.success(),
                fails,
                "{command} {line}: {output:?}"
            );
        }
    }
}
